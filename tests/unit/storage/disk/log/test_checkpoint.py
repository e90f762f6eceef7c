"""The pauses of a checkpoint never delay a write or a shutdown, and a crash during one is safe."""

import asyncio
import shutil

import pytest

from dynamo.core.support.metrics import values_by_name
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.log import checkpoint
from dynamo.storage.disk.log.logged_store import LogLimits
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.tables import Table
from tests.support.processes import eventually
from tests.unit.storage.engines import committed

pytestmark = pytest.mark.core

OBJECTS = Table.OBJECTS
LIMITS = LogLimits(bytes_max=2**20, keys_max=64, rest_s=3600)
OLD = {b"%02d" % number: b"old" for number in range(LIMITS.keys_max)}
STEP_KEYS = 16
STEPS = len(OLD) // STEP_KEYS


async def wait_for_steps(engine, steps):
    def has_written():
        # The first transaction opens the log.
        return values_by_name(engine.metrics())["checkpoint_transactions_total"] > steps

    await eventually(has_written, within_s=10, what=f"{steps} checkpoint transactions")


async def contents_of(path):
    engine = LmdbEngine(path)
    contents = dict(engine.scan(OBJECTS, b"", None, 1000))
    await engine.close()
    return contents


@pytest.fixture
async def paused(tmp_path, monkeypatch):
    """An engine whose checkpoint of `OLD` has paused for an hour after its first transaction."""
    monkeypatch.setattr(checkpoint, "_STEP_KEYS_MAX", STEP_KEYS)
    monkeypatch.setattr(checkpoint, "_DENSE_KEYS_MAX", STEP_KEYS)
    monkeypatch.setattr(checkpoint, "_PAUSE_STEPS", 1e12)
    monkeypatch.setattr(checkpoint, "_PAUSE_S_MAX", 3600)
    (tmp_path / "store").mkdir()
    engine = LmdbEngine(tmp_path / "store", log_limits=LIMITS)
    assert await committed(engine, *(PutRow(OBJECTS, *row) for row in OLD.items())) is None
    assert await committed(engine, PutRow(Table.META, b"next generation", b"")) is None
    await wait_for_steps(engine, 1)
    yield engine
    await asyncio.wait_for(engine.close(), 10)


async def test_writes_do_not_wait_for_paused_checkpoint(paused):
    async with asyncio.timeout(10):
        for batch in range(12):  # three generations
            rows = [PutRow(OBJECTS, b"%d-%d" % (batch, key), b"") for key in range(STEP_KEYS)]
            assert await committed(paused, *rows) is None
    assert paused.count(OBJECTS) == len(OLD) + 12 * STEP_KEYS


async def test_paused_checkpoint_resumes_when_a_value_fills_the_log(paused):
    assert await committed(paused, PutRow(OBJECTS, b"large", bytes(LIMITS.bytes_max))) is None
    await wait_for_steps(paused, STEPS)


async def test_crash_during_paused_checkpoint_keeps_newer_writes_and_deletes(paused, tmp_path):
    # LMDB already has the old values of the first two keys, but not those of the last two.
    first, second, *_, second_last, last = OLD
    newer = dict.fromkeys((first, last), b"new")
    puts = [PutRow(OBJECTS, *row) for row in newer.items()]
    assert await committed(paused, *puts) is None
    deleted = (second, second_last)
    assert await committed(paused, *(DeleteRow(OBJECTS, key) for key in deleted)) is None
    crashed = shutil.copytree(tmp_path / "store", tmp_path / "crashed")
    expected = {key: value for key, value in (OLD | newer).items() if key not in deleted}
    assert await contents_of(crashed) == expected  # replayed from the log
    assert await contents_of(crashed) == expected  # read from LMDB

"""Copies of a store that another process is writing, as a backup makes them."""

import asyncio
import subprocess
import sys
from contextlib import contextmanager

import pytest

from dynamo.errors import StorageError
from dynamo.storage.disk.lmdb_check import DATA_FILE
from dynamo.storage.disk.lmdb_copy import LmdbSnapshot
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.engine import PutRow
from dynamo.storage.tables import Table
from tests.unit.storage.engines import NO_LOG, committed

pytestmark = pytest.mark.core

KEYS = 50

# Each batch writes its number twice: as the last one, and under one of the keys, over and over. The
# values are large, so that pages are reused all the time.
WRITER = f"""
import asyncio, pathlib, sys
from dynamo.storage.engine import PutRow
from dynamo.storage.tables import Table
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.log.logged_store import LogLimits

async def write_until_killed():
    limits = LogLimits(bytes_max=2**18)
    engine = LmdbEngine(pathlib.Path(sys.argv[1]), log_limits=limits)
    for number in range(10**9):
        done = asyncio.get_running_loop().create_future()
        key, text = b"%d" % (number % {KEYS}), b"%d" % number
        batch = [PutRow(Table.META, b"last", text), PutRow(Table.OBJECTS, key, text * 999)]
        engine.commit(batch, done.set_result)
        assert await done is None
        if number == {KEYS}:
            print("writing", flush=True)

asyncio.run(write_until_killed())
"""

READER = """
import sys, time
import lmdb

env = lmdb.open(sys.argv[1], readonly=True, map_size=0)
reading = env.begin()
print("reading", flush=True)
time.sleep(1000)
"""


@contextmanager
def process(program, store):
    """Start a process and wait for its first line of output. Kill it on exit."""
    with subprocess.Popen(
        [sys.executable, "-c", program, str(store)], stdout=subprocess.PIPE
    ) as running:
        try:
            assert running.stdout is not None
            assert running.stdout.readline()
            yield running
        finally:
            running.kill()


def copy(store, to, *, compact=False):
    """Its size."""
    to.mkdir()
    with LmdbSnapshot(store, compact=compact) as held:
        size = (to / DATA_FILE).write_bytes(b"".join(held.read_data_file_pieces()))
        size += sum((to / name).write_bytes(content) for name, content in held.log.items())
        assert size <= held.bytes_max
    return size


@pytest.mark.parametrize("compact", [False, True])
@pytest.mark.slow
def test_copy_of_live_store_is_consistent(tmp_path, *, compact):
    store = tmp_path / "store"
    store.mkdir()

    async def last_in(path):
        engine = LmdbEngine(path)
        last = int(engine.get(Table.META, b"last") or b"")
        for number in range(last - KEYS + 1, last + 1):
            assert engine.get(Table.OBJECTS, b"%d" % (number % KEYS)) == b"%d" % number * 999
        assert await committed(engine, PutRow(Table.META, b"last", b"0")) is None
        await engine.close()
        return last

    seen = []
    with process(WRITER, store):
        while len(seen) < 10 or seen[0] == seen[-1]:
            assert len(seen) < 500, "nothing was written meanwhile"
            path = tmp_path / str(len(seen))
            copy(store, path, compact=compact)
            seen.append(asyncio.run(last_in(path)))
    assert seen == sorted(seen)


async def test_compact_copy_omits_free_pages(tmp_path):
    (tmp_path / "store").mkdir()
    engine = LmdbEngine(tmp_path / "store", log_limits=NO_LOG)
    for value in (b"v" * 10**6, b"v"):
        assert await committed(engine, PutRow(Table.OBJECTS, b"k", value)) is None
    await engine.close()
    assert copy(tmp_path / "store", tmp_path / "whole") > 10**6
    assert copy(tmp_path / "store", tmp_path / "compact", compact=True) < 10**5


async def test_abandoned_copy_releases_store(tmp_path):
    engine = LmdbEngine(tmp_path)
    assert await committed(engine, PutRow(Table.OBJECTS, b"k", b"v" * 10**7)) is None
    await engine.close()
    for compact in (False, True):
        with LmdbSnapshot(tmp_path, compact=compact) as held:
            assert next(held.read_data_file_pieces())
    engine = LmdbEngine(tmp_path)  # LMDB refuses a store that this process has open
    await engine.close()


@pytest.mark.slow
async def test_killed_reader_does_not_cause_store_growth(tmp_path):
    engine = LmdbEngine(tmp_path, durability="os", log_limits=NO_LOG)
    value = b"v" * 100_000
    assert await committed(engine, PutRow(Table.OBJECTS, b"k", value)) is None
    with process(READER, tmp_path) as reader:
        reader.kill()
    for _ in range(50):
        assert await committed(engine, PutRow(Table.OBJECTS, b"k", value)) is None
    assert (tmp_path / DATA_FILE).stat().st_size < 10 * len(value)
    await engine.close()


def test_missing_store_raises_storage_error(tmp_path):
    with pytest.raises(StorageError, match=str(tmp_path)):
        LmdbSnapshot(tmp_path, compact=False)

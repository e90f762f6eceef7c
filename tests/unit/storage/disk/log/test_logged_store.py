"""The engine with its log: recovery, checkpoints that lag or fail, and space that runs out."""

import asyncio
import logging
import math
import shutil
import threading
from contextlib import closing, contextmanager
from types import SimpleNamespace
from unittest import mock

import lmdb
import pytest

from dynamo.core.support.metrics import values_by_name
from dynamo.errors import NoDiskSpace, Overloaded, StartupError, StorageError, if_unused
from dynamo.storage import commits
from dynamo.storage.disk import lmdb_copy
from dynamo.storage.disk.lmdb_copy import LmdbSnapshot
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.lmdb_store import CheckpointPosition, LmdbStore
from dynamo.storage.disk.log import checkpoint, log_files
from dynamo.storage.disk.log.frames import SALT_BYTES, encode_body
from dynamo.storage.disk.log.log_files import LogWriter, create_log, read_log
from dynamo.storage.disk.log.logged_store import LoggedStore, LogLimits
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.tables import Table
from tests.support.processes import eventually
from tests.unit.storage.engines import committed, files_of_at_most

OBJECTS = Table.OBJECTS
RESTLESS = LogLimits(bytes_max=2**16, rest_s=3600)  # 15 small frames a generation


@pytest.fixture
def store(tmp_path):
    (tmp_path / "store").mkdir()
    return tmp_path / "store"


@pytest.fixture
def steps(monkeypatch):
    """A semaphore: each transaction of a checkpoint, of 1,024 keys, waits for it."""
    allowed, write = threading.Semaphore(0), LmdbStore.write

    def held_back(*given):
        if threading.current_thread().name == "checkpoint":
            assert allowed.acquire(timeout=60)
        write(*given)

    monkeypatch.setattr(LmdbStore, "write", held_back)
    monkeypatch.setattr(checkpoint, "_STEP_KEYS_MAX", 1024)
    monkeypatch.setattr(checkpoint, "_DENSE_KEYS_MAX", 1024)
    return allowed


async def write(engine, numbers, size=1):
    for number in numbers:
        put = PutRow(OBJECTS, b"%04d" % number, b"<%d>" % number * size)
        assert await committed(engine, put) is None


async def test_metrics_count_checkpoint_transactions_and_slow_commits(store, monkeypatch):
    engine = LmdbEngine(store, log_limits=RESTLESS)
    monkeypatch.setattr(commits, "SLOW_COMMIT_S", math.inf)
    await write(engine, range(5))
    before = values_by_name(engine.metrics())
    await write(engine, range(5))
    assert values_by_name(engine.metrics()) == before
    monkeypatch.setattr(commits, "SLOW_COMMIT_S", -1)
    await write(engine, range(40))
    after = values_by_name(engine.metrics())
    assert (before["commits_slow_total"], after["commits_slow_total"]) == (0, 40)
    assert after["checkpoint_transactions_total"] > before["checkpoint_transactions_total"]
    await engine.close()


async def numbers_in(path):
    engine = LmdbEngine(path)
    numbers = [int(key) for key, _ in engine.scan(OBJECTS, b"", None, 10_000)]
    await engine.close()
    return numbers


# -- recovery ------------------------------------------------------------------------------------


@pytest.fixture
async def crashed(store, steps):
    """What a crash left: 0 to 14 in the older generation, 15 to 19 in the newer, none in LMDB."""
    engine = LmdbEngine(store, log_limits=RESTLESS)
    await write(engine, range(20))
    left = shutil.copytree(store, store.with_name("crashed"))
    steps.release(1000)
    await engine.close()
    return left


def damage(path, number):
    value = b"<%d>" % number
    (file,) = (file for file in path.glob("log.*") if b"%04d\xc4" % number in file.read_bytes())
    file.write_bytes(file.read_bytes().replace(value, bytes(len(value))))
    return file


async def test_recovery_replays_both_generations_and_close_removes_log(crashed):
    assert await numbers_in(crashed) == list(range(20))
    assert list(crashed.glob("log.*")) == []
    assert await numbers_in(crashed) == list(range(20))


@pytest.mark.parametrize("number", [0, 14, 15, 18])
async def test_corrupt_log_prevents_open_and_snapshot(crashed, number):
    file = damage(crashed, number)
    for _ in range(2):
        with pytest.raises(StartupError, match=str(file)):
            LmdbEngine(crashed)
    with pytest.raises(StorageError, match=str(file)):
        LmdbSnapshot(crashed, compact=False)


@pytest.mark.parametrize("name", ["log.0", "log.1"])
async def test_missing_log_prevents_open(crashed, name):
    (crashed / name).unlink()
    with pytest.raises(StartupError, match=name):
        LmdbEngine(crashed)


async def test_backup_includes_log_created_during_snapshot(crashed, store, monkeypatch):
    positions, read_position = [CheckpointPosition()], lmdb_copy.read_checkpoint_position
    monkeypatch.setattr(
        lmdb_copy, "read_checkpoint_position", lambda env: (positions or [read_position(env)]).pop()
    )
    with LmdbSnapshot(crashed, compact=False) as held:
        for name, content in {
            "data.mdb": b"".join(held.read_data_file_pieces()),
            **held.log,
        }.items():
            (store / name).write_bytes(content)
    assert await numbers_in(store) == list(range(20))


async def test_a_torn_tail_is_dropped_with_a_warning(crashed, caplog):
    file = damage(crashed, 19)
    assert await numbers_in(crashed) == list(range(19))
    assert [(record.levelno, record.file) for record in caplog.records] == [(logging.WARNING, file)]


# -- checkpoints ---------------------------------------------------------------------------------


async def test_idle_engine_checkpoints_log(store):
    engine = LmdbEngine(store, log_limits=LogLimits(rest_s=0.01))
    await write(engine, [12345])
    data = store / "data.mdb"
    await eventually(lambda: b"<12345>" in data.read_bytes(), within_s=10, what="a checkpoint")
    await engine.close()


@pytest.mark.linux
async def test_idle_engine_releases_reserved_space(store):
    def reserved_bytes():
        found = (store / "data.mdb").stat()
        return found.st_blocks * 512 - found.st_size

    engine = LmdbEngine(store, log_limits=LogLimits(rest_s=0.01))
    assert await committed(engine, PutRow(OBJECTS, b"k", bytes(2**25))) is None
    assert reserved_bytes() > 2**25
    await eventually(lambda: reserved_bytes() < 2**20, within_s=10, what="the release")
    await engine.close()


async def test_size_includes_logged_data(store):
    engine = LmdbEngine(store, map_bytes_max=2**30)
    before = engine.size
    for _ in range(3):
        await committed(engine, PutRow(OBJECTS, b"k", bytes(10**6)))
    assert engine.size.held_bytes - before.held_bytes == pytest.approx(10**6, rel=0.05)
    assert before.room_bytes - engine.size.room_bytes == pytest.approx(10**6, rel=0.05)
    await engine.close()


@pytest.mark.parametrize("removal", [DeleteRow(OBJECTS, b"k"), PutRow(OBJECTS, b"k", b"")])
async def test_size_follows_removal_while_log_is_neither_full_nor_idle(store, monkeypatch, removal):
    monkeypatch.setattr(LoggedStore, "advance_idle_checkpoint", lambda _store: None)
    engine = LmdbEngine(store, log_limits=LogLimits(bytes_max=2**27, rest_s=0.002))
    await committed(engine, PutRow(OBJECTS, b"k", bytes(10**6)))
    await engine.settle_size()
    await committed(engine, removal)
    async with asyncio.timeout(10):
        while engine.size.held_bytes > 10**5:
            await write(engine, [0])
            await asyncio.sleep(0.001)
    await engine.close()


async def test_settle_size_covers_both_generations(crashed):
    engine = LmdbEngine(crashed, log_limits=RESTLESS)
    await engine.settle_size()
    stored = (crashed / "data.mdb").read_bytes()
    assert all(b"<%d>" % number in stored for number in range(20))
    await engine.close()


@pytest.mark.parametrize("error", [NoDiskSpace("full"), lmdb.Error("Input/output error")])
async def test_settle_size_ends_without_data_loss_if_checkpoint_fails(store, error):
    engine = LmdbEngine(store, log_limits=RESTLESS)
    await write(engine, [0])
    with mock.patch.object(LmdbStore, "write", side_effect=error):
        if isinstance(error, NoDiskSpace):
            await engine.settle_size()
        else:
            with pytest.raises(StorageError, match="Input/output"):
                await engine.settle_size()
    await engine.close()
    assert await numbers_in(store) == [0]


async def test_writers_are_throttled_by_checkpoint_progress(store, steps):
    limits = LogLimits(keys_max=4096, rest_s=3600)
    engine = LmdbEngine(store, log_limits=limits, queued_bytes_max=200_000)
    batches = ([PutRow(OBJECTS, b"%d-%d" % (b, k), b"") for k in range(512)] for b in range(100))
    for _ in range(8 + 4):  # a generation and a half
        assert await committed(engine, *next(batches)) is None
    for step in range(4):
        waiting = asyncio.ensure_future(committed(engine, *next(batches)))
        await asyncio.wait([waiting], timeout=0.02)
        assert engine.count(OBJECTS) == (12 + step) * 512
        with pytest.raises(Overloaded):
            engine.commit(next(batches), pytest.fail)
        steps.release()
        assert await waiting is None
    steps.release(1000)
    await engine.close()


async def test_restart_does_not_wait_for_lost_checkpoint_progress(store, steps):
    limits = LogLimits(keys_max=4096, rest_s=3600)
    engine = LmdbEngine(store, log_limits=limits)
    steps.release(3)  # of four
    for batch in range(8 + 7):
        rows = [PutRow(OBJECTS, b"%d-%d" % (batch, key), b"") for key in range(512)]
        assert await committed(engine, *rows) is None
    copy = shutil.copytree(store, store.with_name("crashed"))
    steps.release(2)
    await engine.close()
    while steps.acquire(blocking=False):
        pass

    engine = LmdbEngine(copy, log_limits=limits)
    steps.release()
    try:
        assert await committed(engine, PutRow(OBJECTS, b"k", b"")) is None
        assert engine.count(OBJECTS) == 15 * 512 + 1
    finally:
        steps.release(1000)
        await engine.close()


async def test_failed_checkpoint_stops_writes_without_data_loss(store, monkeypatch):
    def fail(*_):
        raise lmdb.Error("mdb_txn_commit: Input/output error")

    engine = LmdbEngine(store, log_limits=RESTLESS)
    await write(engine, [0])
    with monkeypatch.context() as patched:
        patched.setattr(LmdbStore, "write", fail)
        results = [await committed(engine, PutRow(OBJECTS, b"%04d" % n, b"")) for n in range(1, 40)]
    assert await committed(engine) is engine.failure is not None
    await engine.close()
    assert await numbers_in(store) == list(range(1 + results.count(None)))


# -- space ---------------------------------------------------------------------------------------


async def test_deletes_free_space_when_lmdb_map_is_full(store):
    limits = LogLimits(bytes_max=2**18, keys_max=100)
    engine = LmdbEngine(store, map_bytes_max=2**23, log_limits=limits)
    await write(engine, [0])
    assert list(store.glob("log.*"))
    stored = 1
    while await committed(engine, PutRow(OBJECTS, b"%04d" % stored, bytes(100_000))) is None:
        stored += 1
    assert stored > 75
    for number in range(10):
        assert await committed(engine, DeleteRow(OBJECTS, b"%04d" % number)) is None
    await write(engine, [stored], size=25_000)
    await engine.close()
    assert await numbers_in(store) == list(range(10, stored + 1))


async def test_log_too_large_for_store_is_recovered_after_deletes(store):
    engine = LmdbEngine(store)
    await write(engine, range(10, 50), size=25_000)
    await engine.close()
    engine = LmdbEngine(store, log_limits=LogLimits(rest_s=3600))
    await write(engine, range(50, 60), size=25_000)
    with files_of_at_most((store / "data.mdb").stat().st_size + 200_000):
        await engine.close()
        engine = LmdbEngine(store, log_limits=LogLimits(rest_s=0))
        assert engine.count(OBJECTS) == 50
        assert isinstance(await committed(engine, PutRow(OBJECTS, b"0", b"more")), NoDiskSpace)
        assert await committed(engine, PutRow(Table.META, b"fact", b"of a start")) is None
        for number in range(10, 40):
            assert await committed(engine, DeleteRow(OBJECTS, b"%04d" % number)) is None
        await write(engine, [60], size=25_000)
        await engine.close()
    assert await numbers_in(store) == list(range(40, 61))


@pytest.mark.parametrize("is_in_frame", [False, True])
async def test_no_space_error_is_definite_unless_frame_may_be_logged(
    store, monkeypatch, is_in_frame
):
    def refuse(*_):
        raise NoDiskSpace("no room on the disk")

    engine = LmdbEngine(store, log_limits=RESTLESS)
    await write(engine, [0])
    with monkeypatch.context() as patch:
        patch.setattr(LmdbStore, "write", refuse)
        patch.setattr(*((log_files, "_write") if is_in_frame else (LogWriter, "_grow")), refuse)
        error = await committed(engine, PutRow(OBJECTS, b"0001", b"more"))
    assert type(error) is NoDiskSpace
    assert if_unused(error).definite is not is_in_frame
    await engine.close()


def test_first_delete_in_second_log_file_needs_no_disk_space(store):
    position, delete = CheckpointPosition(1, bytes(SALT_BYTES)), DeleteRow(OBJECTS, b"k")
    create_log(store, position.salt)
    with closing(LogWriter(store, position, sync=False)) as log:
        log.append(encode_body([[PutRow(OBJECTS, b"k", b"v")]]))
        log.rotate()
        with files_of_at_most(min(file.stat().st_size for file in store.glob("log.*"))):
            log.append(encode_body([[delete]]), use_spare=True)
    assert read_log(store, position)[1].frames.batches == [[delete]]


async def test_memtable_hit_skips_lmdb(crashed, monkeypatch):
    engine, looked_up, begin = LmdbEngine(crashed, log_limits=RESTLESS), [], lmdb.Environment.begin

    @contextmanager
    def watched(table):
        with begin(env, table) as reading:
            yield SimpleNamespace(get=lambda key: looked_up.append(key) or reading.get(key))

    keys, fetched, env = [b"0000", b"0019", b"0020"], [], engine._lmdb._env
    with monkeypatch.context() as patch:
        patch.setattr(engine._lmdb, "_env", SimpleNamespace(begin=watched))
        assert engine.get_all(OBJECTS, keys) == [b"<0>", b"<19>", None]
        engine.prefetch({OBJECTS: keys[:2]}, 100, lambda: fetched.append(True))
    assert (looked_up, fetched) == ([b"0020"], [True])
    await engine.close()

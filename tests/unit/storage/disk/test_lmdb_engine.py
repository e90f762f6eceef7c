"""The LMDB engine on a real disk: full disks, I/O errors and killed processes."""

import asyncio
import fcntl
import os
import random
import shutil
import subprocess
import sys
from types import SimpleNamespace

import pytest

from dynamo.errors import CommitFailed, ConfigError, NoDiskSpace, StartupError, StorageError
from dynamo.storage.disk import reserve
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.engine import DeleteRow, PutRow, RemovalBatch
from dynamo.storage.tables import Table
from tests.unit.storage.engines import NO_LOG, committed, files_of_at_most, writes_cut_short

pytestmark = pytest.mark.core

OBJECTS = Table.OBJECTS


async def in_one_group(engine, *puts):
    return await asyncio.gather(*[committed(engine, put) for put in puts])


async def test_only_batch_exceeding_map_fails(tmp_path):
    engine = LmdbEngine(tmp_path, map_bytes_max=2**18)
    small, large = b"v" * 10, b"v" * 2**18
    results = await in_one_group(
        engine,
        PutRow(OBJECTS, b"1", small),
        PutRow(OBJECTS, b"2", large),
        PutRow(OBJECTS, b"3", small),
    )
    assert results[0] is results[2] is None
    assert isinstance(results[1], CommitFailed)
    assert engine.scan(OBJECTS, b"", None, 5) == [(b"1", small), (b"3", small)]
    await engine.close()


async def test_full_map_accepts_writes_after_deletes(tmp_path):
    engine = LmdbEngine(tmp_path, map_bytes_max=2**20)
    value = b"v" * 20_000
    stored = 0
    while await committed(engine, PutRow(OBJECTS, b"%d" % stored, value)) is None:
        stored += 1
    assert stored > 20
    assert len(engine.scan(OBJECTS, b"", None, 1000)) == stored
    for number in range(stored // 2):
        assert await committed(engine, DeleteRow(OBJECTS, b"%d" % number)) is None
    assert await committed(engine, PutRow(OBJECTS, b"fits", value)) is None
    await engine.close()


async def test_only_batch_exceeding_disk_space_fails(tmp_path):
    engine = LmdbEngine(tmp_path, log_limits=NO_LOG)
    small, large = b"v" * 10, b"v" * 100_000
    for operation in (
        PutRow(OBJECTS, b"0", large),
        DeleteRow(OBJECTS, b"0"),
        PutRow(OBJECTS, b"0", small),
    ):
        await committed(engine, operation)  # now the file has free pages to reuse
    with writes_cut_short(tmp_path):
        for _ in range(3):
            results = await in_one_group(
                engine, PutRow(OBJECTS, b"1", large * 10), PutRow(OBJECTS, b"2", small)
            )
            assert isinstance(results[0], CommitFailed)
            assert results[1] is None
    assert engine.failure is None
    assert await committed(engine, PutRow(OBJECTS, b"1", large * 10)) is None
    await engine.close()
    reopened = LmdbEngine(tmp_path)
    assert reopened.scan(OBJECTS, b"", None, 5) == [
        (b"0", small),
        (b"1", large * 10),
        (b"2", small),
    ]
    await reopened.close()


@pytest.mark.linux
async def test_failed_meta_page_write_stops_all_commits(tmp_path):
    engine = LmdbEngine(tmp_path, log_limits=NO_LOG)
    assert await committed(engine, PutRow(OBJECTS, b"before", b"1")) is None
    # The root of the tree is written through a descriptor of its own.
    (roots,) = (
        int(descriptor)
        for descriptor in os.listdir("/proc/self/fd")
        if is_open_at(int(descriptor), tmp_path / "data.mdb")
        and fcntl.fcntl(int(descriptor), fcntl.F_GETFL) & os.O_DSYNC
    )
    full = os.open("/dev/full", os.O_WRONLY)
    os.dup2(full, roots)
    os.close(full)
    error = await committed(engine, PutRow(OBJECTS, b"lost", b"1"))
    assert error is engine.failure is not None
    assert await committed(engine, PutRow(OBJECTS, b"later", b"1")) is error
    await engine.close()
    reopened = LmdbEngine(tmp_path)
    assert reopened.get(OBJECTS, b"before") == b"1"
    await reopened.close()


def is_open_at(descriptor, path):
    try:
        return os.readlink(f"/proc/self/fd/{descriptor}") == str(path)
    except FileNotFoundError:  # the one that listed them
        return False


async def test_open_error_includes_path(tmp_path):
    (tmp_path / "data.mdb").write_bytes(b"this was never a store" * 1000)
    with pytest.raises(StartupError, match=str(tmp_path)):
        LmdbEngine(tmp_path)
    with pytest.raises(StartupError, match=str(tmp_path)):
        LmdbEngine(tmp_path / "data.mdb")


@pytest.mark.parametrize("room_bytes", [0, 5_000, 20_000])
async def test_store_creation_is_atomic(tmp_path, room_bytes):
    (tmp_path / "lock.mdb").write_bytes(bytes(8192))  # there was space for this
    with files_of_at_most(room_bytes), pytest.raises(StartupError, match=str(tmp_path)):
        LmdbEngine(tmp_path)
    engine = LmdbEngine(tmp_path)
    assert await committed(engine, PutRow(OBJECTS, b"k", b"v")) is None
    await engine.close()


async def test_read_failure_raises_storage_error(tmp_path):
    engine = LmdbEngine(tmp_path)
    engine._lmdb._env.close()
    with pytest.raises(StorageError):
        engine.get(OBJECTS, b"k")
    with pytest.raises(StorageError):
        engine.scan(OBJECTS, b"", None, 1)
    await engine.close()


def test_writer_exits_quietly_after_loop_is_closed(tmp_path):
    async def abandon():
        return LmdbEngine(tmp_path)

    engine = asyncio.run(abandon())
    engine._groups.put([])  # it ends with this group, and nobody is there to hear of it
    engine._writer.join()


async def test_engine_lowers_switch_interval(tmp_path):
    engine = LmdbEngine(tmp_path)
    assert sys.getswitchinterval() < 50e-6
    await engine.close()


async def test_reads_do_not_pin_old_pages(tmp_path):
    engine = LmdbEngine(tmp_path, log_limits=NO_LOG)
    value = b"v" * 100_000
    for _ in range(50):
        assert await committed(engine, PutRow(OBJECTS, b"k", value)) is None
        engine.get(OBJECTS, b"k")
        engine.scan(OBJECTS, b"", None, 1)
    assert (tmp_path / "data.mdb").stat().st_size < 10 * len(value)
    await engine.close()


WRITER = """
import asyncio, pathlib, sys
from dynamo.storage.engine import PutRow
from dynamo.storage.tables import Table
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.log.logged_store import LogLimits

async def write_until_killed():
    limits = LogLimits(bytes_max=2**15)  # so that the kill meets a checkpoint
    engine = LmdbEngine(pathlib.Path(sys.argv[1]), durability=sys.argv[2], log_limits=limits)
    loop = asyncio.get_running_loop()

    async def write(writer):
        for number in range(10**9):
            done = loop.create_future()
            key = b"%d-%d" % (writer, number)
            engine.commit([PutRow(Table.OBJECTS, key, key * 50)], done.set_result)
            assert await done is None
            print(key.decode(), flush=True)

    await asyncio.gather(*[write(writer) for writer in range(8)])

asyncio.run(write_until_killed())
"""


@pytest.mark.parametrize("durability", ["fsync", "os"])
@pytest.mark.slow
def test_acknowledged_writes_survive_sigkill(tmp_path, durability):
    with subprocess.Popen(
        [sys.executable, "-c", WRITER, str(tmp_path), durability], stdout=subprocess.PIPE
    ) as writer:
        assert writer.stdout is not None
        lines = [writer.stdout.readline() for _ in range(500)]
        writer.kill()
        lines += writer.stdout.readlines()
    acknowledged = [line.strip() for line in lines if line.endswith(b"\n")]
    assert len(acknowledged) >= 500

    async def check():
        engine = LmdbEngine(tmp_path)
        for key in acknowledged:
            assert engine.get(OBJECTS, key) == key * 50
        assert await committed(engine, PutRow(OBJECTS, b"k", b"v")) is None
        await engine.close()

    asyncio.run(check())


async def test_empty_data_file_is_not_treated_as_new_store(tmp_path):
    engine = LmdbEngine(tmp_path)
    await engine.close()
    (tmp_path / "data.mdb").write_bytes(b"")
    with pytest.raises(StartupError, match=str(tmp_path)):
        LmdbEngine(tmp_path)


async def filled(engine):
    """Store large values, then small ones, until none fits; returns their keys."""
    keys = []
    for size in (50_000, 500):
        while await committed(engine, PutRow(OBJECTS, b"%d" % len(keys), bytes(size))) is None:
            keys.append(b"%d" % len(keys))
    return keys


async def test_full_store_keeps_accepting_votes_and_placements(tmp_path):
    engine = LmdbEngine(tmp_path, durability="os", map_bytes_max=2**22)
    await filled(engine)
    for epoch in range(20):
        for name in (b"votes", b"placement"):
            assert (
                await committed(engine, PutRow(Table.META, name, bytes([epoch]) * 20_000)) is None
            )
        assert await committed(engine, PutRow(OBJECTS, b"more", bytes(5000))) is not None
    assert engine.size.room_bytes == 0
    await engine.close()


async def test_removals_use_reserved_space_but_leave_room_for_paxos_votes(tmp_path):
    engine = LmdbEngine(tmp_path, durability="os", map_bytes_max=2**22)
    await filled(engine)
    errors = asyncio.Queue()
    for number in range(100):
        engine.commit(
            RemovalBatch([PutRow(OBJECTS, b"r%d" % number, bytes(8000))]), errors.put_nowait
        )
    assert 20 < [await errors.get() for _ in range(100)].count(None) < 40
    assert await committed(engine, PutRow(Table.META, b"votes", bytes(20_000))) is None
    await engine.close()


@pytest.mark.parametrize(("map_bytes", "at_once"), [(2**21, 32), (2**23, 256)])
async def test_store_filled_concurrently_accepts_large_placements(tmp_path, map_bytes, at_once):
    engine = LmdbEngine(tmp_path, durability="os", map_bytes_max=map_bytes, partitions=2048)
    key = random.Random(1).randbytes
    refused = False
    while not refused:
        puts = [PutRow(OBJECTS, key(12), bytes(1000)) for _ in range(at_once)]
        refused = any(await in_one_group(engine, *puts))
    for name in (b"votes", b"placement") * 10:
        assert await committed(engine, PutRow(Table.META, name, bytes(20 * 2048))) is None
    await engine.close()


def test_map_smaller_than_reserve_is_rejected():
    reserve.require_map_above_reserve(2**22, partitions=8192)
    with pytest.raises(ConfigError, match="map_bytes_max"):
        reserve.require_map_above_reserve(2**21, partitions=8192)


async def test_free_pages_count_as_free_space(tmp_path):
    engine = LmdbEngine(tmp_path, durability="os", map_bytes_max=2**22)
    empty = engine.size
    keys = await filled(engine)
    assert engine.size.held_bytes == pytest.approx(empty.room_bytes, rel=0.01)
    assert await committed(engine, *[DeleteRow(OBJECTS, key) for key in keys]) is None
    await engine.close()
    engine = LmdbEngine(tmp_path, durability="os", map_bytes_max=2**22)
    assert engine.size[:2] == empty[:2]
    assert engine.size.unused_bytes >= empty.room_bytes
    await engine.close()


async def test_default_map_size_covers_whole_disk(tmp_path, monkeypatch):
    disk = SimpleNamespace(total=2**40, f_bavail=2**28, f_frsize=2**12)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)
    monkeypatch.setattr(os, "fstatvfs", lambda _: disk)
    engine = LmdbEngine(tmp_path)
    assert engine.size.room_bytes == pytest.approx(2**40, rel=0.001)
    await engine.close()


async def test_rows_with_empty_values_do_not_use_the_reserve(tmp_path):
    engine = LmdbEngine(tmp_path, durability="os", map_bytes_max=2**22)
    await filled(engine)
    rows = [PutRow(OBJECTS, b"%0200d" % number, b"") for number in range(200)]
    assert isinstance(await committed(engine, *rows), NoDiskSpace)
    await engine.close()


@pytest.mark.parametrize(("root_bytes", "fits"), [(100, True), (2**20, False)])
async def test_chunk_replacement_on_full_store_is_atomic(tmp_path, root_bytes, fits):
    engine = LmdbEngine(tmp_path, durability="os", map_bytes_max=2**22)
    rng = random.Random(1)
    keys = [rng.randbytes(20) for _ in range(2100)]
    for at in range(0, 1600, 50):
        chunks = [PutRow(Table.CHUNKS, key, bytes(900)) for key in keys[at : at + 50]]
        assert await committed(engine, *chunks) is None
    await filled(engine)
    removal = RemovalBatch([PutRow(OBJECTS, b"root", bytes(root_bytes))])
    removal += [DeleteRow(Table.CHUNKS, key) for key in keys[:600]]
    removal += [PutRow(Table.CHUNKS, key, bytes(800)) for key in keys[1600:]]
    errors = asyncio.Queue()
    engine.commit(removal, errors.put_nowait)
    assert (await errors.get() is None) == (engine.get(OBJECTS, b"root") is not None) == fits
    stored = engine.keys(Table.CHUNKS, b"", None, len(keys))
    assert stored == sorted(keys[600:] if fits else keys[:1600])
    await engine.close()


async def test_stores_report_shared_disk_regardless_of_size_limit(tmp_path):
    spaces = []
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        engine = LmdbEngine(tmp_path / name, durability="os", map_bytes_max=2**22)
        spaces.append(engine.disk_space)
        await engine.close()
    assert spaces[0].disk == spaces[1].disk
    assert spaces[0].free_bytes > 2**22

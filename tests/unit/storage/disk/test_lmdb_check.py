"""When a store is checked for integrity at startup, and which stores fail the check."""

import random
import shutil
import struct
import subprocess
import sys
import time

import lmdb
import pytest
from lmdb.verify import verify

from dynamo.errors import StartupError
from dynamo.storage.disk.lmdb_check import DATA_FILE, mark_unreadable, require_intact
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.tables import Table
from tests.unit.storage.engines import NO_LOG, committed

META_BYTES = 2 * 4096

WRITER = """
import asyncio, os, pathlib, signal, sys
from dynamo.storage.engine import PutRow
from dynamo.storage.tables import Table
from dynamo.storage.disk.lmdb_engine import LmdbEngine

async def write():
    engine = LmdbEngine(pathlib.Path(sys.argv[1]))
    done = asyncio.get_running_loop().create_future()
    engine.commit([PutRow(Table.OBJECTS, b"k", b"v" * 100_000)], done.set_result)
    assert await done is None
    os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(write())
"""


@pytest.fixture
def reads(monkeypatch):
    """The files that were read through."""
    files = []

    def verify(file):
        files.append(file)
        return real(file)

    from dynamo.storage.disk import lmdb_check

    real = lmdb_check.verify
    monkeypatch.setattr(lmdb_check, "verify", verify)
    return files


async def write(engine, value):
    for number in range(100):
        assert await committed(engine, PutRow(Table.OBJECTS, b"%d" % number, value)) is None


@pytest.fixture(params=[shutil.copy, shutil.copy2])
async def copy(tmp_path, request, monkeypatch):
    """A copy of a store that was opened an hour ago and is at work."""
    store, now_s = tmp_path / "store", time.time()
    store.mkdir()
    with monkeypatch.context() as patched:
        patched.setattr(time, "time", lambda: now_s - 3600)
        engine = LmdbEngine(store, log_limits=NO_LOG)
    await write(engine, b"1" * 1000)
    shutil.copytree(store, tmp_path / "copy", copy_function=request.param)
    await engine.close()
    return tmp_path / "copy"


async def test_check_is_skipped_after_clean_close(tmp_path, reads):
    require_intact(tmp_path)
    engine = LmdbEngine(tmp_path)
    await write(engine, b"1")
    await engine.close()
    require_intact(tmp_path)
    shutil.copytree(tmp_path, tmp_path / "copy")
    require_intact(tmp_path / "copy")
    assert reads == []


@pytest.mark.slow
def test_check_is_skipped_after_process_kill(tmp_path, reads):
    killed = subprocess.run([sys.executable, "-c", WRITER, str(tmp_path)], check=False)
    assert killed.returncode == -9
    require_intact(tmp_path)
    assert reads == []


async def test_consistent_live_copy_is_checked_once_and_accepted(copy, reads):
    require_intact(copy)
    assert len(reads) == 1
    require_intact(copy)
    assert len(reads) == 1, "it was read again"
    engine = LmdbEngine(copy)
    assert engine.get(Table.OBJECTS, b"99") == b"1" * 1000
    await engine.close()


async def test_inconsistent_live_copy_is_rejected(copy):
    mark = (copy / "in-use").read_bytes()
    data = copy / DATA_FILE
    head = data.read_bytes()[:META_BYTES]
    engine = LmdbEngine(copy, log_limits=NO_LOG)
    await write(engine, b"2")
    await engine.close()
    with data.open("r+b") as file:  # the roots of the trees were copied first
        file.write(head)
    (copy / "in-use").write_bytes(mark)
    for _ in range(2):
        with pytest.raises(StartupError, match=str(data)):
            require_intact(copy)


@pytest.mark.slow
async def test_file_truncated_within_value_is_rejected(tmp_path):
    engine = LmdbEngine(tmp_path, log_limits=NO_LOG)
    for number in range(5):  # so that there is space for the tree before the value
        assert await committed(engine, PutRow(Table.META, b"%d" % number, b"v")) is None
    assert await committed(engine, PutRow(Table.OBJECTS, b"k", b"v" * 100_000)) is None
    await engine.close()
    data = tmp_path / DATA_FILE
    with data.open("r+b") as file:
        file.truncate(data.stat().st_size // 2)
    with pytest.raises(StartupError, match=str(data)):
        require_intact(tmp_path)


async def test_truncated_file_is_rejected(tmp_path):
    engine = LmdbEngine(tmp_path)
    await write(engine, b"1" * 1000)
    await engine.close()
    data = tmp_path / DATA_FILE
    with data.open("r+b") as file:
        file.truncate(data.stat().st_size // 2)
    with pytest.raises(StartupError, match=str(data)):
        require_intact(tmp_path)


async def test_check_runs_after_read_error(tmp_path, reads):
    engine = LmdbEngine(tmp_path)
    mark_unreadable(tmp_path)
    require_intact(tmp_path)
    assert len(reads) == 1
    await engine.close()


async def test_engine_output_always_passes_check(tmp_path):
    """Otherwise a good store could be refused."""
    engine = LmdbEngine(tmp_path, durability="os", log_limits=NO_LOG)
    rng = random.Random(1)
    for number in range(300):
        batch = []
        for _ in range(rng.randint(1, 10)):
            table, key = rng.choice(list(Table)), b"%d" % rng.randrange(200)
            value = rng.randbytes(rng.choice([10, 1000, 5000, 50_000]))
            batch.append(PutRow(table, key, value) if rng.random() < 0.6 else DeleteRow(table, key))
        assert await committed(engine, *batch) is None
        if number % 10 == 0:
            mark_unreadable(tmp_path)
            require_intact(tmp_path)
            (tmp_path / "in-use").touch()
    await engine.close()


@pytest.mark.parametrize("left", [b"", bytes(20)], ids=["empty", "zeros"])
async def test_check_is_skipped_after_power_cut(tmp_path, reads, left):
    engine = LmdbEngine(tmp_path)
    await write(engine, b"1")
    await engine.close()
    (tmp_path / "in-use").write_bytes(left)  # what was not flushed
    require_intact(tmp_path)
    assert reads == []


async def test_overflow_value_shrunk_in_same_transaction_passes_check(tmp_path):
    env = lmdb.open(str(tmp_path), max_dbs=4)
    table = env.open_db(Table.OBJECTS.value.encode())
    with env.begin(write=True) as writing:
        writing.put(b"k", bytes(20_000), db=table)
        writing.put(b"k", bytes(6_000), db=table)
    env.close()
    mark_unreadable(tmp_path)
    require_intact(tmp_path)


async def test_last_write_of_key_in_batch_wins(tmp_path):
    engine = LmdbEngine(tmp_path)
    batch = [PutRow(Table.OBJECTS, b"k", b"v" * size) for size in (20_000, 9_000)]
    assert await committed(engine, *batch) is None
    assert await committed(engine, *batch, DeleteRow(Table.OBJECTS, b"k")) is None
    assert engine.get(Table.OBJECTS, b"k") is None
    assert await committed(engine, DeleteRow(Table.OBJECTS, b"k"), *batch) is None
    assert engine.get(Table.OBJECTS, b"k") == b"v" * 9_000
    await engine.close()
    assert verify(str(tmp_path / DATA_FILE)) == []


async def test_offsetting_overflow_header_errors_are_detected(tmp_path):
    engine = LmdbEngine(tmp_path)
    for key in (b"a", b"b"):
        assert await committed(engine, PutRow(Table.OBJECTS, key, b"v" * 6_000)) is None
    await engine.close()
    data = bytearray((tmp_path / DATA_FILE).read_bytes())
    overflow, pages = struct.Struct("<HI"), []
    for at in range(0, len(data), 4096):
        flags, count = overflow.unpack_from(data, at + 10)
        if flags == 4 and count == 2:
            pages.append(at)
    for at, count in zip(pages[-2:], (1, 3), strict=True):
        overflow.pack_into(data, at + 10, 4, count)
    (tmp_path / DATA_FILE).write_bytes(data)
    mark_unreadable(tmp_path)
    with pytest.raises(StartupError, match="damaged"):
        require_intact(tmp_path)

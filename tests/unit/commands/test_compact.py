"""`dynamo compact` shrinks the data file, or leaves it unchanged on failure."""

import os
import random
import shutil
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.storage.disk import lmdb_compact
from dynamo.storage.disk.directory import DataDirectory, lock_directory
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.log.logged_store import LogLimits
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.tables import Table
from tests.unit.storage.engines import NO_LOG, committed

OBJECTS = Table.OBJECTS


def compact(path):
    return CliRunner().invoke(main, ["compact", "--data-dir", str(path)])


@pytest.fixture
async def node(tmp_path):
    """A data directory from which most data was deleted."""
    directory = DataDirectory(tmp_path / "node", cluster="shop", node_id="a", partitions=64)
    engine = LmdbEngine(directory.engine_path, log_limits=NO_LOG)
    await committed(
        engine, PutRow(OBJECTS, b"gone", bytes(5 * 10**6)), PutRow(OBJECTS, b"kept", b"v")
    )
    await committed(engine, DeleteRow(OBJECTS, b"gone"))
    await engine.close()
    directory.close()
    return directory.path


async def test_compact_erases_deleted_values(node):
    engine = LmdbEngine(node / "engine", log_limits=NO_LOG)
    await committed(engine, PutRow(OBJECTS, b"name", b"secret" * 10_000))
    await committed(engine, DeleteRow(OBJECTS, b"name"))
    await engine.close()
    assert b"secret" in (node / "engine/data.mdb").read_bytes()
    assert compact(node).exit_code == 0
    assert not [path for path in (node / "engine").iterdir() if b"secret" in path.read_bytes()]


async def test_compact_shrinks_file_and_preserves_crash_log(tmp_path, node):
    engine = LmdbEngine(node / "engine", log_limits=LogLimits(2**21, 1000, rest_s=3600))
    await committed(engine, PutRow(OBJECTS, b"logged", b"w"))
    crashed = shutil.copytree(node, tmp_path / "crashed", ignore=shutil.ignore_patterns("in-use"))
    await engine.close()
    data = crashed / "engine" / "data.mdb"
    data.chmod(0o600)
    assert b"logged" not in data.read_bytes()
    result = compact(crashed)
    assert (result.exit_code, "deleted values" in result.output) == (0, True)
    assert "deleted values" not in compact(node).output
    assert (data.stat().st_size < 100_000, data.stat().st_mode & 0o777) == (True, 0o600)
    engine = LmdbEngine(data.parent)
    assert engine.scan(OBJECTS, b"", None, 5) == [(b"kept", b"v"), (b"logged", b"w")]
    await engine.close()


async def test_compact_fills_half_empty_pages(node, monkeypatch):
    monkeypatch.setattr(lmdb_compact, "_TRANSACTION_BYTES", 10**5)
    rng = random.Random(1)
    rows = {b"z" + rng.randbytes(19): rng.randbytes(100) for _ in range(10_000)}
    engine = LmdbEngine(node / "engine", log_limits=NO_LOG)
    await committed(engine, *(PutRow(OBJECTS, *row) for row in rows.items()))
    await engine.close()
    assert compact(node).exit_code == 0
    assert (node / "engine" / "data.mdb").stat().st_size < 145 * len(rows)
    engine = LmdbEngine(node / "engine")
    assert engine.scan(OBJECTS, b"z", None, 2 * len(rows)) == sorted(rows.items())
    await engine.close()


async def test_compact_fails_on_out_of_order_key(node):
    engine = LmdbEngine(node / "engine", log_limits=NO_LOG)
    await committed(engine, PutRow(OBJECTS, b"later key", b"v"))
    await engine.close()
    data = node / "engine" / "data.mdb"
    data.write_bytes(damaged := data.read_bytes().replace(b"later key", b"an\0therer"))
    refused = compact(node)
    assert (refused.exit_code, "damaged" in refused.output) == (1, True)
    assert data.read_bytes() == damaged


@pytest.mark.parametrize("cause", ["in use", "free space", "damaged", "no node data"])
def test_failed_compact_reports_cause_and_changes_nothing(node, monkeypatch, cause):
    data = node / "engine" / "data.mdb"
    if cause == "free space":
        monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1000))
    if cause == "damaged":
        os.truncate(data, 3 * 4096)
    before = data.read_bytes(), sorted(os.listdir(data.parent))
    with lock_directory(node if cause == "in use" else node.parent):
        refused = compact(data.parent if cause == "no node data" else node)
    assert refused.exit_code == 1
    assert cause in refused.output.splitlines()[-1]
    assert (data.read_bytes(), sorted(os.listdir(data.parent))) == before


def test_compact_shrinks_stores_of_all_processes(tmp_path, node):
    second = shutil.copytree(shutil.copytree(node, tmp_path / "copy"), node / "processes" / "2")
    assert compact(node).exit_code == 0
    assert all((one / "engine" / "data.mdb").stat().st_size < 100_000 for one in (node, second))

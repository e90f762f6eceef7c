"""Copies made by `dynamo backup`, and its errors."""

import errno
import os
import time
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from dynamo.cli import main
from dynamo.core.cluster.lineage import Lineage
from dynamo.core.ids import NodeId
from dynamo.errors import StartupError
from dynamo.storage.disk.backup_file import BACKUP_FILE, read_backup
from dynamo.storage.disk.directory import DataDirectory
from dynamo.storage.disk.lineage import LineageFile
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.engine import PutRow
from dynamo.storage.tables import Table
from tests.unit.storage.engines import committed


def backup(*arguments: object) -> Result:
    return CliRunner().invoke(main, ["backup", *map(str, arguments)])


def opened(path: Path) -> DataDirectory:
    return DataDirectory(path, cluster="shop", node_id=NodeId("a"), partitions=64)


@pytest.fixture
async def node(tmp_path: Path) -> Path:
    """A node's data directory."""
    directory = opened(tmp_path / "node")
    engine = LmdbEngine(directory.engine_path)
    assert await committed(engine, PutRow(Table.OBJECTS, b"k", b"v" * 10**6)) is None
    await engine.close()
    directory.close()
    return directory.path


async def test_backup_creates_usable_data_directory(tmp_path: Path, node: Path) -> None:
    done = backup(tmp_path / "copy", "--data-dir", node)
    assert done.exit_code == 0
    assert "1.0 MB" in done.output
    directory = opened(tmp_path / "copy")
    engine = LmdbEngine(directory.engine_path)
    assert engine.get(Table.OBJECTS, b"k") == b"v" * 10**6
    await engine.close()
    directory.close()


def test_backup_omits_a_login_file_in_the_data_directory(tmp_path, node):
    (node / "alice.login").write_text("alice:secret")
    assert backup(tmp_path / "copy", "--data-dir", node).exit_code == 0
    assert not (tmp_path / "copy/alice.login").exists()


def test_new_directories_and_backups_are_private(tmp_path, node):
    (tmp_path / "mounted").mkdir()
    (tmp_path / "mounted").chmod(0o755)
    before = os.umask(0)
    try:
        opened(tmp_path / "new/data").close()
        opened(tmp_path / "mounted").close()
        assert backup(tmp_path / "copy", "--data-dir", node).exit_code == 0
    finally:
        os.umask(before)
    made = ["new", "new/data", "mounted/engine", "copy", *(tmp_path / "copy").rglob("*")]
    assert [name for name in made if (tmp_path / name).stat().st_mode & 0o077] == []
    assert (tmp_path / "mounted").stat().st_mode & 0o777 == 0o755


def test_backup_rejects_non_empty_destination(tmp_path: Path, node: Path) -> None:
    (tmp_path / "copy").mkdir()
    (tmp_path / "copy" / "letters").write_text("dear")
    refused = backup(tmp_path / "copy", "--data-dir", node)
    assert (refused.exit_code, refused.output.count("\n")) == (1, 1)
    assert os.listdir(tmp_path / "copy") == ["letters"]


def test_backup_rejects_invalid_data_directory(tmp_path: Path) -> None:
    refused = backup(tmp_path / "copy", "--data-dir", tmp_path)
    assert (refused.exit_code, refused.output.count("\n")) == (1, 1)
    assert str(tmp_path) in refused.output
    assert not (tmp_path / "copy").exists()


def test_directory_rejected_by_cluster_must_be_detached_before_backup(tmp_path, node):
    LineageFile(node).write(Lineage(directory=bytes(8), shut_out="b knows a by newer data"))
    refused = backup(tmp_path / "copy", "--data-dir", node)
    assert refused.exit_code == 1
    assert "b knows a by newer data" in refused.output
    assert os.listdir(tmp_path / "copy") == []
    assert CliRunner().invoke(main, ["detach", "--data-dir", str(node)]).exit_code == 0
    assert backup(tmp_path / "copy", "--data-dir", node).exit_code == 0


def test_failed_backup_leaves_no_files(
    tmp_path: Path, node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", fail)
    failed = backup(tmp_path / "copy", "--data-dir", node)
    assert (failed.exit_code, failed.output.count("\n")) == (1, 1)
    assert os.listdir(tmp_path / "copy") == []


def test_backup_records_creation_and_modification_times(tmp_path, node):
    os.utime(node / "engine" / "data.mdb", (1000, 1000))
    (node / "lineage.json.new").touch()
    assert backup(tmp_path / "copy", "--data-dir", node).exit_code == 0
    made = read_backup(tmp_path / "copy")
    assert made.changed_at_ms == 1_000_000
    assert made.made_at_ms == pytest.approx(time.time() * 1000, abs=60_000)
    assert not list((tmp_path / "copy").glob("*.new"))
    assert read_backup(node) is None
    (tmp_path / "copy" / BACKUP_FILE).write_text("{")
    with pytest.raises(StartupError, match=BACKUP_FILE):
        read_backup(tmp_path / "copy")

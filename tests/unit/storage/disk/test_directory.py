"""Ownership, locking and format migration of the data directory."""

import errno
import json
import os
import subprocess
import sys
from pathlib import Path

import lmdb
import pytest

from dynamo.core.cluster.lineage import OF_FORMAT_2
from dynamo.core.ids import NodeId
from dynamo.errors import StartupError
from dynamo.storage.disk.directory import FORMAT_VERSION, DataDirectory
from dynamo.storage.disk.lineage import LineageFile, detached_lineage
from dynamo.storage.disk.migration import OLD_TABLE
from dynamo.storage.records import seal
from dynamo.storage.tables import Table

A = NodeId("a")


def opened(path, *, cluster="shop", node_id=A, partitions=64):
    return DataDirectory(path, cluster=cluster, node_id=node_id, partitions=partitions)


def refusal(path, **other):
    with pytest.raises(StartupError) as refused:
        opened(path, **other)  # type: ignore[arg-type]
    assert str(path) in str(refused.value)
    return str(refused.value)


def test_missing_directory_is_created_with_parents(tmp_path):
    directory = opened(tmp_path / "var" / "data")
    assert directory.path == tmp_path / "var" / "data"
    assert directory.engine_path.is_dir()
    directory.close()


def test_directory_can_be_reopened(tmp_path):
    opened(tmp_path).close()
    opened(tmp_path).close()


def test_second_open_fails_while_locked(tmp_path):
    first = opened(tmp_path)
    assert str(os.getpid()) in refusal(tmp_path)
    first.close()
    opened(tmp_path).close()


@pytest.mark.slow
def test_lock_is_released_when_process_dies(tmp_path):
    program = (
        "import pathlib, sys; from dynamo.storage.disk.directory import DataDirectory;"
        "DataDirectory(pathlib.Path(sys.argv[1]), cluster='shop', node_id='a', partitions=64);"
        "print('open', flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program, str(tmp_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"open\n"
        assert f"({holder.pid})" in refusal(tmp_path)
        holder.kill()
    opened(tmp_path).close()


@pytest.mark.parametrize(
    ("other", "needed", "got"),
    [
        ({"node_id": NodeId("b")}, "'a'", "'b'"),
        ({"cluster": "bank"}, "'shop'", "'bank'"),
        ({"partitions": 128}, "64", "128"),
    ],
)
def test_directory_of_other_owner_is_rejected(tmp_path, other, needed, got):
    opened(tmp_path).close()
    message = refusal(tmp_path, **other)
    assert needed in message
    assert got in message


def test_rejected_directory_is_not_left_locked(tmp_path):
    opened(tmp_path).close()
    refusal(tmp_path, cluster="bank")
    opened(tmp_path).close()


def test_directory_with_foreign_files_is_rejected_unchanged(tmp_path):
    (tmp_path / "thesis.tex").write_text("chapter one")
    assert "thesis.tex" in refusal(tmp_path)
    assert [file.name for file in tmp_path.iterdir()] == ["thesis.tex"]


def test_directory_with_only_lost_and_found_or_leftover_files_counts_as_empty(tmp_path):
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "lock").write_text("12\n")
    (tmp_path / "format.json.new").write_text("{")
    opened(tmp_path).close()


def test_newer_format_is_rejected(tmp_path):
    opened(tmp_path).close()
    file = tmp_path / "format.json"
    file.write_text(json.dumps({**json.loads(file.read_text()), "format": 99}))
    assert "99" in refusal(tmp_path)


def test_format_is_kept_until_feature_level_is_raised(tmp_path):
    def started():
        directory = opened(tmp_path)
        directory.migrate(map_bytes_max=2**24)
        directory.close()
        return directory, json.loads((tmp_path / "format.json").read_text())["format"]

    directory, version = started()
    assert (directory.level, version) == (1, 6)
    directory.raise_level(2)
    directory, version = started()
    assert (directory.level, version) == (2, 7)


def test_format_10_is_upgraded_only_at_feature_level_6(tmp_path):
    file = of_format(tmp_path, 10)
    directory = opened(tmp_path)
    directory.migrate(map_bytes_max=2**24)
    assert (directory.level, json.loads(file.read_text())["format"]) == (5, 10)
    directory.raise_level(6)
    directory.close()
    directory = opened(tmp_path)
    directory.close()
    assert (directory.level, json.loads(file.read_text())["format"]) == (6, 11)


def of_format(path, version):
    """Make the data directory one of an older format; returns its format file."""
    opened(path).close()
    file = path / "format.json"
    file.write_text(json.dumps({**json.loads(file.read_text()), "format": version}))
    return file


def migrate(path):
    directory = opened(path)
    try:
        directory.migrate(map_bytes_max=2**20)
    finally:
        directory.close()


@pytest.mark.parametrize("version", [2, 3])
def test_older_format_is_migrated_only_by_owner(tmp_path, version):
    file = of_format(tmp_path, version)
    refusal(tmp_path, cluster="bank")
    assert json.loads(file.read_text())["format"] == version
    migrate(tmp_path)
    assert json.loads(file.read_text())["format"] == FORMAT_VERSION


def test_format_is_raised_even_if_migration_fails(tmp_path):
    file = of_format(tmp_path, 3)
    (tmp_path / "engine" / "data.mdb").write_bytes(b"no store" * 1000)
    with pytest.raises(StartupError):
        migrate(tmp_path)
    assert json.loads(file.read_text())["format"] == FORMAT_VERSION


def test_leftover_old_hints_are_migrated_on_next_start(tmp_path):
    opened(tmp_path).close()
    store = tmp_path / "engine"
    with lmdb.open(str(store), map_size=2**20, max_dbs=len(Table)) as env:
        old = env.open_db(OLD_TABLE)
        with env.begin(old, write=True) as writing:
            writing.put(b"\x02n1key", b"an unreadable hint")
    migrate(tmp_path)
    with (
        lmdb.open(str(store), map_size=2**20, max_dbs=len(Table)) as env,
        pytest.raises(lmdb.NotFoundError),
    ):
        env.open_db(OLD_TABLE, create=False)


def test_migration_error_names_map_bytes_max(tmp_path):
    opened(tmp_path).close()
    with lmdb.open(str(tmp_path / "engine"), map_size=2**24, max_dbs=len(Table)) as env:
        old = env.open_db(OLD_TABLE)
        with env.begin(old, write=True) as writing:
            for number in range(900):
                storage_key = b"\x02n1%04d" % number
                writing.put(storage_key, seal(storage_key, b"", bytes(1000)))
    with pytest.raises(StartupError, match="map_bytes_max"):
        migrate(tmp_path)


def test_format_2_data_gets_fixed_lineage(tmp_path):
    of_format(tmp_path, 2)
    migrate(tmp_path)
    assert LineageFile(tmp_path).read() == OF_FORMAT_2


def test_migration_keeps_detached_lineage_of_format_2_copy(tmp_path):
    of_format(tmp_path, 2)
    lineage = detached_lineage(None, b"detached")
    LineageFile(tmp_path).write(lineage)
    migrate(tmp_path)
    assert LineageFile(tmp_path).read() == lineage


@pytest.mark.parametrize("content", ["{", "[]", '{"what": "data of something else"}', ""])
def test_invalid_format_file_is_rejected(tmp_path, content):
    (tmp_path / "format.json").write_text(content)
    refusal(tmp_path)


def test_path_blocked_by_file_is_rejected(tmp_path):
    (tmp_path / "data").write_text("")
    refusal(tmp_path / "data")
    (tmp_path / "above").write_text("")
    refusal(tmp_path / "above" / "data")


@pytest.mark.linux
def test_uncreatable_path_is_rejected():
    # Nobody can make directories here, root included.
    refusal(Path("/proc/self/data"))


def test_unwritable_directory_is_rejected(tmp_path):
    (tmp_path / "lock").mkdir()
    assert str(tmp_path / "lock") in refusal(tmp_path)


def test_read_only_file_system_error_names_systemd_setting(tmp_path, monkeypatch):
    def fail(*_, **__):
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr(Path, "mkdir", fail)
    with pytest.raises(StartupError, match=r"Read-only file system.*ReadWritePaths="):
        DataDirectory(tmp_path / "data", cluster="c", node_id=NodeId("n1"), partitions=8)

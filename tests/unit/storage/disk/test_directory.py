"""Ownership, locking and format of the data directory."""

import errno
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from dynamo.core.ids import NodeId
from dynamo.errors import StartupError
from dynamo.storage.disk.directory import DataDirectory

pytestmark = pytest.mark.core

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
    def stored():
        directory = opened(tmp_path)
        directory.close()
        return directory, json.loads((tmp_path / "format.json").read_text())["format"]

    directory, version = stored()
    assert (directory.level, version) == (14, 19)
    directory.raise_level(15)
    directory, version = stored()
    assert (directory.level, version) == (15, 20)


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

"""Flushes on macOS, where only `F_FULLFSYNC` empties the drive's cache."""

import errno
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

import dynamo
from dynamo.storage.disk.files import write_durably
from dynamo.storage.disk.lmdb_store import CheckpointPosition
from dynamo.storage.disk.log import log_files
from dynamo.storage.disk.log.frames import SALT_BYTES
from dynamo.system import files

pytestmark = pytest.mark.core


@pytest.fixture
def macos(monkeypatch):
    """Has the inodes that were flushed in each way, and the error of a full flush."""
    system = SimpleNamespace(full=[], plain=[], code=0)

    def fcntl(descriptor, command):
        assert command == 51
        if system.code:
            raise OSError(system.code, os.strerror(system.code))
        system.full.append(os.fstat(descriptor).st_ino)

    for module in (files, log_files):
        monkeypatch.setattr(module, "FULL_FSYNC", 51)
    monkeypatch.setattr(files, "fcntl", SimpleNamespace(fcntl=fcntl))
    monkeypatch.setattr(os, "fsync", system.plain.append)
    return system


def test_files_directories_and_frames_use_full_fsync(tmp_path, macos):
    write_durably(tmp_path / "file", b"content")
    assert macos.full == [(tmp_path / "file").stat().st_ino, tmp_path.stat().st_ino]
    log_files.create_log(tmp_path, bytes(SALT_BYTES))
    log = log_files.LogWriter(tmp_path, CheckpointPosition(1, bytes(SALT_BYTES)), sync=True)
    macos.full.clear()
    log.append(b"body")
    log.close()
    assert (macos.full, macos.plain) == ([(tmp_path / "log.1").stat().st_ino], [])


def test_fsync_fallback_applies_only_if_full_fsync_is_unsupported(macos):
    macos.code = errno.ENOTSUP
    files.fsync_descriptor(7)
    macos.code = errno.EIO
    with pytest.raises(OSError, match="Input/output"):
        files.fsync_descriptor(8)
    assert macos.plain == [7]


def test_only_files_module_calls_fsync():
    sources = Path(dynamo.__file__).parent.joinpath("storage").rglob("*.py")
    assert [path.name for path in sources if "os.fsync" in path.read_text()] == []

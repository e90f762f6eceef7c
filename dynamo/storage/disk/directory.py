"""Opens a data directory: checks its format and its owner, and locks it.

    data/
      format.json   the format's version, and the cluster, node and partitions that the data is of
      lineage.json  the history of the node's starts, which tells this directory from copies of it
      backup.json   only in a backup: when it was taken
      lock          locked (flock) while a process uses the directory
      engine/       the storage engine's own files
      processes/    with `dynamo serve --processes`: the data directories 2/, 3/, ... of the others

A new directory gets its format file first. So a directory that has files but no format file belongs
to another program, and is left alone.
"""

import errno
import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.ids import NodeId
from dynamo.errors import StartupError, StorageError
from dynamo.files.private_files import DIRECTORY_MODE
from dynamo.storage.disk.files import NO_SPACE_CODES, write_durably
from dynamo.storage.disk.lineage import LineageFile
from dynamo.storage.disk.lmdb_check import REMEDY
from dynamo.system.files import sync_directory

FORMAT_OF_LEVEL: Final = {level: level + 5 for level in range(1, LEVEL_MAX + 1)}
"""The disk format of each feature level (`docs/reference/formats.md`)."""

FORMAT_VERSION: Final = FORMAT_OF_LEVEL[LEVEL_MIN]
"""The format of new directories, and what `old_data.py` makes of older ones."""

_READABLE: Final = (2, 3, 4, 5, *FORMAT_OF_LEVEL.values())

_WHAT: Final = "data of a dynamo node"
FORMAT_FILE: Final = "format.json"
_FORMAT_FILE_NEW: Final = f"{FORMAT_FILE}.new"
LOCK_FILE: Final = "lock"
ENGINE: Final = "engine"
PROCESSES: Final = "processes"

_SETTINGS: Final = {
    "cluster": "[cluster] name",
    "node": "[node] node_id",
    "partitions": "[cluster] partitions",
}

# Files that may be in a directory without a format file: those of a first start that was cut off,
# of processes that started first, and of a new ext file system which is mounted as the directory.
_HARMLESS: Final = frozenset({LOCK_FILE, _FORMAT_FILE_NEW, PROCESSES, "lost+found"})


class DataDirectory:
    """A data directory that no other process can open until `close`.

    Attributes:
        path: the directory.
        format: the version of its format.
        engine_path: the storage engine's directory in it; it exists.
        lineage: the file with its history of starts, which reveals clones and rollbacks.
    """

    def __init__(self, path: Path, *, cluster: str, node_id: NodeId, partitions: int) -> None:
        """Open the directory, or make it.

        Raises:
            StartupError: it cannot be used, or belongs to another node.
        """
        self.path = path
        self.engine_path = path / ENGINE
        self.lineage = LineageFile(path)
        owner: dict[str, object] = {"cluster": cluster, "node": node_id, "partitions": partitions}
        self._owner = owner
        try:
            _make_directory(path)
            _check_not_foreign(path)
            self._lock = _lock(path)
        except OSError as error:
            raise StartupError(_describe_error(path, error)) from error
        try:
            found = _found_format(path, owner)
            self.format = found or FORMAT_VERSION
            if found is None:
                _write_format(path, owner, FORMAT_VERSION)
            _make_directory(self.engine_path)
        except OSError as error:
            self.close()
            raise StartupError(_describe_error(path, error)) from error
        except StartupError:
            self.close()
            raise

    @property
    def level(self) -> int:
        """The lowest feature level that a release must support to open this directory."""
        return level_of_format(self.format)

    def raise_level(self, level: int) -> None:
        """Write the format version of this feature level, which locks out older releases."""
        try:
            _write_format(self.path, self._owner, FORMAT_OF_LEVEL[level])
        except OSError as error:
            file = self.path / FORMAT_FILE
            raise StorageError(f"cannot write {file}: {error.strerror}") from error
        self.format = FORMAT_OF_LEVEL[level]

    def close(self) -> None:
        """Unlock the directory."""
        os.close(self._lock)


def level_of_format(version: int) -> int:
    """The lowest feature level that a release must support to open this format."""
    return min(level for level, newest in FORMAT_OF_LEVEL.items() if version <= newest)


def inspect_directory(path: Path, *, cluster: str, node_id: NodeId, partitions: int) -> int | None:
    """Check a directory as `DataDirectory` does, without creating, locking or changing it.

    Returns the version of its format, or None if it has no data yet.

    Raises:
        StartupError: it cannot be used, or belongs to another node.
    """
    try:
        existing = next(above for above in (path, *path.parents) if os.path.lexists(above))
        if not existing.is_dir():
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(existing))
        for needed in (existing, path / LOCK_FILE, path / ENGINE, *path.glob(f"{ENGINE}/*.mdb")):
            if needed.exists() and not os.access(needed, os.W_OK):
                code = errno.EROFS if os.statvfs(needed).f_flag & os.ST_RDONLY else errno.EACCES
                raise OSError(code, os.strerror(code), str(needed))
        if existing != path:
            return None
        _check_not_foreign(path)
        return _found_format(path, {"cluster": cluster, "node": node_id, "partitions": partitions})
    except OSError as error:
        raise StartupError(_describe_error(path, error)) from error


def is_in_use(path: Path) -> bool:
    """Whether a process holds the lock of a data directory."""
    try:
        with lock_for_reading(path):
            return False
    except OSError as error:
        return isinstance(error, BlockingIOError)


def other_process_directories(path: Path) -> dict[int, Path]:
    """The data directories of a machine's other processes, nested in `path`, by process number."""
    try:
        found = [file.parent for file in path.glob(f"{PROCESSES}/*/{FORMAT_FILE}")]
    except OSError as error:
        raise StartupError(_describe_error(path, error)) from error
    return dict(
        sorted(
            (int(subdirectory.name), subdirectory)
            for subdirectory in found
            if subdirectory.name.isdecimal()
        )
    )


@contextmanager
def lock_directory(path: Path) -> Iterator[None]:
    """Lock a data directory, so that no node opens it.

    Raises:
        StartupError: a node uses it, or it cannot be locked.
    """
    try:
        lock = _lock(path)
    except OSError as error:
        raise StartupError(_describe_error(path, error)) from error
    try:
        yield
    finally:
        os.close(lock)


@contextmanager
def lock_for_reading(path: Path) -> Iterator[None]:
    """Like `lock_directory`, for a read-only mount. Other readers may hold the lock too.

    Raises:
        BlockingIOError: a node uses it, perhaps through another mount.
    """
    with ExitStack() as opened:
        with suppress(FileNotFoundError):  # a backup that was never started has no lock file
            lock = opened.enter_context((path / LOCK_FILE).open("rb"))
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        yield


def _make_directory(path: Path) -> None:
    if path.is_dir():
        return
    _make_directory(path.parent)
    path.mkdir(DIRECTORY_MODE, exist_ok=True)
    sync_directory(path.parent)


def _check_not_foreign(path: Path) -> None:
    names = set(os.listdir(path))
    if FORMAT_FILE in names:
        return
    foreign = sorted(names - _HARMLESS)
    if foreign:
        raise StartupError(
            f"{path} is not a data directory: it contains files ({foreign[0]}) but no"
            f" {FORMAT_FILE}; specify an empty or new directory"
        )


def _lock(path: Path) -> int:
    """Lock the directory, and return the file descriptor that holds the lock.

    The lock file gets this process's id, so that operators can see who holds it.
    """
    lock = os.open(path / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        _write_pid(lock)
    except BlockingIOError as error:
        holder = os.pread(lock, 32, 0).decode("ascii", "replace").strip()
        os.close(lock)
        raise StartupError(
            f"{path} is in use by another process ({holder}); stop that process first"
        ) from error
    except OSError:
        os.close(lock)
        raise
    return lock


def _write_pid(lock: int) -> None:
    try:
        os.ftruncate(lock, os.pwrite(lock, b"%d\n" % os.getpid(), 0))
    except OSError as error:
        if error.errno not in NO_SPACE_CODES:  # a node must be able to start on a full disk
            raise


def _found_format(path: Path, owner: dict[str, object]) -> int | None:
    """The version that the format file names; None if there is no file.

    Raises:
        StartupError: this program cannot read that version, or the data is not of `owner`.
    """
    file = path / FORMAT_FILE
    try:
        found = json.loads(file.read_bytes())
    except FileNotFoundError:
        return None
    except ValueError as error:
        raise StartupError(f"{file} is damaged: {error}; restore the file, or {REMEDY}") from error
    if not isinstance(found, dict) or found.get("what") != _WHAT:
        raise StartupError(f"{path} is not a data directory: {file} was not written by dynamo")
    version = found.get("format")
    if version not in _READABLE:
        raise StartupError(
            f"{path} uses data format {version}, but this release supports formats up to"
            f" {_READABLE[-1]}; install the version that wrote the data, or a later one"
        )
    for name, ours in owner.items():
        if found.get(name) != ours:
            raise StartupError(
                f"{path} belongs to {name} {found.get(name)!r}, but this node has {name} {ours!r};"
                f" set {_SETTINGS[name]} back to {found.get(name)!r} or, if you do not need the"
                " data, use an empty data_dir"
            )
    return int(version)


def _write_format(path: Path, owner: dict[str, object], version: int) -> None:
    content = {"what": _WHAT, "format": version, **owner}
    write_durably(path / FORMAT_FILE, json.dumps(content, indent=2).encode() + b"\n")


def _describe_error(path: Path, error: OSError) -> str:
    """One sentence that says what is wrong, and where."""
    if isinstance(error, FileExistsError | NotADirectoryError):
        return f"{path} cannot be used as a data directory: {error.filename} is not a directory"
    where = "" if error.filename in (None, str(path)) else f" at {error.filename}"
    if error.errno in NO_SPACE_CODES:
        remedy = "free up disk space"
    elif error.errno == errno.EROFS:
        remedy = (
            "under systemd, create data_dir and add it to the unit with ReadWritePaths=;"
            " otherwise, mount the file system read-write"
        )
    else:
        remedy = "grant this user write access"
    return (
        f"{path} cannot be used as a data directory{where}: {error.strerror}; {remedy}, or change"
        " [node] data_dir"
    )

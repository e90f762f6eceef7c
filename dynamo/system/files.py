"""Flushing, allocating, reading and locking files."""

import ctypes
import errno
import os
import re
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from dynamo.system.degradation import UNSUPPORTED_CODES, optional_feature

if sys.platform != "win32":
    import fcntl

FULL_FSYNC: Final[int | None] = getattr(sys.modules.get("fcntl"), "F_FULLFSYNC", None)
"""The macOS request to flush the drive's cache, which `fsync` and `O_DSYNC` do not do there."""

_KEEP_SIZE: Final = 1  # FALLOC_FL_KEEP_SIZE
_SET_FLAGS: Final = 0x40086602  # FS_IOC_SETFLAGS of linux/fs.h
_NO_COPY_ON_WRITE: Final = 0x00800000  # FS_NOCOW_FL

_PRIVATE_MODE: Final = 0o600

_fallocate = None
if sys.platform == "linux":
    _fallocate = getattr(ctypes.CDLL(None, use_errno=True), "fallocate", None)
    if _fallocate is not None:
        _fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_long, ctypes.c_long)


def fsync_descriptor(descriptor: int) -> None:
    """Return when what was written to a file or directory survives a power cut."""
    if sys.platform != "win32" and FULL_FSYNC is not None:
        try:
            fcntl.fcntl(descriptor, FULL_FSYNC)
            return
        except OSError as error:
            # After any other error, `fsync` could report success for data that was lost.
            if error.errno not in UNSUPPORTED_CODES:
                raise
    os.fsync(descriptor)


def sync_directory(path: Path) -> None:
    """Make the names in a directory durable, which the fsync of a file does not do."""
    if sys.platform != "win32":  # Windows cannot open a directory
        directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fsync_descriptor(directory)
        finally:
            os.close(directory)


def allocate_blocks(descriptor: int, offset: int, size_bytes: int) -> None:
    """Allocate disk space for a range of a file, without changing the file's size.

    Raises:
        OSError: there is no space, or the system or file system cannot do this.
    """
    if _fallocate is None:
        raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))
    if _fallocate(descriptor, _KEEP_SIZE, offset, size_bytes) != 0:
        raise OSError(code := ctypes.get_errno(), os.strerror(code))


def disable_copy_on_write(file: BinaryIO) -> None:
    """Make Btrfs overwrite an empty file's future blocks in place. Does nothing elsewhere."""
    if sys.platform == "linux":
        with optional_feature(
            "cannot disable copy-on-write for the store, which a full Btrfs disk can then stop",
            "allow the ioctl FS_IOC_SETFLAGS, or run chattr +C on an empty data directory",
            expected=UNSUPPORTED_CODES,  # other file systems do not know the flag
        ):
            fcntl.ioctl(file, _SET_FLAGS, struct.pack("i", _NO_COPY_ON_WRITE))


def prefetch(descriptor: int, extent: range) -> None:
    """Start reading a byte range into the page cache without waiting, if the system can."""
    if sys.platform == "linux":
        os.posix_fadvise(descriptor, extent.start, len(extent), os.POSIX_FADV_WILLNEED)


def open_uncached(path: Path) -> int:
    """Open a file for reads that bypass the page cache. Raises `OSError` if that is impossible."""
    if sys.platform == "linux":
        return os.open(path, os.O_RDONLY | os.O_DIRECT)
    raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))


def read_mount_table() -> list[tuple[Path, str]]:
    """Each mount point with its file system's type. Raises `OSError` if they cannot be read."""
    if sys.platform == "darwin":
        import psutil

        mounts = psutil.disk_partitions(all=True)
        return [(Path(mount.mountpoint), mount.fstype) for mount in mounts]
    return parse_mountinfo(Path("/proc/self/mountinfo").read_text("utf-8", "surrogateescape"))


def parse_mountinfo(text: str) -> list[tuple[Path, str]]:
    """The mount points and types in Linux's /proc/self/mountinfo (proc_pid_mountinfo(5))."""
    mounts = []
    for line in text.splitlines():
        before, separator, after = line.partition(" - ")
        fields = before.split(" ")
        if separator and len(fields) >= 5:
            mounts.append((Path(_unescape(fields[4])), after.split(" ")[0]))
    return mounts


def _unescape(text: str) -> str:
    """Spaces, tabs, line ends and backslashes are written as three octal digits."""
    return re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), text)


@contextmanager
def open_exclusively(path: Path) -> Iterator[BinaryIO]:
    """Open or create a private file without truncating it, and lock it against other callers.

    Raises:
        BlockingIOError: another process holds the lock.
    """
    if sys.platform == "win32":
        # The lock is a second file, because it must outlast `prepare_to_move`. Windows deletes a
        # file opened with O_TEMPORARY even if the process is killed.
        lock_path = Path(f"{path}.lock")
        try:
            lock = os.open(lock_path, os.O_CREAT | os.O_EXCL | getattr(os, "O_TEMPORARY", 0))
        except FileExistsError:
            raise BlockingIOError(errno.EAGAIN, f"{lock_path} exists") from None
        try:
            path.touch(_PRIVATE_MODE)
            with path.open("r+b") as file:
                yield file
        finally:
            with suppress(OSError):
                lock_path.unlink()
            os.close(lock)
    else:
        with open(
            os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, _PRIVATE_MODE), "r+b"
        ) as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            path.stat()  # raises if the previous holder of the lock has renamed the file
            os.fchmod(file.fileno(), _PRIVATE_MODE)  # an existing file may have a wider mode
            yield file


def prepare_to_move(file: BinaryIO) -> None:
    """Call this before renaming or deleting an open file. On Windows it closes the file."""
    if sys.platform == "win32":
        file.close()


def is_own_file(path: Path) -> bool:
    """Whether a file belongs to this user. Always false on Windows, which reports no owners."""
    if sys.platform == "win32":
        return False
    else:
        return path.stat().st_uid == os.geteuid()


def is_unlinked(descriptor: int) -> bool:
    """Whether an open file is known to have no name left, so that closing it discards its data."""
    try:
        return os.fstat(descriptor).st_nlink == 0
    except OSError:
        return False


def is_locked(file: BinaryIO) -> bool:
    """Whether another process holds an exclusive `flock` on the file. Always false on Windows."""
    if sys.platform != "win32":
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False

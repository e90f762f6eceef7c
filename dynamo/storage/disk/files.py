"""Writes files so that they are whole after a power cut."""

import errno
import fcntl
import os
from pathlib import Path
from typing import Final

NO_SPACE_CODES: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""The errors of a full disk, a quota, and a limit on the size of files."""

FULL_FSYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
"""The macOS request to flush the drive's cache, which `fsync` and `O_DSYNC` do not do there."""

_UNSUPPORTED_CODES: Final = frozenset({errno.ENOTSUP, errno.EINVAL, errno.ENOTTY})


def fsync_descriptor(descriptor: int) -> None:
    """Return when what was written to a file or directory survives a power cut."""
    if FULL_FSYNC is not None:
        try:
            fcntl.fcntl(descriptor, FULL_FSYNC)
            return
        except OSError as error:
            # After any other error, `fsync` could report success for data that was lost.
            if error.errno not in _UNSUPPORTED_CODES:
                raise
    os.fsync(descriptor)


def write_durably(path: Path, content: bytes) -> None:
    """Write a file, so that a crash leaves it with either the old or the new content."""
    new = path.with_name(f"{path.name}.new")
    try:
        with new.open("wb") as file:
            file.write(content)
            file.flush()
            fsync_descriptor(file.fileno())
        new.replace(path)
    except OSError:
        new.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Make the names in a directory durable, which the fsync of a file does not do."""
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fsync_descriptor(directory)
    finally:
        os.close(directory)

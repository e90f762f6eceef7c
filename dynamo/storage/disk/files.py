"""Writes files so that they remain intact after a power failure."""

import errno
from pathlib import Path
from typing import Final

from dynamo.system.files import fsync_descriptor, sync_directory

NO_SPACE_CODES: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""The errors of a full disk, a quota, and a limit on the size of files."""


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

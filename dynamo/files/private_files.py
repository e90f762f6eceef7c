"""Creates files with data or secrets so that only their owner can read them, under any umask.

A private directory protects all that is in it. Existing files and directories keep their mode,
which their owner may have chosen for a backup job. Callers use `is_readable_by_others` to warn of
a mode that is too open.
"""

import os
import stat
import tempfile
from pathlib import Path
from typing import Final

DIRECTORY_MODE: Final = 0o700
FILE_MODE: Final = 0o600


def private_opener(path: str, flags: int) -> int:
    """An `opener` for `open` that creates files which only their owner can read and write."""
    return os.open(path, flags, FILE_MODE)


def write_atomically(path: Path, content: bytes, mode: int = FILE_MODE) -> None:
    """Create or replace a file in one step, because another process may be reading it.

    Raises:
        OSError: it cannot be written; an old file is unchanged.
    """
    descriptor, name = tempfile.mkstemp(".new", f".{path.name}.", path.parent)
    new = Path(name)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(descriptor)
        if mode != FILE_MODE:
            new.chmod(mode)
        new.replace(path)
    finally:
        new.unlink(missing_ok=True)


def is_readable_by_others(path: Path) -> bool:
    """Whether every account of the machine can read a file, or enter a directory."""
    try:
        path = path.resolve()
        needed = stat.S_IXOTH if path.is_dir() else stat.S_IROTH
        is_reached = all(above.stat().st_mode & stat.S_IXOTH for above in path.parents)
        return is_reached and bool(path.stat().st_mode & needed)
    except OSError:
        return False

"""Makes the files of an LMDB store so that a full disk does no harm, now or later."""

import errno
import shutil
from pathlib import Path
from typing import Final

import lmdb

from dynamo.storage.disk.files import sync_directory
from dynamo.storage.disk.lmdb_check import DATA_FILE
from dynamo.storage.engine import Table

MARK_TABLE: Final = b"log"
"""The table of the log's mark, which the engine's users do not see."""

_LOCK_FILE: Final = "lock.mdb"
_LOCK_BYTES: Final = 8192  # of LMDB's usual 126 readers
_NEW: Final = "new"
_NEW_BYTES_MAX: Final = 2**16


def create_store(path: Path) -> None:
    """Make an empty store in a directory, or nothing.

    On a full disk LMDB itself would leave an empty or short file, which looks like a store that
    lost its content.

    Raises:
        OSError, lmdb.Error: the disk has no room for it.
    """
    new = path / _NEW
    shutil.rmtree(new, ignore_errors=True)  # of a start that was cut off
    new.mkdir()
    try:
        # Tried first, because LMDB may report a full disk as "Input/output error".
        (new / DATA_FILE).write_bytes(bytes(_NEW_BYTES_MAX))
        (new / DATA_FILE).unlink()
        with lmdb.open(str(new), max_dbs=len(Table) + 1, lock=False) as env:
            for table in Table:
                env.open_db(table.value.encode())
            env.open_db(MARK_TABLE)
        (new / DATA_FILE).replace(path / DATA_FILE)
    finally:
        shutil.rmtree(new, ignore_errors=True)
    sync_directory(path)


def reserve_lock(path: Path) -> None:
    """Give the lock file its full size.

    LMDB maps it and writes to the map. If the disk has no room for a page then, the process ends.

    Raises:
        OSError: the disk has no room for it.
    """
    try:
        with (path / _LOCK_FILE).open("ab") as file:
            missing = _LOCK_BYTES - file.tell()
            if missing > 0:
                file.write(bytes(missing))
    except OSError as error:
        if error.errno != errno.EROFS:  # on a read-only disk LMDB needs no lock
            raise

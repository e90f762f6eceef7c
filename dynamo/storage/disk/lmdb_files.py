"""Creates an LMDB store's files so that a full disk cannot damage them."""

import fcntl
import os
import shutil
from pathlib import Path
from typing import Final

import lmdb

from dynamo.storage.disk.lmdb_check import DATA_FILE
from dynamo.storage.tables import Table
from dynamo.system.files import disable_copy_on_write, sync_directory

POSITION_TABLE: Final = b"log"
"""The table of the checkpoint position, which the engine's users do not see."""

LOCK_FILE: Final = "lock.mdb"
COMPACTED_FILE: Final = "compacted.mdb"

_LOCK_BYTES: Final = 8192  # enough for LMDB's default of 126 readers
_NEW: Final = "new"
_NEW_BYTES_MAX: Final = 2**16


def create_store(path: Path) -> None:
    """Create an empty store in a directory, atomically.

    On a full disk LMDB itself would leave an empty or short file, which looks like a store that
    lost its content.

    Raises:
        OSError, lmdb.Error: the disk has no free space for it.
    """
    new = path / _NEW
    shutil.rmtree(new, ignore_errors=True)  # left by an interrupted start
    new.mkdir()
    try:
        # Test for free space first, because LMDB may report a full disk as "Input/output error".
        (new / DATA_FILE).write_bytes(bytes(_NEW_BYTES_MAX))
        (new / DATA_FILE).unlink()
        with lmdb.open(str(new), max_dbs=len(Table) + 1, lock=False) as env:
            for table in Table:
                env.open_db(table.value.encode())
            env.open_db(POSITION_TABLE)
        (new / DATA_FILE).replace(path / DATA_FILE)
    finally:
        shutil.rmtree(new, ignore_errors=True)
    sync_directory(path)


def preallocate_lock_file(path: Path) -> None:
    """Give the lock file its full size.

    LMDB maps it, and each read writes to the map. If the disk has no free space for a page then,
    the process is killed. Btrfs needs space for every write, unless copy-on-write is turned off
    while the file is empty.

    Raises:
        OSError: the disk has no free space for it, or it may not be written.
    """
    with (path / LOCK_FILE).open("ab") as file:
        if file.tell() == 0:
            disable_copy_on_write(file)
        file.write(bytes(max(_LOCK_BYTES - file.tell(), 0)))


def is_own_pid_in_use(path: Path) -> bool:
    """Whether a process in another container has the store open under this process's pid.

    LMDB identifies processes by pid: each locks the byte at that offset of the lock file. Closing
    the store also ends the reads of any other process with the same pid. This process must not have
    the store open.
    """
    try:
        with (path / LOCK_FILE).open("rb") as file:
            fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, os.getpid())
    except BlockingIOError:
        return True
    except OSError:  # whoever opens the store next reports it
        pass
    return False

"""Replaces the file of an LMDB store by a copy without unused space.

Random writes leave pages about 60 % full, and LMDB's own compaction copies them as they are. So
each table is appended to a new store in the order of its keys, which fills every page.

The copy has the same checkpoint position, so a log left by a crash still applies to it. The copy is
verified, and then replaces the original in one rename.
"""

import os
import shutil
import stat
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import lmdb
from rich.filesize import decimal

from dynamo.errors import StorageError
from dynamo.storage.disk.lmdb_check import (
    DAMAGE_ERRORS,
    DATA_FILE,
    REMEDY_IN_MANUAL,
    TABLES_MAX,
    describe_damage,
    find_damage,
    open_without_lock,
    require_intact,
)
from dynamo.storage.disk.lmdb_copy import compacted_size_bytes
from dynamo.storage.disk.lmdb_faults import exit_on_unreadable_page
from dynamo.storage.disk.lmdb_files import COMPACTED_FILE, LOCK_FILE
from dynamo.system.files import fsync_descriptor, sync_directory

_TRANSACTION_BYTES: Final = 2**23
"""The most bytes to copy in one transaction, because LMDB keeps its pages in memory."""

_Row = tuple[bytes, bytes]


def compact_store(store: Path) -> None:
    """Compact a store that no node has open. After an error it is as before.

    Raises:
        StartupError: it is damaged.
        StorageError, OSError: it cannot be read, or the copy cannot be written.
    """
    data = store / DATA_FILE
    new = store / COMPACTED_FILE

    def say_unreadable() -> None:
        new.unlink(missing_ok=True)
        sys.stderr.write(
            f"Error: cannot read a page of {data}, so it is damaged or its disk has failed;"
            f" {REMEDY_IN_MANUAL}\n"
        )
        sys.stderr.flush()

    require_intact(store)
    new.unlink(missing_ok=True)
    try:
        with exit_on_unreadable_page(say_unreadable):
            _copy(store, new)
        if (damage := find_damage(new)) is not None:
            raise StorageError(
                f"{data} was left unchanged because the compacted copy is damaged: {damage}"
            )
        new.replace(data)
    finally:
        new.unlink(missing_ok=True)
    # A running backup may still use the old data file and its lock file, so the new data file needs
    # a new lock file.
    (store / LOCK_FILE).unlink(missing_ok=True)
    sync_directory(store)


def _copy(store: Path, new: Path) -> None:
    old = (store / DATA_FILE).stat()
    try:
        with open_without_lock(store) as env, new.open("xb") as file:
            needed_bytes = compacted_size_bytes(env)
            free_bytes = shutil.disk_usage(store).free
            if needed_bytes > free_bytes:
                raise StorageError(
                    f"compacting {store} requires {decimal(needed_bytes)} of free space, but only"
                    f" {decimal(free_bytes)} is available; free up space, or compact a copy on"
                    " another disk"
                )
            os.fchown(file.fileno(), old.st_uid, old.st_gid)  # root may be compacting
            os.fchmod(file.fileno(), stat.S_IMODE(old.st_mode))
            with lmdb.open(
                str(new), 2 * needed_bytes, subdir=False, max_dbs=TABLES_MAX, lock=False, sync=False
            ) as copy:
                _append_tables(env, copy)
            fsync_descriptor(file.fileno())
    except DAMAGE_ERRORS as error:
        raise StorageError(describe_damage(store, error, REMEDY_IN_MANUAL)) from error
    except lmdb.Error as error:
        raise StorageError(f"cannot compact {store}: {error}") from error


def _append_tables(env: lmdb.Environment, copy: lmdb.Environment) -> None:
    with env.begin() as reading:
        for name in list(reading.cursor().iternext(values=False)):
            table = env.open_db(name, reading, create=False)
            new = copy.open_db(name)
            lacking = reading.stat(table)["entries"]
            rows = iter(reading.cursor(table))
            while some := _next_rows(rows):
                with copy.begin(new, write=True) as writing:
                    _, added = writing.cursor().putmulti(some, append=True)
                lacking -= added
                if added < len(some):  # LMDB skips a key that is out of order
                    break
            if some or lacking:
                raise StorageError(
                    f"{Path(env.path(), DATA_FILE)} was left unchanged because it is damaged: keys"
                    f" in table {name.decode(errors='replace')} are out of order or missing"
                )


def _next_rows(rows: Iterator[_Row]) -> list[_Row]:
    some = []
    size_bytes = 0
    for key, value in rows:
        some.append((key, value))
        if (size_bytes := size_bytes + len(key) + len(value)) >= _TRANSACTION_BYTES:
            break
    return some

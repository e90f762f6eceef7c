"""Divides the disk space of a data directory among the kinds of content, for `dynamo disk`.

Files count with their allocated blocks, as in `du`. The blocks of an LMDB file are divided further
by reading all its rows in one transaction, which is safe beside a running node (`lmdb_copy.py`).
"""

import enum
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

import lmdb

from dynamo.errors import StorageError
from dynamo.storage.disk.directory import ENGINE, lock_for_reading
from dynamo.storage.disk.lmdb_check import DATA_FILE, TABLES_MAX, open_without_lock
from dynamo.storage.disk.lmdb_files import is_own_pid_in_use
from dynamo.storage.disk.lmdb_space import table_pages_bytes
from dynamo.storage.disk.log.log_files import LOG_FILES
from dynamo.storage.disk.reserve import RESERVE_FILE
from dynamo.storage.tables import Table

_BLOCK_BYTES: Final = 512  # the unit of `st_blocks`


class DiskContent(enum.StrEnum):
    """A kind of content. Each byte of a data directory belongs to exactly one."""

    VALUES = "values"
    TOMBSTONES = "tombstones"
    HINTS = "hints"
    INDEXES = "indexes"
    HASH_TREES = "hash_trees"
    METADATA = "metadata"
    PAGE_OVERHEAD = "page_overhead"
    FREE_PAGES = "free_pages"
    PREALLOCATED = "preallocated"
    LOG = "log"
    RESERVE = "reserve"
    OTHER_FILES = "other_files"
    FILE_SYSTEM_SAVINGS = "file_system_savings"


_CONTENT_BY_TABLE: Final = {
    Table.OBJECTS.encode(): DiskContent.VALUES,
    Table.CHUNKS.encode(): DiskContent.VALUES,
    Table.TOMBSTONES.encode(): DiskContent.TOMBSTONES,
    Table.HINTS.encode(): DiskContent.HINTS,
    Table.HINT_ORDER.encode(): DiskContent.HINTS,
    Table.TERMS.encode(): DiskContent.INDEXES,
    Table.EXPIRIES.encode(): DiskContent.INDEXES,
    Table.TREES.encode(): DiskContent.HASH_TREES,
}

_CONTENT_BY_FILE: Final = {
    RESERVE_FILE: DiskContent.RESERVE,
    **dict.fromkeys(LOG_FILES, DiskContent.LOG),
}


def measure_usage(directory: Path, nodes: Sequence[Path]) -> Counter[DiskContent]:
    """The bytes of each kind of content in a directory, which holds the data directories `nodes`.

    Raises:
        StorageError, OSError: a file cannot be read.
    """
    stores = {(node / ENGINE).resolve(): node for node in nodes}
    usage = Counter[DiskContent]()
    for path, size_bytes in _allocated_sizes([directory.resolve(), *stores]):
        if path.parent not in stores:
            usage[DiskContent.OTHER_FILES] += size_bytes
        elif path.name == DATA_FILE:
            usage.update(_measure_data_file(stores[path.parent]))
        else:
            usage[_CONTENT_BY_FILE.get(path.name, DiskContent.OTHER_FILES)] += size_bytes
    return usage


def _allocated_sizes(roots: Sequence[Path]) -> Iterator[tuple[Path, int]]:
    """Each file and directory in some trees once, however many names it has."""
    seen = set()
    waiting = list(roots)
    while waiting:
        path = waiting.pop()
        with suppress(FileNotFoundError):  # a running node has removed it
            status = path.lstat()
            if (status.st_dev, status.st_ino) in seen:
                continue
            seen.add((status.st_dev, status.st_ino))
            # `lost+found` is readable only by root.
            if path.is_dir() and not path.is_symlink() and os.access(path, os.R_OK):
                waiting += path.iterdir()
            yield path, status.st_blocks * _BLOCK_BYTES


def _measure_data_file(node: Path) -> Counter[DiskContent]:
    data = node / ENGINE / DATA_FILE
    try:
        with ExitStack() as held:
            env = held.enter_context(_open_store(node, held))
            with env.begin() as reading:
                file_bytes = (env.info()["last_pgno"] + 1) * env.stat()["psize"]
                allocated_bytes = data.stat().st_blocks * _BLOCK_BYTES
                names = list(reading.cursor().iternext(values=False))
                tables = {name: env.open_db(name, reading, create=False) for name in names}
                used_bytes = table_pages_bytes(reading, tables.values())
                usage = _measure_rows(reading, tables)
    except lmdb.Error as error:
        raise StorageError(f"cannot read {data}: {error}") from error
    usage[DiskContent.PAGE_OVERHEAD] = used_bytes - usage.total()
    usage[DiskContent.FREE_PAGES] = file_bytes - used_bytes
    usage[DiskContent.PREALLOCATED] = max(allocated_bytes - file_bytes, 0)
    usage[DiskContent.FILE_SYSTEM_SAVINGS] = min(allocated_bytes - file_bytes, 0)
    return usage


def _open_store(node: Path, held: ExitStack) -> lmdb.Environment:
    """Open a store for reading. A stopped node's gets no lock file, which root would then own."""
    store = node / ENGINE
    with suppress(BlockingIOError):
        held.enter_context(lock_for_reading(node))
        return open_without_lock(store)
    if not os.access(store, os.W_OK) or is_own_pid_in_use(store):
        raise StorageError(
            f"cannot read {store} safely while its node is running; run this command as the node's"
            " user and in its container, or stop the node"
        )
    return lmdb.open(str(store), map_size=0, max_dbs=TABLES_MAX, readonly=True, create=False)


def _measure_rows(
    reading: lmdb.Transaction, tables: dict[bytes, "lmdb._Database"]
) -> Counter[DiskContent]:
    usage = Counter[DiskContent]()
    for name, table in tables.items():
        content = _CONTENT_BY_TABLE.get(name, DiskContent.METADATA)
        usage[content] += sum(len(key) + len(value) for key, value in reading.cursor(table))
        if (
            content is DiskContent.TOMBSTONES
        ):  # this table only lists them; they are stored as objects
            for key in reading.cursor(table).iternext(values=False):
                if record := reading.get(key, db=tables[Table.OBJECTS.encode()]):
                    usage[DiskContent.TOMBSTONES] += len(key) + len(record)
                    usage[DiskContent.VALUES] -= len(key) + len(record)
    return usage

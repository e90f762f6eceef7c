"""The tables of a node in LMDB, a copy-on-write B+ tree in a memory-mapped file.

Each read has a transaction of its own that ends at once, because an open one keeps LMDB from
reusing pages that are freed later. Beside the tables the store keeps the checkpoint position of its
log.
"""

import errno
import os
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice, repeat, takewhile
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

import lmdb

from dynamo.errors import Corrupted, NoDiskSpace, StartupError, StorageError
from dynamo.storage.disk.files import NO_SPACE_CODES
from dynamo.storage.disk.lmdb_check import DATA_FILE, mark_in_use, mark_unused
from dynamo.storage.disk.lmdb_files import (
    COMPACTED_FILE,
    POSITION_TABLE,
    create_store,
    preallocate_lock_file,
)
from dynamo.storage.disk.lmdb_pages import PageLoader
from dynamo.storage.disk.lmdb_read_ahead import file_range_of_value, read_ahead, read_all_ahead
from dynamo.storage.disk.lmdb_space import (
    LmdbSpace,
    UsedSpace,
    choose_map_size_bytes,
    table_pages_bytes,
)
from dynamo.storage.free_space import is_nearly_full, target_free_bytes
from dynamo.storage.records import seal, unseal
from dynamo.storage.tables import KeyRange, Table, TableKeys
from dynamo.system.files import is_unlinked

Changes = Mapping[Table, Collection[tuple[bytes, bytes | None]]]
"""Keys, each once, with their new values; None deletes."""

_POSITION_KEY: Final = b"mark"
_GENERATION_BYTES: Final = 8
_READ_AHEAD_BYTES_MIN: Final = 2**14

_SHRUNK_BYTES_MAX: Final = 256
"""A record of up to this size may be the tombstone of a larger one."""

_T = TypeVar("_T")
_Values: TypeAlias = Mapping[bytes, bytes | None]
_Cursor: TypeAlias = "lmdb.Cursor[Any]"


class CheckpointPosition(NamedTuple):
    """Identifies a store's write-ahead log, and where its replay starts. Each value is used once.

    Attributes:
        generation: the first log generation (the writes between two checkpoints) that the tables
            may lack.
        salt: identifies the log's files; b"" if there is no log, and the tables have everything.
    """

    generation: int = 0
    salt: bytes = b""

    @property
    def has_log(self) -> bool:
        """Whether there is a log."""
        return bool(self.salt)


def read_checkpoint_position(env: lmdb.Environment) -> CheckpointPosition:
    """The checkpoint position of a store now.

    Raises:
        Corrupted, lmdb.Error: it cannot be read.
    """
    try:
        table = env.open_db(POSITION_TABLE, create=False)
    except lmdb.NotFoundError:  # formats 2 to 4
        return CheckpointPosition()
    with env.begin(table) as reading, reading.cursor() as cursor:
        if not cursor.first():
            return CheckpointPosition()
        try:
            _, position = unseal(cursor.key(), 0, cursor.value())
        except Corrupted as error:
            raise Corrupted(f"{Path(env.path(), DATA_FILE)} is damaged: {error}") from error
    return CheckpointPosition(
        int.from_bytes(position[:_GENERATION_BYTES], "big"), position[_GENERATION_BYTES:]
    )


class LmdbStore:
    """An open store. Any thread may read, and one at a time may write. Reads raise StorageError.

    Attributes:
        position: the stored checkpoint position.
        transaction_count: the number of write transactions committed since the store was opened.
        space: how large the store is and may become.
        pages: finds and reads the pages that are not in memory.
        is_cold: many pages are not in memory, so each operation first loads all that it needs,
            concurrently.
    """

    def __init__(self, path: Path, *, sync: bool, map_bytes_max: int, partitions: int = 0) -> None:
        """Open the store in a directory, or make it.

        Raises:
            StartupError, Corrupted, lmdb.Error, OSError: it cannot be opened.
        """
        data = path / DATA_FILE
        if not data.exists():
            create_store(path)
        elif data.stat().st_size == 0:
            raise StartupError(
                f"{data} is empty, so its contents have been lost; start the node with an empty"
                " data directory"
            )
        with ExitStack() as opened:
            mark_in_use(path)
            opened.callback(mark_unused, path)
            (path / COMPACTED_FILE).unlink(missing_ok=True)  # left by a killed compaction
            preallocate_lock_file(path)
            self._env = lmdb.open(
                str(path),
                map_size=choose_map_size_bytes(path, map_bytes_max),
                max_dbs=len(Table) + 1,
                sync=sync,
                readahead=False,  # keys are hashed, so the next page is seldom needed
            )
            opened.callback(self._env.close)
            self._tables = {table: self._env.open_db(table.value.encode()) for table in Table}
            self._positions = self._env.open_db(POSITION_TABLE)
            self.position = read_checkpoint_position(self._env)
            # A killed process may have left the checkpoint position only in the page cache.
            if sync:
                self._env.sync(True)
            with self._env.begin() as reading:
                self.space = LmdbSpace(self._env, data, self._used_space(reading), partitions)
            opened.callback(self.space.close)
            self._page_bytes: int = self._env.stat()["psize"]
            self._file = os.open(data, os.O_RDONLY)
            opened.callback(os.close, self._file)
            # Some FUSE file systems report a link count of 0 for every file.
            self.has_link_counts = not self.is_deleted()
            self.pages = PageLoader(self._env, self._file)
            self.is_cold = False
            self.transaction_count = 0
            self.close = opened.pop_all().close

    def is_deleted(self) -> bool:
        """Whether the data file was deleted or replaced. Requires `has_link_counts`."""
        return is_unlinked(self._file)

    def get(self, table: Table, key: bytes) -> bytes | None:
        """The value of a key, or None."""
        try:
            reading = self._env.begin(self._tables[table])
            try:
                return reading.get(key)
            finally:
                reading.abort()
        except lmdb.Error as error:
            raise _read_error(table, error) from error

    def get_all(
        self, table: Table, keys: Iterable[bytes], newer: _Values, older: _Values
    ) -> list[bytes | None]:
        """Each key's value, or None. The memtables `newer`, then `older`, override the store."""
        try:
            with self._env.begin(self._tables[table]) as reading:
                return [
                    newer[key] if key in newer else older[key] if key in older else reading.get(key)
                    for key in keys
                ]
        except lmdb.Error as error:
            raise _read_error(table, error) from error

    def count_existing(self, table: Table, keys: Iterable[bytes]) -> int:
        """How many of these keys exist. Their values are not read."""
        with self._cursor(table) as cursor:
            return sum(map(cursor.set_key, keys))

    def read(self, table: Table, key: bytes, convert: Callable[[memoryview], _T]) -> _T | None:
        """Apply `convert` to a view of a key's value; None if the key is missing."""
        with self._cursor(table) as cursor:
            return convert(self._value_at(cursor)) if cursor.set_key(key) else None

    def load_into_cache(self, keys: TableKeys, bytes_max: int) -> TableKeys:
        """Load values into the page cache, up to about `bytes_max` for each table.

        Returns the keys that were loaded.

        Other threads run while the disk is read.
        """
        if self.is_cold:
            self.pages.load_keys(keys, _READ_AHEAD_BYTES_MIN)
        return {table: some[: self._touch(table, some, bytes_max)] for table, some in keys.items()}

    def _touch(self, table: Table, keys: Sequence[bytes], bytes_max: int) -> int:
        with self._cursor(table) as cursor:
            for count, key in enumerate(keys, 1):
                if (
                    cursor.set_key(key)
                    and (bytes_max := bytes_max - len(self._value_at(cursor))) < 0
                ):
                    return count
        return len(keys)

    def load_ranges_into_cache(self, ranges: Sequence[KeyRange]) -> None:
        """As `load_into_cache`, for scans."""
        if self.is_cold:
            self.pages.load_ranges(ranges)
        for rows in ranges:
            self._touch_range(rows)

    def _touch_range(self, rows: KeyRange) -> None:
        extents = []
        left_bytes = sys.maxsize if rows.bytes_max is None else rows.bytes_max
        with self._cursor(rows.table) as cursor:
            for _ in islice(_keys_between(cursor, rows.start, rows.stop, rows.reverse), rows.limit):
                if not rows.values:
                    continue
                if extent := file_range_of_value(cursor.key(), self._page_bytes):
                    extents.append(extent)
                if (left_bytes := left_bytes - len(extent or cursor.value())) < 0:
                    break
        with suppress(OSError):  # reading through the map will report the error
            read_all_ahead(self._file, extents, self._page_bytes)

    def _value_at(self, cursor: _Cursor) -> memoryview:
        extent = file_range_of_value(cursor.key(), self._page_bytes)
        if len(extent) >= _READ_AHEAD_BYTES_MIN:
            with suppress(OSError):  # reading through the map will report the error
                read_ahead(self._file, extent)
        value: memoryview = cursor.value()
        return value

    @contextmanager
    def _cursor(self, table: Table, *, buffers: bool = True) -> Iterator[_Cursor]:
        db = self._tables[table]
        try:
            reading = self._env.begin(db, buffers=True) if buffers else self._env.begin(db)
            with reading, reading.cursor() as cursor:
                yield cursor
        except lmdb.Error as error:
            raise _read_error(table, error) from error

    @contextmanager
    def rows(
        self,
        table: Table,
        start: bytes,
        stop: bytes | None,
        *,
        values: bool = True,
        reverse: bool = False,
    ) -> Iterator[Iterator[tuple[bytes, bytes]]]:
        """The pairs with start <= key < stop (None: to the end), read lazily.

        Without `values`, each value is b"".
        """
        with self._cursor(table, buffers=False) as cursor:
            at_cursor = iter(cursor.value, None) if values else repeat(b"")
            yield zip(_keys_between(cursor, start, stop, reverse), at_cursor, strict=False)

    def keys(self, rows: KeyRange) -> list[bytes]:
        """The keys of a scan. This is cheaper than `rows` for a few keys."""
        try:
            with self._env.begin(self._tables[rows.table]) as reading:
                keys = _keys_between(reading.cursor(), rows.start, rows.stop, rows.reverse)
                return list(islice(keys, rows.limit))
        except lmdb.Error as error:
            raise _read_error(rows.table, error) from error

    def first_keys(
        self, table: Table, ranges: Iterable[tuple[bytes, bytes]], reverse: bool
    ) -> list[bytes]:
        """As `Engine.first_keys`."""
        with self._cursor(table, buffers=False) as cursor:
            seek = cursor.set_range
            if not reverse:
                return [
                    key if seek(start) and (key := cursor.key()) < stop else b""
                    for start, stop in ranges
                ]
            return [
                key
                if stop
                and (cursor.prev() if seek(stop) else cursor.last())
                and (key := cursor.key()) >= start
                else b""
                for start, stop in ranges
            ]

    def count_after_changes(self, table: Table, changes: _Values) -> int:
        """How many pairs a table would have after some changes."""
        try:
            with self._env.begin(self._tables[table]) as reading, reading.cursor() as cursor:
                entries: int = reading.stat(self._tables[table])["entries"]
                replaced = sum(map(cursor.set_key, changes))
        except lmdb.Error as error:
            raise _read_error(table, error) from error
        return entries - replaced + sum(value is not None for value in changes.values())

    def write(
        self,
        changes: Changes,
        position: CheckpointPosition | None = None,
        *,
        use_reserve: bool = True,
    ) -> None:
        """Store changes, and any given checkpoint position, in one transaction, and flush it.

        Without `use_reserve`, the changes may not use the space that is reserved for a full disk.

        Raises:
            NoDiskSpace: it does not fit; the store is as before.
            lmdb.Error: the disk failed, and nobody knows what is on it.
        """
        if self.is_cold:
            # To free the pages of a value, LMDB reads the first of them.
            self.pages.load_keys(
                {table: [key for key, _ in changes[table]] for table in changes}, 1
            )
        try:
            # Release dead readers, or the pages that a killed backup was reading are never reused.
            self._env.reader_check()
            # LMDB merges nearly empty pages after a delete, but not after a value shrinks. So when
            # space is short, a possible tombstone is written as a delete followed by a put.
            free_bytes = self.space.free_bytes_for_data
            is_tight = is_nearly_full(
                free_bytes, target_free_bytes(self.space.used_bytes + free_bytes)
            )
            with self._env.begin(write=True) as writing:
                for table, rows in changes.items():
                    db = self._tables[table]
                    joins_pages = is_tight and table is Table.OBJECTS
                    for key, value in rows:
                        if value is None or (joins_pages and len(value) <= _SHRUNK_BYTES_MAX):
                            writing.delete(key, db=db)
                    with writing.cursor(db) as cursor:
                        cursor.putmulti([(key, value) for key, value in rows if value is not None])
                if position is not None:
                    payload = position.generation.to_bytes(_GENERATION_BYTES, "big") + position.salt
                    writing.put(
                        _POSITION_KEY,
                        seal(_POSITION_KEY, _POSITION_KEY, payload),
                        db=self._positions,
                    )
                used = self._used_space(writing)
                if (
                    not use_reserve
                    and used.total_bytes - self.space.used_bytes > self.space.free_bytes_for_data
                ):
                    raise NoDiskSpace("no room on the disk, or within map_bytes_max")
        except lmdb.Error as error:
            if self._is_out_of_space(error):
                raise NoDiskSpace(f"no room on the disk: {error}") from error
            raise
        self.position = position or self.position
        self.transaction_count += 1
        self.space.measure(used)

    def _used_space(self, transaction: lmdb.Transaction) -> UsedSpace:
        return UsedSpace(
            table_pages_bytes(transaction, self._tables.values()),
            table_pages_bytes(transaction, [self._tables[Table.CHUNKS]]),
        )

    def _is_out_of_space(self, error: Exception) -> bool:
        """Whether an error only means a full disk: nothing was lost, and a smaller batch may fit.

        LMDB writes new pages that nothing refers to, flushes them, and only then writes the meta
        page that refers to them. If that last step fails, it is unknown which state is on the disk,
        and LMDB refuses all further transactions (`mdb_env_write_meta`). If an earlier step fails,
        the old state is untouched.

        The error of an earlier step is ambiguous. LMDB reports EIO if the system cuts a write short
        for a full disk, a quota or a limit of the process (`mdb_page_flush`). The system reports
        EIO for a failed flush as well. So this tries to write to the file.
        """
        if isinstance(error, lmdb.MapFullError | lmdb.TxnFullError):
            return True
        try:
            self._env.begin().abort()
        except lmdb.Error:
            return False
        code = getattr(error, "code", None)
        return code in NO_SPACE_CODES or (code == errno.EIO and not self.space.can_grow())


def _keys_between(
    cursor: _Cursor, start: bytes, stop: bytes | None, reverse: bool
) -> Iterable[bytes]:
    """Moves the cursor to each key with start <= key < stop (None: to the end)."""
    if reverse:
        if stop == b"":
            return ()
        is_at_stop = stop is not None and cursor.set_range(stop)
        if not (cursor.prev() if is_at_stop else cursor.last()):
            return ()
        return takewhile(start.__le__, map(bytes, cursor.iterprev(values=False)))
    keys = cursor.iternext(values=False) if cursor.set_range(start) else ()
    return keys if stop is None else takewhile(stop.__gt__, map(bytes, keys))


def _read_error(table: Table, error: lmdb.Error) -> StorageError:
    return StorageError(f"cannot read {table.value}: {error}")

"""The read view of a store: LMDB overlaid with the memtables.

A checkpoint changes only keys that a memtable hides, and that memtable is removed afterwards. A
read takes the memtables first and looks into LMDB then. So it never sees a checkpoint at work.
"""

import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import filterfalse, islice
from typing import Final, TypeVar

from dynamo.errors import StorageError
from dynamo.storage.disk.lmdb_store import LmdbStore
from dynamo.storage.disk.log.memtable import Memtable, Row, merge_rows
from dynamo.storage.engine import Batch
from dynamo.storage.steps import RestartableReadRunner
from dynamo.storage.tables import KeyRange, Table

_T = TypeVar("_T")

_COUNT_KEYS_AT_ONCE: Final = 1024
"""The first count of a table reads the pages of this many logged keys side by side."""


class MemtableOverlay:
    """The reads of an `Engine`. Its methods run on the event loop, and raise StorageError.

    Attributes:
        memtables: two at most, the newest first; none without a log. The writer replaces them.
        steps: set while reads often miss the page cache. Each read then checks its pages first.
    """

    def __init__(self, store: LmdbStore) -> None:
        self.memtables: tuple[Memtable, ...] = ()
        self._visible_memtables: tuple[Memtable, ...] = ()
        self.steps: RestartableReadRunner | None = None
        self._store = store
        # Row counts, kept only for the tables that `count` was asked for, since keeping one up to
        # date costs a read for every write.
        self._counts: dict[Table, int] = {}

    def get(self, table: Table, key: bytes) -> bytes | None:
        """As `Engine.get`."""
        for memtable in self.memtables:
            values = memtable.values[table]
            if key in values:
                return values[key]
        if self.steps:
            self.steps.require_cached(table, (key,))
        return self._store.get(table, key)

    def get_all(self, table: Table, keys: Sequence[bytes]) -> list[bytes | None]:
        """As `Engine.get_all`."""
        if self.steps:
            self.steps.require_cached(table, keys)
        memtables = self.memtables
        if not memtables:
            return self._store.get_all(table, keys, {}, {})
        newer = memtables[0].values[table]
        older = memtables[-1].values[table]
        return self._store.get_all(table, keys, newer, older)

    def keys_not_in_memtables(self, table: Table, keys: Sequence[bytes]) -> Sequence[bytes]:
        """The keys that no memtable has, so that a read of them looks into LMDB."""
        for memtable in self.memtables:
            keys = list(filterfalse(memtable.values[table].__contains__, keys))
        return keys

    def lmdb_range_for_scan(self, rows: KeyRange) -> KeyRange:
        """The range that a scan has to read in LMDB.

        Its limit is raised by the number of leading rows that the memtables delete.
        """
        deleted = 0
        for memtable in self.memtables:
            for _, value in memtable.rows_in(rows):
                if value is not None:
                    break
                deleted += 1
        return rows._replace(limit=rows.limit + deleted) if deleted else rows

    def prepare_read(
        self, table: Table, key: bytes, convert: Callable[[bytes | memoryview], _T]
    ) -> Callable[[], _T | None]:
        """Return a function that does the lookup of `Engine.read`. Any thread may call it."""
        for memtable in self.memtables:
            if key in memtable.values[table]:
                value = memtable.values[table][key]
                return (lambda: None) if value is None else partial(convert, memoryview(value))
        return partial(self._store.read, table, key, convert)

    def keys(
        self, table: Table, start: bytes, stop: bytes | None, limit: int, *, reverse: bool = False
    ) -> list[bytes]:
        """As `Engine.keys`."""
        rows = KeyRange(table, start, stop, limit, values=False, reverse=reverse)
        if self.steps or limit <= 0 or self._memtables_with_changes_in(rows):
            return [key for key, _ in self._scan(rows)]
        return self._store.keys(rows)

    def _memtables_with_changes_in(self, rows: KeyRange) -> list[Memtable]:
        return [
            memtable
            for memtable in self.memtables
            if memtable.values[rows.table]
            and memtable.has_changes_in(rows.table, rows.start, rows.stop)
        ]

    def first_keys(
        self, table: Table, ranges: Sequence[tuple[bytes, bytes]], *, reverse: bool = False
    ) -> list[bytes]:
        """As `Engine.first_keys`."""
        memtables = self.memtables
        found = self._first_keys_even_if_deleted(table, ranges, reverse)
        for memtable in memtables:
            if values := memtable.values[table]:
                for at in [at for at, key in enumerate(found) if values.get(key, b"") is None]:
                    found[at] = b"".join(self.keys(table, *ranges[at], 1, reverse=reverse))
        return found

    def may_hold(self, table: Table, ranges: Sequence[tuple[bytes, bytes]]) -> list[bool]:
        """As `Engine.may_hold`. A key that a memtable deletes counts too."""
        return list(map(bool, self._first_keys_even_if_deleted(table, ranges, reverse=False)))

    def _first_keys_even_if_deleted(
        self, table: Table, ranges: Sequence[tuple[bytes, bytes]], reverse: bool
    ) -> list[bytes]:
        if self.steps:
            self.steps.require_ranges_cached(
                *[KeyRange(table, *between, 1, values=False, reverse=reverse) for between in ranges]
            )
        memtables = self.memtables
        found = self._store.first_keys(table, ranges, reverse)
        for memtable in memtables:
            if memtable.values[table]:
                changed = memtable.first_changed_keys(table, ranges, reverse)
                found = [
                    new if new and (not old or (new > old) == reverse) else old
                    for old, new in zip(found, changed, strict=True)
                ]
        return found

    def scan(
        self,
        table: Table,
        start: bytes,
        stop: bytes | None,
        limit: int,
        bytes_max: int | None = None,
    ) -> list[tuple[bytes, bytes]]:
        """As `Engine.scan`."""
        return self._scan(KeyRange(table, start, stop, limit, bytes_max))

    def _scan(self, scanned: KeyRange) -> list[tuple[bytes, bytes]]:
        table, start, stop, limit, bytes_max, values, reverse = scanned
        found: list[tuple[bytes, bytes]] = []
        left_bytes = sys.maxsize if bytes_max is None else bytes_max
        if limit <= 0:
            return found
        if self.steps:
            self.steps.require_ranges_cached(scanned)
        memtables = self._memtables_with_changes_in(scanned)
        with self._store.rows(table, start, stop, values=values, reverse=reverse) as stored:
            if not memtables and bytes_max is None:
                return list(islice(stored, limit))
            rows: Iterable[Row] = stored
            for memtable in reversed(memtables):
                rows = merge_rows(memtable.rows_in(scanned), rows, reverse=reverse)
            for key, value in rows:
                if value is not None:
                    found.append((key, value))
                    left_bytes -= len(value)
                    if len(found) == limit or left_bytes < 0:
                        break
        return found

    def count(self, table: Table) -> int:
        """As `Engine.count`. The first call for a table looks up its keys in the memtables."""
        if table not in self._counts:
            changes: dict[bytes, bytes | None] = {}
            memtables = self.memtables
            for memtable in reversed(memtables):
                changes |= memtable.values[table]
            keys = sorted(changes)
            for at in range(0, len(keys), _COUNT_KEYS_AT_ONCE):
                self._store.pages.load_keys({table: keys[at : at + _COUNT_KEYS_AT_ONCE]}, 0)
            self._counts[table] = self._store.count_after_changes(table, changes)
        return self._counts[table]

    def load_pages_for_counts(self, batches: Sequence[Batch]) -> None:
        """Load the pages that `make_visible` will read to update the row counts.

        This blocks, so it is called on the writer's thread.
        """
        keys = {
            table: [
                operation.key
                for batch in batches
                for operation in batch
                if operation.table is table
            ]
            for table in list(self._counts)
        }
        self._store.pages.load_keys(
            {table: self.keys_not_in_memtables(table, keys[table]) for table in keys}, 0
        )

    def make_visible(self, batches: Sequence[Batch]) -> None:
        """Let reads see batches that have become durable. Never raises."""
        if not self.memtables:  # they were written to LMDB
            self._counts.clear()
            return
        if self._counts:
            try:
                self._count(batches)
            except StorageError:  # the next call of `count` reports it
                self._counts.clear()
        self.memtables[0].apply(batches)

    def take_removed_memtables(self) -> list[Memtable]:
        """The memtables that were removed since the last call."""
        if self._visible_memtables is self.memtables:
            return []
        before = self._visible_memtables
        self._visible_memtables = self.memtables
        return [memtable for memtable in before if memtable not in self._visible_memtables]

    def _count(self, batches: Sequence[Batch]) -> None:
        exists: dict[Table, dict[bytes, bool]] = {}
        for batch in batches:
            for row in batch:
                if row.table in self._counts:
                    exists.setdefault(row.table, {})[row.key] = row.value is not None
        for table, keys in exists.items():
            self._counts[table] += sum(keys.values()) - self._count_held(table, set(keys))

    def _count_held(self, table: Table, keys: set[bytes]) -> int:
        held = 0
        for memtable in self.memtables:
            values = memtable.values[table]
            changed = list(filter(values.__contains__, keys))
            held += sum(values[key] is not None for key in changed)
            keys.difference_update(changed)
        return held + (self._store.count_existing(table, keys) if keys else 0)

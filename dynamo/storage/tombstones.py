"""Lists a node's deleted and expiring objects, so that they can be collected.

There are two lists, each in a table of its own: tombstones, and states whose values all expire. An
entry has the storage key of its object, so that those of a partition are found without reading its
objects. It is stored and removed in the batch that changes the object. A table ordered by time
would cost a further removal for each write.

    tombstone    since when (8 bytes) | encoded key
    expiry       time of expiry (8 bytes) | size of the state (4 bytes) | encoded key

The key is there only if the storage key does not hold all of it.

Every such object has an entry. There may be entries without an object, because a batch is made for
the state before it, whose commit may fail, and because a record may become unreadable. Whoever
reads an entry compares it with the object, and removes it if the object belongs elsewhere
(`remove_wrong_entry`).
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import compress, starmap
from operator import itemgetter
from typing import NamedTuple

from dynamo.core.chunks.heads import bytes_with_chunks
from dynamo.core.objects.dead_keys import death_ms
from dynamo.storage.derived_tables import UNREAD, DerivedTable, ObjectChange, OnQueued
from dynamo.storage.engine import KEY_BYTES_MAX, DeleteRow, Engine, OnCommit, Operation, PutRow
from dynamo.storage.records import (
    PARTITION_BYTES,
    partition_prefix,
    prefix_range_end,
    storage_key_of,
)
from dynamo.storage.tables import KeyRange, Table

_TIME_BYTES = 8
_SIZE_BYTES = 4


class DeadKeyEntry(NamedTuple):
    """A key that is deleted or expires.

    Attributes:
        key: the encoded key.
        since_ms: the wall-clock time at which the tombstone was stored here, or the key expires.
        size_bytes: the size of an expiring state; 0 for tombstones.
    """

    key: bytes
    since_ms: int
    size_bytes: int = 0


_Row = tuple[bytes, bytes]


class DueEntriesPage(NamedTuple):
    """One page of the keys whose deletion or expiry time has passed.

    Attributes:
        rows: their undecoded entries, as (storage key, entry).
        read: how many entries were scanned, due or not.
        end: where the next page begins; b"" if this is the last.
        state_bytes: the total size of their expiring states, if the page was limited by that.
    """

    rows: list[_Row]
    read: int
    end: bytes
    state_bytes: int = 0

    @property
    def oldest_ms(self) -> int:
        """The earliest deletion or expiry time of the entries. The page must not be empty."""
        return _earliest_ms(self.rows)

    @property
    def size_bytes(self) -> int:
        """The total size of the page's expiring keys and their states.

        A long key counts only with the part that fits into its storage key.
        """
        sizes = slice(_TIME_BYTES, _TIME_BYTES + _SIZE_BYTES)
        in_all = sum(
            [len(storage_key) + int.from_bytes(entry[sizes]) for storage_key, entry in self.rows]
        )
        return in_all - PARTITION_BYTES * len(self.rows)


class DeadKeyList:
    """The list of tombstones, or the list of expiring states. Keys are encoded.

    Attributes:
        stored: how many entries were added since this list was opened.
        earliest_ms: the earliest expiry time seen in the list. Writes and `page_of_due_entries`
            only lower it. The task that looks for expired keys resets it before each scan.
    """

    def __init__(self, engine: Engine, table: Table, storage_key: Callable[[bytes], bytes]) -> None:
        self.stored = 0
        self.earliest_ms = 0
        self._engine = engine
        self._table = table
        self._storage_key = storage_key
        self._key_at = _TIME_BYTES + (_SIZE_BYTES if table is Table.EXPIRIES else 0)

    @property
    def entry_count(self) -> int:
        """How many entries there are.

        Raises:
            StorageError: the disk cannot be read.
        """
        return self._engine.count(self._table)

    def has(self, storage_key: bytes) -> bool:
        """Whether the object at a storage key has a durable entry.

        Raises:
            StorageError: the disk cannot be read.
        """
        return self.entry_count > 0 and self._engine.get(self._table, storage_key) is not None

    def entry_at(self, storage_key: bytes) -> DeadKeyEntry | None:
        """The durable entry at a storage key; None if it is missing or damaged.

        Raises:
            StorageError: the disk cannot be read.
        """
        entry = self._engine.get(self._table, storage_key)
        return None if entry is None else self._decoded(storage_key, entry)

    def partitions_with_entries(self) -> Iterator[int]:
        """The partitions that have entries, in order.

        They are read lazily, by an iterator that `RestartableReadRunner.read_items` can use.

        Raises:
            StorageError: the disk cannot be read.
        """
        start: bytes | None = b""

        def next_partition() -> int | None:
            nonlocal start
            if start is None or not (rows := self._engine.scan(self._table, start, None, 1)):
                return None
            start = prefix_range_end(prefix := rows[0][0][:PARTITION_BYTES])
            return int.from_bytes(prefix, "big")

        return iter(next_partition, None)

    def require_all_cached(self) -> None:
        """In a restartable read, raise `PageMiss` unless the whole list is in the page cache."""
        self._engine.steps.require_ranges_cached(
            KeyRange(self._table, b"", None, self.entry_count + 1)
        )

    def page(self, partition: int, after: bytes, limit: int) -> tuple[list[DeadKeyEntry], bytes]:
        """Entries of a partition, in the order of their storage keys.

        Args:
            partition: the partition to list.
            after: the end of the page before; b"" for the first page.
            limit: the most entries to read; damaged ones are left out.

        Returns:
            The entries, and the end of the page; b"" if it is the last.

        Raises:
            StorageError: the disk cannot be read.
        """
        rows, end = self._rows(partition, after, limit)
        return list(filter(None, starmap(self._decoded, rows))), end

    def page_of_due_entries(
        self, partition: int, after: bytes, limit: int, now_ms: int, bytes_max: int | None = None
    ) -> DueEntriesPage:
        """Like `page`, but returns only the entries whose deletion or expiry is not after `now_ms`.

        It also lowers `earliest_ms` to the earliest time of all the entries that it has read.
        The page ends with the entry that brings the size of the expired states to `bytes_max`.
        """
        rows, end = self._rows(partition, after, limit)
        later = _time(max(now_ms, 0) + 1)
        if rows:
            self.earliest_ms = min(self.earliest_ms, _earliest_ms(rows))
        due = [row for row in rows if row[1] < later]
        state_bytes = 0
        if bytes_max is not None and self._table is Table.EXPIRIES:
            for count, (storage_key, entry) in enumerate(due, 1):
                state_bytes += int.from_bytes(entry[_TIME_BYTES : self._key_at])
                if state_bytes >= bytes_max:
                    return DueEntriesPage(due[:count], len(rows), storage_key, state_bytes)
        return DueEntriesPage(due, len(rows), end, state_bytes)

    def keys_in(self, page: DueEntriesPage) -> dict[bytes, bytes]:
        """The keys of a page by their storage keys, without those of damaged entries."""
        keys = {storage_key: storage_key[PARTITION_BYTES:] for storage_key, _ in page.rows}
        if KEY_BYTES_MAX in map(len, keys):
            return {
                row[0]: tombstone.key for row in page.rows if (tombstone := self._decoded(*row))
            }
        return keys

    def _rows(self, partition: int, after: bytes, limit: int) -> tuple[list[_Row], bytes]:
        prefix = partition_prefix(partition)
        stop = prefix_range_end(prefix)
        rows = self._engine.scan(self._table, after or prefix, stop, limit + 2)
        if rows and rows[0][0] == after:
            del rows[0]
        return rows[:limit], rows[limit - 1][0] if len(rows) > limit else b""

    def remove_wrong_entry(self, key: bytes, on_done: OnCommit) -> None:
        """Remove a key's entry, because it does not match the key's object.

        The caller must make sure that no change of the object waits for the disk.

        Raises:
            Overloaded: the disk write queue is full; nothing was removed.
        """
        self._engine.commit([self.delete_operation(key)], on_done)

    def is_list_for_expiry_time(self, at_ms: int) -> bool:
        """Whether a state that expires at this time (0: a tombstone) belongs in this list."""
        return (at_ms > 0) is (self._table is Table.EXPIRIES)

    def put_operation(self, storage_key: bytes, key: bytes, facts: bytes) -> PutRow:
        """The operation that stores a key's entry. `facts` is its encoded time, and size if any."""
        return PutRow(
            self._table, storage_key, facts + key if len(storage_key) == KEY_BYTES_MAX else facts
        )

    def delete_operation(self, key: bytes) -> DeleteRow:
        """The operation that removes an entry."""
        return DeleteRow(self._table, self._storage_key(key))

    def delete_operations_at(self, storage_keys: Sequence[bytes]) -> list[DeleteRow]:
        """The operations that remove the durable entries of the objects at some storage keys."""
        entries = self._engine.get_all(self._table, storage_keys) if self.entry_count else ()
        return [
            DeleteRow(self._table, storage_key) for storage_key in compress(storage_keys, entries)
        ]

    def _decoded(self, storage_key: bytes, entry: bytes) -> DeadKeyEntry | None:
        """Decode an entry of the list; None if it is damaged."""
        is_cut = len(storage_key) == KEY_BYTES_MAX
        key = entry[self._key_at :] if is_cut else storage_key[PARTITION_BYTES:]
        if is_cut and storage_key_of(storage_key[:PARTITION_BYTES], key) != storage_key:
            return None
        size_bytes = int.from_bytes(entry[_TIME_BYTES : self._key_at])
        return DeadKeyEntry(key, int.from_bytes(entry[:_TIME_BYTES]), size_bytes)


class TombstoneStore(DeadKeyList, DerivedTable):
    """The list of tombstones. As a `DerivedTable`, it updates this list and the expiry list.

    Attributes:
        expiring: the list of states that expire.
    """

    def __init__(
        self,
        engine: Engine,
        partition_of: Callable[[bytes], int],
        wall_ms: Callable[[], int],
        on_gone: Callable[[bytes], None],
    ) -> None:
        """Serve the lists that an engine holds.

        Args:
            engine: the storage engine.
            partition_of: the partition of an encoded key.
            wall_ms: the time of day.
            on_gone: called with an object's storage key when a value of it may have disappeared: it
                became a tombstone or an expiring state, was dropped after a move, or was lost. It
                may be called more than once for the same change.
        """

        def storage_key(key: bytes) -> bytes:
            return storage_key_of(partition_prefix(partition_of(key)), key)

        super().__init__(engine, Table.TOMBSTONES, storage_key)
        self.expiring = DeadKeyList(engine, Table.EXPIRIES, storage_key)
        self._wall_ms = wall_ms
        self._on_gone = on_gone

    def add_derived_operations(
        self, changes: Sequence[ObjectChange], batch: list[Operation]
    ) -> OnQueued:
        """Append the updates of the tombstone and expiry lists to the objects' batch."""
        # The storage keys to report to `on_gone`, each with the list that it is added to, if any.
        gone: list[tuple[bytes, DeadKeyList | None]] = []
        removed: list[bytes] = []
        for change in changes:
            if change.is_plain:
                continue
            storage_key = change.storage_key
            after = change.after
            if change.is_collected or change.before is UNREAD:
                removed.append(storage_key)
                if not change.is_collected:
                    gone.append((storage_key, None))
                continue
            at_ms = death_ms(after) if after else None
            was_ms = death_ms(change.before) if change.before else None
            if after and at_ms is None and was_ms is None:
                continue
            left = None if was_ms is None else self.expiring if was_ms else self
            entered: DeadKeyList | None = None
            if at_ms is not None:
                if at_ms:
                    self.expiring.earliest_ms = min(at_ms, self.expiring.earliest_ms)
                    size_bytes = min(bytes_with_chunks(after), 256**_SIZE_BYTES - 1)
                    entered = self.expiring
                    facts = _time(at_ms) + size_bytes.to_bytes(_SIZE_BYTES)
                else:
                    entered = self
                    facts = _time(self._wall_ms())
                # Store the entry even if the old state needed one too: that commit may have failed.
                batch.append(entered.put_operation(storage_key, change.key, facts))
            if left is not None and left is not entered:
                batch.append(left.delete_operation(change.key))
            if entered is not None or not (after or left is self):
                gone.append((storage_key, entered))
        if removed:
            batch += self.delete_operations_at(removed) + self.expiring.delete_operations_at(
                removed
            )
        return partial(self._queued, gone) if gone else None

    def _queued(self, gone: list[tuple[bytes, DeadKeyList | None]]) -> None:
        for storage_key, entered in gone:
            self._on_gone(storage_key)
            if entered is not None:
                entered.stored += 1

    def mark_suspect(self, storage_key: bytes) -> None:
        """Report a possibly lost value to `on_gone`. A stale entry is removed when it is read."""
        self._on_gone(storage_key)


def _earliest_ms(rows: list[_Row]) -> int:
    # An entry begins with its big-endian time, so only the smallest needs to be decoded.
    return int.from_bytes(min(map(itemgetter(1), rows))[:_TIME_BYTES])


def _time(at_ms: int) -> bytes:
    return at_ms.to_bytes(_TIME_BYTES)

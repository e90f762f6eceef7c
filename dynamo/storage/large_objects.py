"""Tracks large objects and their clocks, so that the objects need not be read.

    storage key  "large:" | encoded key        in the table `META`
    record       checksum | size of the state (8 bytes) | encoded clock

Such a summary record, a *head*, is stored in the batch of its object. It is only advisory, because
a failed commit or an older release may have left a wrong one, or none. So a clock is trusted only
if the index of the hash trees has its digest. Scrubbing corrects the heads.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from dynamo.core.encoding.codec import clock_of
from dynamo.core.merkle import digest_of
from dynamo.errors import Corrupted, Overloaded, StorageError
from dynamo.storage.derived_tables import ObjectChange, OnQueued
from dynamo.storage.engine import DeleteRow, Engine, Operation, PutRow
from dynamo.storage.records import next_storage_key, prefix_range_end, seal, storage_key_of, unseal
from dynamo.storage.tables import Table
from dynamo.storage.tree_index import TreeIndex

LARGE_BYTES_MIN: Final = 2**18
"""States of this size or more are read in a thread. Smaller ones cost less on the event loop."""

KEYS_MAX: Final = 100_000
"""The most keys of large objects kept in memory. With more, other keys are looked up on disk."""

_TABLE: Final = Table.META
_PREFIX: Final = b"large:"
_SIZE_BYTES: Final = 8


class LargeObjectSummaries:
    """The size and clock (*head*) of each large object, as a `DerivedTable`. Keys are encoded.

    Attributes:
        exist: false until the first large object, so that all further checks can be skipped.
    """

    def __init__(self, engine: Engine, index: TreeIndex) -> None:
        """Load the keys.

        Raises:
            StorageError: the disk cannot be read.
        """
        self._engine = engine
        self._index = index
        rows = engine.scan(_TABLE, _PREFIX, prefix_range_end(_PREFIX), KEYS_MAX)
        self._keys = {head[0] for row in rows if (head := _unsealed(*row))}
        self._has_all = len(rows) < KEYS_MAX
        self.exist = bool(rows)

    def __contains__(self, key: bytes) -> bool:
        return key in self._keys or (not self._has_all and self._head(key) is not None)

    def clock(self, key: bytes) -> bytes | None:
        """The encoded clock of a durable large object; None if the object must be read for it."""
        with suppress(StorageError):
            clock = (self._head(key) or b"")[_SIZE_BYTES:] if key in self else None
            if clock and digest_of(key, clock) == self._index.digest(key):
                return clock
        return None

    def size_bytes(self, key: bytes) -> int:
        """The probable size of a large object; 0 for others."""
        return int.from_bytes((self._head(key) or b"")[:_SIZE_BYTES]) if key in self else 0

    def list_sizes(self, start: bytes, limit: int) -> tuple[list[tuple[bytes, int]], bytes | None]:
        """A page of large objects' keys and probable sizes, and the `start` of the next, if any.

        `start` is b"" for the first page.

        Raises:
            StorageError: the disk cannot be read.
        """
        rows = self._engine.scan(_TABLE, start or _PREFIX, prefix_range_end(_PREFIX), limit)
        heads = filter(None, (_unsealed(*row) for row in rows))
        sizes = [(key, int.from_bytes(head[:_SIZE_BYTES])) for key, head in heads]
        return sizes, next_storage_key(rows[-1][0]) if len(rows) == limit else None

    def _head(self, key: bytes) -> bytes | None:
        storage_key = size_and_clock_row_key(key)
        with suppress(StorageError):
            head = _unsealed(storage_key, self._engine.get(_TABLE, storage_key) or b"")
            return head and head[1]
        return None

    def repair_size_and_clock(self, key: bytes, state: bytes) -> None:
        """Rewrite a key's stored size and clock if they differ from `state` (b"": no object)."""
        is_large = len(state) >= LARGE_BYTES_MIN
        if self._head(key) != _head_of(state) if is_large else key in self:
            with suppress(Overloaded):
                self._engine.commit([_head_for(key, state)], lambda _error: None)
                self._note(key, state)

    def add_derived_operations(
        self, changes: Sequence[ObjectChange], batch: list[Operation]
    ) -> OnQueued:
        """Add to the batch the size and clock rows of the objects that are or were large."""
        large = [
            change
            for change in changes
            if len(change.after) >= LARGE_BYTES_MIN or (self.exist and change.key in self)
        ]
        if not large:
            return None
        batch += [_head_for(change.key, change.after) for change in large]
        return partial(self._queued, large)

    def _queued(self, changes: list[ObjectChange]) -> None:
        for change in changes:
            self._note(change.key, change.after)

    def _note(self, key: bytes, state: bytes) -> None:
        if len(state) < LARGE_BYTES_MIN:
            self._keys.discard(key)
        elif len(self._keys) < KEYS_MAX:
            self._keys.add(key)
            self.exist = True
        else:
            self._has_all = False

    def proves_object_exists(self, key: bytes) -> bool:
        """Always false: this table's rows may be stale, so none proves that an object exists."""
        return False

    def mark_suspect(self, storage_key: bytes) -> None:
        """Do nothing: the stored clock of a damaged record can stay, since each use verifies it."""


def size_and_clock_row_key(key: bytes) -> bytes:
    """The key of the `META` row that holds a large object's size and clock."""
    return storage_key_of(_PREFIX, key)


def _head_for(key: bytes, state: bytes) -> Operation:
    storage_key = size_and_clock_row_key(key)
    if len(state) < LARGE_BYTES_MIN:
        return DeleteRow(_TABLE, storage_key)
    return PutRow(_TABLE, storage_key, seal(storage_key, key, _head_of(state)))


def _head_of(state: bytes) -> bytes:
    return len(state).to_bytes(_SIZE_BYTES) + clock_of(state)


def _unsealed(storage_key: bytes, record: bytes) -> tuple[bytes, bytes] | None:
    try:
        return unseal(storage_key, len(_PREFIX), record)
    except Corrupted:
        return None

"""Tracks large objects and their summaries, so that the objects need not be read.

    storage key  "large:" | encoded key        in the table `META`
    record       checksum | size of the state (8 bytes) | 20 zero bytes | summary
                 checksum | size of the state (8 bytes) | encoded clock      old format

A summary is the state without its bodies (`core/objects/summaries.py`). For a state that has no
summary, the record ends after the state's clock.

The record is stored in the batch of its object. It is only advisory, because it may be missing,
damaged or outdated. So it is trusted only if the index of the hash trees has the digest of its
clock. `node/repair/summary_builder.py` and the scrubber correct the records, and replace
those in the old format.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from dynamo.core.encoding.codec import clock_of
from dynamo.core.encoding.codec.lengths import U32_BYTES
from dynamo.core.merkle import digest_of
from dynamo.core.objects.summaries import summarize
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.errors import CodecError, Corrupted, Overloaded, StorageError
from dynamo.storage.derived_tables import DerivedTable, ObjectChange, OnQueued
from dynamo.storage.engine import KEY_BYTES_MAX, DeleteRow, Engine, OnCommit, Operation, PutRow
from dynamo.storage.records import (
    PARTITION_BYTES,
    next_storage_key,
    partition_prefix,
    prefix_range_end,
    seal,
    storage_key_of,
    unseal,
)
from dynamo.storage.tables import Table
from dynamo.storage.tree_index import TreeIndex

KEYS_MAX: Final = 100_000
"""The most keys of large objects kept in memory. With more, other keys are looked up on disk."""

_TABLE: Final = Table.META
_PREFIX: Final = b"large:"
_SIZE_BYTES: Final = 8
_SUMMARY_MARK: Final = bytes(20)  # no clock begins like this, because counters are positive
_LOADED_ROWS_AT_ONCE: Final = 500


class _Record(NamedTuple):
    key: bytes
    size_bytes: int
    clock: bytes
    summary: bytes | None
    has_old_format: bool


class LargeObjectSummaries(DerivedTable):
    """The size, clock and summary of each large object. Keys are encoded.

    Attributes:
        exist: whether there is any large object. If not, all further checks can be skipped.
        keys_to_rebuild: keys whose records were found missing or outdated, as an ordered set.
        on_rebuild_needed: called when a key is added to `keys_to_rebuild`.
        on_exist_changed: called when `exist` may have changed.
    """

    def __init__(self, engine: Engine, index: TreeIndex) -> None:
        """Load the keys.

        Raises:
            StorageError: the disk cannot be read.
        """
        self.exist = False
        self.keys_to_rebuild: dict[bytes, None] = {}
        self.on_rebuild_needed: Callable[[], None] = lambda: None
        self.on_exist_changed: Callable[[], None] = lambda: None
        self._engine = engine
        self._index = index
        self._keys: set[bytes] = set()
        self._durable_sizes: dict[bytes, int] = {}  # of `_keys`; admission cannot wait for a disk
        self._long_keys: dict[bytes, bytes] = {}  # by `_truncated` key
        self._has_all = True
        # A key counts as large until the commit that shrinks or removes its object is durable.
        self._shrinking: dict[bytes, Operation] = {}
        start: bytes | None = b""
        while start is not None and self._has_all:
            records, start = self._read_page(start, _LOADED_ROWS_AT_ONCE)
            for record in records:
                self._add(record.key)
                self._remember_size(record.key, record.size_bytes)
                if record.has_old_format:
                    self.keys_to_rebuild[record.key] = None

    def __contains__(self, key: bytes) -> bool:
        return key in self._keys or (not self._has_all and self._read(key) is not None)

    def among(self, keys: Iterable[bytes]) -> Collection[bytes]:
        """Those of `keys` whose objects are large, in any order."""
        if self._has_all:
            return self._keys.intersection(keys)
        return set(filter(self.__contains__, keys))

    def keys_at(self, storage_keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """The keys of the large objects that have these storage keys, by storage key."""
        keys = {storage_key: storage_key[PARTITION_BYTES:] for storage_key in storage_keys}
        if self._long_keys:
            keys = {storage_key: self._long_keys.get(key, key) for storage_key, key in keys.items()}
        large = self.among(keys.values())
        return {storage_key: key for storage_key, key in keys.items() if key in large}

    def clock(self, key: bytes) -> bytes | None:
        """The encoded clock of a durable large object; None if the object must be read for it."""
        record = self._read_verified(key)
        return None if record is None else record.clock

    def summary(self, key: bytes) -> bytes | None:
        """The summary of a durable large object; None if the object must be read instead."""
        record = self._read_verified(key)
        return None if record is None else record.summary

    def size_bytes(self, key: bytes) -> int:
        """The probable size of a large object; 0 for others."""
        if self._has_all or key in self._durable_sizes:
            return self._durable_sizes.get(key, 0)
        record = self._read(key)
        return 0 if record is None else record.size_bytes

    def list_sizes(self, start: bytes, limit: int) -> tuple[list[tuple[bytes, int]], bytes | None]:
        """A page of large objects' keys and probable sizes, and the `start` of the next, if any.

        `start` is b"" for the first page.

        Raises:
            StorageError: the disk cannot be read.
        """
        records, next_start = self._read_page(start, limit)
        return [(record.key, record.size_bytes) for record in records], next_start

    def _read_page(self, start: bytes, limit: int) -> tuple[list[_Record], bytes | None]:
        start = start or _PREFIX
        rows = self._engine.scan(_TABLE, start, prefix_range_end(_PREFIX), limit)
        records = [record for row in rows if (record := _decode(*row))]
        if len(rows) < limit or rows[-1][0] < start:  # a damaged key may be out of order
            return records, None
        return records, next_storage_key(rows[-1][0])

    def _read(self, key: bytes) -> _Record | None:
        storage_key = summary_row_key(key)
        with suppress(StorageError):
            return _decode(storage_key, self._engine.get(_TABLE, storage_key) or b"")
        return None

    def _read_verified(self, key: bytes) -> _Record | None:
        record = self._read(key) if key in self else None
        with suppress(StorageError):
            if record is not None and digest_of(key, record.clock) == self._index.digest(key):
                return record
        return None

    def is_up_to_date(self, key: bytes) -> bool:
        """Whether a large object has a valid record in the current format."""
        record = self._read_verified(key)
        return record is not None and not record.has_old_format

    def rebuild_later(self, key: bytes) -> None:
        """Note that a large object had to be read in place of its summary."""
        self._add(key)
        if len(self.keys_to_rebuild) < KEYS_MAX:
            self.keys_to_rebuild[key] = None
            self.on_rebuild_needed()

    def repair(self, key: bytes, state: bytes) -> None:
        """Rewrite a key's record if it differs from the durable `state` (b"": no object).

        No change of the object may be waiting for the disk.
        """
        if len(state) < LARGE_STATE_BYTES_MIN and key not in self:
            return
        operation = _operation_for(key, state)
        with suppress(Overloaded, StorageError):
            if (
                operation.value is None
                or self._engine.get(_TABLE, operation.key) != operation.value
            ):
                self._engine.commit([operation], self._queued({key: operation}, {key: len(state)}))

    def add_derived_operations(
        self, changes: Sequence[ObjectChange], batch: list[Operation]
    ) -> OnQueued:
        """Add to the batch the records of the objects that are or were large."""
        known = self._keys if self._has_all else self
        operations = {
            change.key: _operation_for(change.key, change.after)
            for change in changes
            if len(change.after) >= LARGE_STATE_BYTES_MIN or change.key in known
        }
        if not operations:
            return None
        batch += operations.values()
        sizes = {change.key: len(change.after) for change in changes if change.key in operations}
        return partial(self._queued, operations, sizes)

    def _queued(self, operations: dict[bytes, Operation], sizes: dict[bytes, int]) -> OnCommit:
        for key, operation in operations.items():
            if operation.value is None:
                self._shrinking[key] = operation
            else:
                self._shrinking.pop(key, None)
                self._add(key)
        return partial(self._ended, operations, sizes)

    def _ended(
        self,
        operations: dict[bytes, Operation],
        sizes: dict[bytes, int],
        error: StorageError | None,
    ) -> None:
        for key, operation in operations.items():
            if error is None:
                self._remember_size(key, sizes[key])
            if self._shrinking.get(key) is operation:
                del self._shrinking[key]
                if error is None:
                    self._keys.discard(key)
                    self._long_keys.pop(_truncated(key), None)
        self._set_exist(bool(self._keys) or not self._has_all)

    def _set_exist(self, exist: bool) -> None:
        self.exist = self.follows_plain_changes = exist
        self.on_exist_changed()

    def _remember_size(self, key: bytes, size_bytes: int) -> None:
        if size_bytes >= LARGE_STATE_BYTES_MIN and key in self._keys:
            self._durable_sizes[key] = size_bytes
        else:
            self._durable_sizes.pop(key, None)

    def _add(self, key: bytes) -> None:
        if not self.exist:
            self._set_exist(True)
        if len(self._keys) >= KEYS_MAX:
            self._has_all = False
            return
        self._keys.add(key)
        if PARTITION_BYTES + len(key) >= KEY_BYTES_MAX:
            self._long_keys[_truncated(key)] = key


def summary_row_key(key: bytes) -> bytes:
    """The key of the `META` row that holds a large object's size and summary."""
    return storage_key_of(_PREFIX, key)


def _truncated(key: bytes) -> bytes:
    """The storage key of an object, without its partition."""
    return storage_key_of(partition_prefix(0), key)[PARTITION_BYTES:]


def _operation_for(key: bytes, state: bytes) -> Operation:
    storage_key = summary_row_key(key)
    if len(state) < LARGE_STATE_BYTES_MIN:
        return DeleteRow(_TABLE, storage_key)
    summary = summarize(state) or state[: U32_BYTES + len(clock_of(state))]
    payload = len(state).to_bytes(_SIZE_BYTES) + _SUMMARY_MARK + summary
    return PutRow(_TABLE, storage_key, seal(storage_key, key, payload))


def _decode(storage_key: bytes, sealed: bytes) -> _Record | None:
    try:
        key, payload = unseal(storage_key, len(_PREFIX), sealed)
        size_bytes = int.from_bytes(payload[:_SIZE_BYTES])
        content = payload[_SIZE_BYTES:]
        if not content.startswith(_SUMMARY_MARK):
            return _Record(key, size_bytes, content, None, has_old_format=True)
        summary = content.removeprefix(_SUMMARY_MARK)
        clock = clock_of(summary)
    except (Corrupted, CodecError):
        return None
    has_values = len(summary) > U32_BYTES + len(clock)
    return _Record(key, size_bytes, clock, summary if has_values else None, has_old_format=False)

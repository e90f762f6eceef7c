"""The index of the hash trees on the disk: an entry for each object, in the order of the leaves.

    storage key  partition (2 bytes) | position (4 bytes) | encoded key
    record       checksum | digest (8 bytes)

An entry is stored in the batch of its object (`trees.py`). In a large store it goes to the journal
first (`tree_journal.py`), whose entries override those of the index. Trees without a snapshot are
built from the index, and the keys below a leaf are listed from it.
"""

import struct
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from dynamo.core.merkle import digest_of, key_position_in_tree
from dynamo.errors import Corrupted
from dynamo.storage.engine import KEY_BYTES_MAX, DeleteRow, Engine, Operation, PutRow
from dynamo.storage.records import (
    CUT_BYTES,
    PARTITION_BYTES,
    next_storage_key,
    partition_prefix,
    prefix_range_end,
    seal,
    storage_key_of,
    unseal,
)
from dynamo.storage.tables import Table
from dynamo.storage.tree_journal import TreeJournal

_TABLE = Table.TREES

_POSITION_BYTES = 4
_PREFIX_BYTES = PARTITION_BYTES + _POSITION_BYTES
_DIGEST_BYTES = 8

_prefix = struct.Struct(">HI").pack
_clock_bytes = struct.Struct(">I").unpack_from


class TreeEntry(NamedTuple):
    """One object's entry in the index of the hash trees.

    Attributes:
        storage_key: the storage key of the entry itself.
        key: encoded; None if the record is unreadable and the storage key does not hold all of the
            key.
        digest: None if the record is unreadable.
    """

    storage_key: bytes
    key: bytes | None
    digest: int | None

    @property
    def partition(self) -> int:
        """The partition of its key."""
        return int.from_bytes(self.storage_key[:PARTITION_BYTES], "big")

    @property
    def position(self) -> int:
        """The position of its key in the partition's tree."""
        return int.from_bytes(self.storage_key[PARTITION_BYTES:_PREFIX_BYTES], "big")


class TreeIndex:
    """Reads the durable entries (key and digest) of the hash trees' index. Keys are encoded.

    Attributes:
        journal: holds the newest entries, which the index table on disk may still lack.
    """

    def __init__(self, engine: Engine, partition_of: Callable[[bytes], int]) -> None:
        """Read the index of an engine."""
        self.journal = TreeJournal(engine)
        self._engine = engine
        self._partition_of = partition_of
        self._stored_at = partial(engine.get, _TABLE)

    def storage_key(self, key: bytes) -> bytes:
        """The storage key of a key's entry; listings are in the order of storage keys."""
        return entry_storage_key(self._partition_of(key), key_position_in_tree(key), key)

    def page(
        self, partition: int, after: bytes, limit: int, bytes_max: int = sys.maxsize
    ) -> tuple[list[TreeEntry], bool]:
        """A partition's durable entries after the storage key `after`, and whether more follow.

        Args:
            partition: the partition to list.
            after: a storage key in it; b"" for the first page.
            limit: at most this many.
            bytes_max: the limit on the total size of the keys, not counting the last.

        Raises:
            StorageError: the disk cannot be read.
        """
        prefix = partition_prefix(partition)
        entries, more = self._scan(after or prefix, prefix_range_end(prefix), limit)
        for count, entry in enumerate(entries[:-1] if bytes_max < sys.maxsize else (), 1):
            if (bytes_max := bytes_max - len(entry.key or b"")) < 0:
                return entries[:count], True
        return entries, more

    def entries_between_positions(
        self, partition: int, first: int, last: int, after: bytes, limit: int
    ) -> tuple[list[TreeEntry], bool]:
        """Durable entries at tree positions `first` to `last`, after the storage key `after`.

        Raises:
            StorageError: the disk cannot be read.
        """
        start = max(partition_prefix(partition) + first.to_bytes(_POSITION_BYTES, "big"), after)
        stop = prefix_range_end(partition_prefix(partition) + last.to_bytes(_POSITION_BYTES, "big"))
        if stop is not None and start >= stop:
            return [], False
        return self._scan(start, stop, limit)

    def has_entry(self, key: bytes) -> bool:
        """Whether a key has a durable entry, readable or not.

        Raises:
            StorageError: the disk cannot be read.
        """
        storage_key = self.storage_key(key)
        read = self._record_at if self.journal.is_on else self._stored_at
        return read(storage_key) is not None

    def digest(self, key: bytes) -> int | None:
        """The digest in the durable entry of a key; None if there is no readable one.

        Raises:
            StorageError: the disk cannot be read.
        """
        storage_key = self.storage_key(key)
        record = self._record_at(storage_key)
        return None if record is None else _entry(storage_key, record).digest

    def digests(self, keys: Sequence[bytes]) -> list[int]:
        """The durable digest of each key, with 0 if it has no readable entry.

        Keys that are adjacent in the index are read in one scan.

        Raises:
            StorageError: the disk cannot be read.
        """
        if not keys:
            return []
        stop = prefix_range_end(self.storage_key(keys[-1])[:_PREFIX_BYTES])
        near: dict[bytes, int] = {}
        for storage_key, record in self._rows(self.storage_key(keys[0]), stop, 2 * len(keys)):
            try:
                key, digest = unseal(storage_key, _PREFIX_BYTES, record)
            except Corrupted:
                continue
            near[key] = int.from_bytes(digest)
        if self._engine.steps.may_restart:
            self._engine.steps.require_cached(
                _TABLE, [self.storage_key(key) for key in keys if key not in near]
            )
        return [near.get(key) or self.digest(key) or 0 for key in keys]

    def digests_in_partition(self, partition: int, keys: Sequence[bytes]) -> list[int]:
        """As `digests`, for keys of one partition in any order."""
        storage_keys = [
            entry_storage_key(partition, key_position_in_tree(key), key) for key in keys
        ]
        records = self._engine.get_all(_TABLE, storage_keys)
        if self.journal.is_on:
            both = zip(map(self.journal.record_at, storage_keys), records, strict=True)
            records = [stored if newer == b"" else newer for newer, stored in both]
        return list(map(_digest, storage_keys, records))

    def is_up_to_date(self, key: bytes, state: bytes | None) -> bool:
        """Whether the durable entry of a key matches this state.

        Raises:
            StorageError: the disk cannot be read.
        """
        storage_key = self.storage_key(key)
        record = self._record_at(storage_key)
        if record is None or state is None:
            return record is state
        return _entry(storage_key, record).digest == state_digest(key, state)

    def _record_at(self, storage_key: bytes) -> bytes | None:
        record = self.journal.record_at(storage_key)
        return self._stored_at(storage_key) if record == b"" else record

    def _rows(self, start: bytes, stop: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """Scan the index as `Engine.scan` does, with the journal's newer entries merged in.

        While the journal is on, the scan stops at the end of the partition of `start`.
        """
        if not self.journal.is_on:
            return self._engine.scan(_TABLE, start, stop, limit)
        stop = min(filter(None, (stop, prefix_range_end(start[:PARTITION_BYTES]))), default=None)
        found: list[tuple[bytes, bytes]] = []
        while len(found) < limit:
            stored = dict(self._engine.scan(_TABLE, start, stop, limit))
            # A corrupt storage key may be out of order, and must not move the scan backwards.
            end = next_storage_key(max(start, *stored)) if len(stored) == limit else stop
            rows = sorted((stored | self.journal.records_between(start, end)).items())
            found += [(key, record) for key, record in rows if record is not None]
            if end is None or end == stop:
                break
            start = end
        return found[:limit]

    def _scan(self, start: bytes, stop: bytes | None, limit: int) -> tuple[list[TreeEntry], bool]:
        rows = self._rows(start, stop, limit + 2)
        entries = [
            _entry(storage_key, record) for storage_key, record in rows if storage_key != start
        ]
        return entries[:limit], len(entries) > limit


def entry_storage_key(partition: int, position: int, key: bytes) -> bytes:
    """The storage key of the entry of a key that has this partition and position."""
    prefix = _prefix(partition, position)
    return prefix + key if len(key) < CUT_BYTES else storage_key_of(prefix, key)


def state_digest(key: bytes, state: bytes | None) -> int:
    """The digest of a key and its locally stored, encoded state; 0 if there is no state."""
    if not state:
        return 0
    # As `clock_of`, in half the time, because the state is known to be well-formed.
    return digest_of(key, state[4 : 4 + _clock_bytes(state)[0]])


def entry_operation(storage_key: bytes, key: bytes, digest: int) -> Operation:
    """The operation that stores a key's digest in the index, or removes its entry for digest 0."""
    if not digest:
        return DeleteRow(_TABLE, storage_key)
    return PutRow(
        _TABLE, storage_key, seal(storage_key, key, digest.to_bytes(_DIGEST_BYTES, "big"))
    )


def unverified_digest_in(record: bytes | None) -> int:
    """The digest in an index record, without verifying its checksum; 0 for None."""
    return int.from_bytes(record[-_DIGEST_BYTES:]) if record else 0


def tree_position_and_key(storage_key: bytes) -> tuple[int, bytes]:
    """The position in the hash tree and the encoded key, from the storage key of an index entry.

    A long key is returned truncated, but still has its bucket.
    """
    return int.from_bytes(storage_key[PARTITION_BYTES:_PREFIX_BYTES]), storage_key[_PREFIX_BYTES:]


def _digest(storage_key: bytes, record: bytes | None) -> int:
    try:
        return int.from_bytes(unseal(storage_key, _PREFIX_BYTES, record)[1]) if record else 0
    except Corrupted:
        return 0


def _entry(storage_key: bytes, record: bytes) -> TreeEntry:
    try:
        key, digest = unseal(storage_key, _PREFIX_BYTES, record)
    except Corrupted:
        return TreeEntry(
            storage_key,
            storage_key[_PREFIX_BYTES:] if len(storage_key) < KEY_BYTES_MAX else None,
            None,
        )
    return tuple.__new__(
        TreeEntry, (storage_key, key, int.from_bytes(digest))
    )  # twice as fast as `TreeEntry`

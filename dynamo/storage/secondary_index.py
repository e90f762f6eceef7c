"""The table of the secondary indexes, which is updated together with the objects.

    "t" | hash of bucket and field | row     empty; the object's storage key if this is truncated
    "k" | storage key of the object          the storage keys of its terms

Terms have no partition in front, so a query is one seek. A grouped key has each of its terms twice:
once more under a hash that includes its group, so that a query of one group reads no other.

The second kind of entry lets an object be
removed without being read. Entries are not replicated: each node makes them from the states that it
stores, for all siblings. A change stores all of them again, as the commit before it may fail.

An entry only names a candidate, and the object decides (`candidates.py`). So a surplus entry does
no harm, and the query that meets it removes it.
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Final

import msgspec

from dynamo.core.encoding.codec import index_entries
from dynamo.core.ids import generation_prefix, group_separator_in
from dynamo.core.queries.rows import encode_term_prefix
from dynamo.errors import StorageError
from dynamo.storage.dead_spans import DeadSpans
from dynamo.storage.derived_tables import UNREAD, DerivedTable, ObjectChange, OnQueued
from dynamo.storage.engine import KEY_BYTES_MAX, DeleteRow, Engine, OnCommit, Operation, PutRow
from dynamo.storage.records import storage_key_of
from dynamo.storage.tables import Table

_TABLE: Final = Table.TERMS

_COMPLETE_MARK: Final = b"terms"
"""The key of the `META` row which records that all objects have been indexed."""

_LOST_MAX: Final = 10_000
"""The most corrupt objects to track.

The index entries of further ones stay stale until a query or the daily scan finds them.
"""

_encode_storage_keys = msgspec.msgpack.Encoder().encode
_decode_storage_keys = msgspec.msgpack.Decoder(list[bytes]).decode


class SecondaryIndex(DerivedTable):
    """The index entries of one node. Keys and states are encoded.

    Attributes:
        is_complete: whether older objects have their entries too
            (`node/coverage/index_builder.py`).
        dead_spans: the runs of entries of expired objects that queries have found.
    """

    def __init__(self, engine: Engine) -> None:
        """Raises `StorageError` if the disk cannot be read."""
        self._engine = engine
        self.is_complete = engine.get(Table.META, _COMPLETE_MARK) is not None
        self.dead_spans = DeadSpans(engine, _TABLE)
        self._is_used = bool(engine.keys(_TABLE, b"", None, 1))
        self._lost: set[bytes] = set()  # the storage keys of objects that were found corrupt

    def add_derived_operations(
        self, changes: Sequence[ObjectChange], batch: list[Operation]
    ) -> OnQueued:
        """Append the secondary index updates for these object changes to their batch."""
        if self._is_used and self._engine.steps.may_restart:
            self._require_lists(change.storage_key for change in filter(self._is_unread, changes))
        stored: list[bytes] = []
        for change in changes:
            if change.is_plain and change.storage_key not in self._lost:
                continue
            after = index_entries(change.after)
            if after or self._is_used:
                stored += self._follow(change, after, batch)
        if not stored:
            return None
        return lambda: lambda _error: self._exclude_from_spans(stored)

    def _exclude_from_spans(self, storage_keys: Iterable[bytes]) -> None:
        if self.dead_spans.edges:
            for storage_key in storage_keys:
                self.dead_spans.exclude(storage_key)

    def _is_unread(self, change: ObjectChange) -> bool:
        """Whether the old state is unknown, so that its index entries must be looked up on disk."""
        return change.before is UNREAD or (not change.before and change.storage_key in self._lost)

    def _follow(
        self, change: ObjectChange, after: Sequence[tuple[bytes, bytes]], batch: list[Operation]
    ) -> list[bytes]:
        """Append the updates for one change, and return the storage keys of the new entries."""
        former: Sequence[bytes] = ()
        if self._is_unread(change):
            # A write leaves surplus entries rather than block the event loop. A dropped object must
            # not, since no query may ever come for its entries.
            list_keys = [_list_storage_key(change.storage_key)]
            if change.before is UNREAD or not self._engine.uncached_keys(_TABLE, list_keys):
                former = self._listed(change.storage_key)
        elif (before := index_entries(change.before)) and before != after:
            former = _storage_keys(change.key, before)
        if not (after or former):
            return []
        storage_keys = _storage_keys(change.key, after)
        self._replace(change.storage_key, former, storage_keys, batch)
        return storage_keys

    def _replace(
        self,
        object_storage_key: bytes,
        former: Sequence[bytes],
        storage_keys: list[bytes],
        batch: list[Operation],
    ) -> None:
        if former:
            kept = set(storage_keys)
            batch += [
                DeleteRow(_TABLE, storage_key) for storage_key in former if storage_key not in kept
            ]
        if not storage_keys:
            batch.append(DeleteRow(_TABLE, _list_storage_key(object_storage_key)))
            return
        self._is_used = True
        batch += [
            PutRow(_TABLE, storage_key, _value(storage_key, object_storage_key))
            for storage_key in storage_keys
        ]
        batch.append(
            PutRow(
                _TABLE, _list_storage_key(object_storage_key), _encode_storage_keys(storage_keys)
            )
        )

    def _require_lists(self, object_storage_keys: Iterable[bytes]) -> None:
        self._engine.steps.require_cached(_TABLE, list(map(_list_storage_key, object_storage_keys)))

    def _listed(self, object_storage_key: bytes) -> list[bytes]:
        """The storage keys of an object's durable entries; none if their list is damaged."""
        listed = self._engine.get(_TABLE, _list_storage_key(object_storage_key))
        try:
            storage_keys = _decode_storage_keys(listed) if listed else []
        except msgspec.DecodeError:
            return []
        return [
            storage_key for storage_key in storage_keys if 0 < len(storage_key) <= KEY_BYTES_MAX
        ]

    def mark_suspect(self, storage_key: bytes) -> None:
        """Note that an object may be corrupt, so that its next change looks up its old entries.

        Until then the entries stay, so that queries still ask for the object.
        """
        if self._is_used and len(self._lost) < _LOST_MAX:
            self._lost.add(storage_key)
            self.follows_plain_changes = True

    def is_up_to_date(self, object_storage_key: bytes, key: bytes, state: bytes) -> bool:
        """Whether the durable index entries of an object are those that this state should have.

        Raises:
            StorageError: the disk cannot be read.
        """
        storage_keys = _storage_keys(key, index_entries(state))
        if not (storage_keys or self._is_used):
            return True
        self._engine.steps.require_cached(
            _TABLE, [_list_storage_key(object_storage_key), *storage_keys]
        )
        return self._listed(object_storage_key) == storage_keys and all(
            self._engine.get(_TABLE, storage_key) == _value(storage_key, object_storage_key)
            for storage_key in storage_keys
        )

    def repair(self, objects: Sequence[tuple[bytes, bytes, bytes]], on_done: OnCommit) -> None:
        """Rewrite the index entries of objects, each given as (storage key, key, newest state).

        Raises:
            Overloaded: the disk write queue is full.
            StorageError: the disk cannot be read.
        """
        self._require_lists(object_storage_key for object_storage_key, _, _ in objects)
        batch: list[Operation] = []
        for object_storage_key, key, state in objects:
            self._replace(
                object_storage_key,
                self._listed(object_storage_key),
                _storage_keys(key, index_entries(state)),
                batch,
            )

        def ended(error: StorageError | None) -> None:
            self._exclude_from_spans(operation.key for operation in batch)
            on_done(error)

        self._engine.commit(batch, ended)

    def remove_stale_entries(self, storage_keys: Iterable[bytes]) -> None:
        """Remove index entries that match no object. Their objects must have no pending change.

        Raises:
            Overloaded: the disk write queue is full.
        """
        self._engine.commit(
            [DeleteRow(_TABLE, storage_key) for storage_key in storage_keys], lambda _error: None
        )

    def mark_complete(self, on_done: OnCommit) -> None:
        """Note on the disk that every object has its secondary index entries.

        Raises:
            Overloaded: the disk write queue is full.
        """
        self._engine.commit([PutRow(Table.META, _COMPLETE_MARK, b"1")], on_done)


@lru_cache(maxsize=256)
def field_prefix(bucket: bytes, field: bytes, group: bytes = b"") -> bytes:
    """The storage key prefix of one secondary index: a hash, so no client can cause a collision.

    With a `group`, which ends with its separator, it is the index of that group's keys.
    """
    salt = len(group).to_bytes(4)
    return b"t" + blake2b(group + bucket + field, digest_size=16, salt=salt).digest()


def _storage_keys(key: bytes, entries: Sequence[tuple[bytes, bytes]]) -> list[bytes]:
    """The storage keys of index entries. Malformed entries, as from an old dump, are skipped."""
    if not entries:
        return []
    bucket = generation_prefix(key)
    name = key[len(bucket) :]
    separator = group_separator_in(key)
    groups = (b"", name.partition(separator)[0] + separator) if separator else (b"",)
    return [
        storage_key_of(field_prefix(bucket, field, group), start + name)
        for field, term in entries
        if (start := encode_term_prefix(field, term))
        for group in groups
    ]


def _value(storage_key: bytes, object_storage_key: bytes) -> bytes:
    return object_storage_key if len(storage_key) == KEY_BYTES_MAX else b""


def _list_storage_key(object_storage_key: bytes) -> bytes:
    return storage_key_of(b"k", object_storage_key)

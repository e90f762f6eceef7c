"""The table of chunks, a `DerivedTable`: no large collection is stored without its chunks."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.errors import ChunksMissing, StorageError
from dynamo.storage.chunks.cache import ChunkCache
from dynamo.storage.chunks.key_chunks import ChunkBatch, ChunkStoreContext, KeyChunks, Roots
from dynamo.storage.chunks.rows import chunk_row_prefix
from dynamo.storage.derived_tables import UNREAD, DerivedTable, ObjectChange, OnQueued
from dynamo.storage.engine import Engine, OnCommit, Operation, RemovalBatch
from dynamo.storage.free_space import FreeSpaceTracker
from dynamo.storage.records import PARTITION_BYTES, prefix_range_end, unseal
from dynamo.storage.tables import KeyRange, Table

SWEEPS_MAX: Final = 10_000
"""The most key ranges that wait for a garbage scan. Further ones are widened to partitions."""

_POLL_S: Final = 0.01

_Planned = list[tuple[KeyChunks, ChunkBatch, bool]]
"""For each changed key: its chunks, its planned batch, and whether its old roots are unknown."""


class ChunkStore(DerivedTable):
    """The chunks of all keys of a node.

    A corrupt record's chunks stay, so that its repair need not resend them.

    Attributes:
        busy: the keys that have a pending commit, pinned chunks or garbage, by storage key.
        with_garbage: the busy keys that have chunks to free.
        sweeps: the prefixes of the rows that wait for a garbage scan (`sweep.py`), in order.
        has_work: set when there are pinned chunks, garbage to free, or rows to scan.
        exist: false until the node has its first chunk, so that most checks can be skipped.
    """

    def __init__(
        self, engine: Engine, storage_key_of: Callable[[bytes], bytes], space: FreeSpaceTracker
    ) -> None:
        """Raises `StorageError` if the disk cannot be read."""
        self.engine = engine
        self.cache = ChunkCache()
        self.busy: dict[bytes, KeyChunks] = {}
        self.with_garbage: dict[bytes, KeyChunks] = {}
        self.sweeps: dict[bytes, None] = {}
        self.has_work = asyncio.Event()
        self.exist = bool(engine.keys(Table.CHUNKS, b"", None, 1))
        self._storage_key_of = storage_key_of
        self._table = ChunkStoreContext(
            engine, space, self.cache, self._roots_at, self.sweep_later, self._note
        )
        self._keys: WeakValueDictionary[bytes, KeyChunks] = WeakValueDictionary()
        self.sweep_later(b"")  # the last process may have left garbage

    def chunks_of(self, key: bytes) -> KeyChunks:
        """The chunks of an encoded key."""
        return self.chunks_at(self._storage_key_of(key))

    def chunks_at(self, storage_key: bytes) -> KeyChunks:
        """The chunks of the object with this storage key."""
        if (chunks := self._keys.get(storage_key)) is None:
            chunks = self._keys[storage_key] = KeyChunks(self._table, storage_key)
        return chunks

    def sweep_later(self, prefix: bytes) -> None:
        """Schedule a scan for garbage and missing chunks among the chunk rows with this prefix.

        The prefix is that of a partition, a bucket or a key; b"" means all rows.
        """
        if self.exist:
            self.sweeps[prefix if len(self.sweeps) < SWEEPS_MAX else prefix[:PARTITION_BYTES]] = (
                None
            )
            self.has_work.set()

    async def unpin_and_await_deletion(self, evicted: Iterable[bytes], timeout_s: float) -> None:
        """Unpin the chunks of evicted keys (encoded), and wait until they are deleted."""
        keys = list(filter(None, map(self.busy.get, map(self._storage_key_of, evicted))))
        for chunks in keys:
            if not chunks.newest_roots():
                for roots in list(chunks.pins):
                    chunks.unpin(roots)
        for _ in range(int(timeout_s / _POLL_S)):
            if not (keys := [chunks for chunks in keys if chunks.has_chunks_to_delete]):
                return
            await asyncio.sleep(_POLL_S)

    def _roots_at(self, storage_key: bytes) -> Roots:
        record = self.engine.get(Table.OBJECTS, storage_key)
        return (
            ()
            if record is None
            else root_chunk_ids_in_encoded(unseal(storage_key, PARTITION_BYTES, record)[1])
        )

    def _note(self, chunks: KeyChunks) -> None:
        self.exist = True
        if chunks.is_idle:
            self.busy.pop(chunks.storage_key, None)
        else:
            self.busy[chunks.storage_key] = chunks
        self.follows_plain_changes = bool(self.busy)
        if chunks.garbage.waiting:
            self.with_garbage[chunks.storage_key] = chunks
        else:
            self.with_garbage.pop(chunks.storage_key, None)
        if chunks.pins or chunks.garbage.waiting:
            self.has_work.set()

    # -- with the objects ------------------------------------------------------------------------

    def add_derived_operations(
        self, changes: Sequence[ObjectChange], batch: list[Operation]
    ) -> OnQueued:
        """Add operations that store the new states' chunks and delete the unreferenced ones.

        Raises:
            ChunksMissing: a state cannot be stored yet, because it lacks chunks.
            CodecError: a chunk is malformed.
        """
        if self.exist and self.engine.steps.may_restart:
            unread = [
                chunk_row_prefix(change.storage_key)
                for change in changes
                if change.before is UNREAD
            ]
            self.engine.steps.require_ranges_cached(
                *[
                    KeyRange(Table.CHUNKS, prefix, prefix_range_end(prefix), 1, values=False)
                    for prefix in unread
                ]
            )
        planned: _Planned = []
        missing: list[ChunksMissing] = []
        for change in changes:
            after = (
                root_chunk_ids_in_encoded(change.after)
                if change.after and not change.is_plain
                else []
            )
            if not (after or self.exist):
                continue
            before = root_chunk_ids_in_encoded(change.before)
            is_unknown = change.before is UNREAD and self._has_rows(change.storage_key)
            if after or before or is_unknown or change.storage_key in self.busy:
                chunks = self.chunks_at(change.storage_key)
                try:
                    own = chunks.plan_batch_for_roots(before, after)
                except ChunksMissing as error:
                    if not self.engine.steps.may_restart:
                        raise
                    # The caller may store the keys one by one, and cannot restart after the first
                    # commit. So the pages of the remaining keys must be loaded now.
                    missing.append(error.with_traceback(None))
                    continue
                planned.append((chunks, own, is_unknown))
                own.is_removal = isinstance(batch, RemovalBatch)
                batch += chunks.engine_operations(own)
        if missing:
            raise missing.pop(0)
        return partial(self._on_queued, planned) if planned else None

    def _has_rows(self, storage_key: bytes) -> bool:
        prefix = chunk_row_prefix(storage_key)
        return bool(self.engine.keys(Table.CHUNKS, prefix, prefix_range_end(prefix), 1))

    def _on_queued(self, planned: _Planned) -> OnCommit:
        for chunks, batch, _ in planned:
            chunks.on_batch_queued(batch)
        return partial(self._on_ended, planned)

    def _on_ended(self, planned: _Planned, error: StorageError | None) -> None:
        for chunks, batch, is_unknown in planned:
            chunks.on_batch_ended(batch, None, error)
            if is_unknown:
                chunks.sweep_later()

"""Decides which chunks of one key a batch stores and deletes.

A large collection is a *head*, stored in the key's record, and tries of chunks. For example, a head
refers to root R with the leaves A and B. Adding a member to B makes the leaf B2 and the root R2.
One batch stores the new head, R2 and B2, and deletes R and B. Both tries have A, so it stays.

Three rules ensure that the head on the disk has all its chunks there, whichever batches fail:

1. A head is queued only if each of its chunks is available locally, or is in the newest head or a
   complete pin. A chunk on the disk proves nothing about its descendants.
2. A batch may fail alone. So a chunk is *unconfirmed* until a batch that stores it with a head has
   succeeded, and each batch stores all unconfirmed chunks of the newest head.
3. The batch of a head deletes only what that head does not reach, and nothing while there is a pin.
   Other batches keep the chunks of the durable head, each pending head and each pin.

A *pin* keeps tries on the disk for some time without a head: while they are copied to this node
or from it, or are read in slices. It is filled from the roots down, so it reaches what has arrived.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Final, TypeAlias

from dynamo.core.chunks.chunk import ChunkId, InnerChunk, TrieChunk, trie_path_of
from dynamo.errors import ChunksMissing, DynamoError, StorageError
from dynamo.storage.chunks.cache import ChunkCache
from dynamo.storage.chunks.rows import chunk_in, chunk_put_operation, chunk_row_prefix
from dynamo.storage.chunks.walks import TrieSet, TrieWalk
from dynamo.storage.engine import DeleteRow, Engine, OnCommit, Operation, RemovalBatch
from dynamo.storage.free_space import FreeSpaceTracker
from dynamo.storage.steps import PageMiss
from dynamo.storage.tables import Table

SLICE_CHUNKS: Final = 128
"""The most chunks stored or freed in one event loop iteration (a *slice*). It takes about 4 ms."""

SLICE_BYTES: Final = 2**20
"""The most bytes of chunks to read in one event loop iteration.

A limit on their number is not enough, since one large member makes its chunk large.
"""

RECEIVED_MAX: Final = 256
"""The most chunks from other nodes to store in the same commit as their collection's root record.

If there are more, they must be stored first, under a `ChunkPin`.
"""

PINS_MAX: Final = 16
"""The most `ChunkPin`s on one key's chunks.

A further pin replaces the one that would expire first.
"""

Roots: TypeAlias = Sequence[ChunkId]


@dataclass(slots=True, eq=False)
class ChunkBatch:
    """The changes that one commit makes to a key's chunks.

    Attributes:
        roots: the trie roots in the key's new root record (*head*); None if that does not change.
        added: the chunks that the new head refers to and the previous head did not.
        retired: chunks that may be garbage after the commit, along with their descendants.
        is_removal: the commit is a `RemovalBatch`, and so may use the disk reserve.
    """

    roots: Roots | None
    puts: dict[ChunkId, bytes] = field(default_factory=dict)
    deletes: list[ChunkId] = field(default_factory=list)
    added: set[ChunkId] = field(default_factory=set)
    retired: list[ChunkId] = field(default_factory=list)
    is_removal: bool = False


@dataclass(slots=True, eq=False)
class ChunkPin:
    """Protects tries of chunks from deletion while no stored record refers to them.

    It lasts until `until_s` (loop time) or, with `awaits_head`, until such a record is queued.
    """

    walk: TrieWalk
    until_s: float = 0.0
    awaits_head: bool = True
    batches: int = 0

    @property
    def is_complete(self) -> bool:
        """Whether all its chunks are on the disk."""
        return self.walk.has_visited_all and not self.batches


@dataclass(slots=True)
class ChunkStoreContext:
    """The engine, cache and callbacks that all `KeyChunks` of a node share.

    Attributes:
        durable_roots: returns the trie roots in the durable record at a storage key. Raises
            `StorageError` if the record is lost.
        sweep_later: schedules a garbage scan (`sweep.py`) of the chunk rows with a prefix.
        on_change: called with a key whose `is_idle` may have changed.
    """

    engine: Engine
    space: FreeSpaceTracker
    cache: ChunkCache
    durable_roots: Callable[[bytes], Roots]
    sweep_later: Callable[[bytes], None]
    on_change: Callable[["KeyChunks"], None]


class KeyChunks:
    """The chunks of one key at this node. Methods raise `StorageError` if the disk cannot be read.

    Attributes:
        garbage: the walk that deletes the chunks to which no record or `ChunkPin` refers any more.
        last_copy: the pin on the chunks last copied to this node, until the key's record is stored.
        is_removed: the latest batch has deleted the collection, or replaced it with a small value.
    """

    def __init__(self, table: ChunkStoreContext, storage_key: bytes) -> None:
        self.storage_key = storage_key
        self.prefix = chunk_row_prefix(storage_key)
        self.pins: dict[tuple[ChunkId, ...], ChunkPin] = {}
        self.garbage = TrieWalk()
        self.last_copy: ChunkPin | None = None
        self.is_removed = False
        self._table = table
        self._cache = table.cache
        self._pending: list[ChunkBatch] = []
        self._unconfirmed: dict[ChunkId, bytes] = {}

    @property
    def is_idle(self) -> bool:
        """Whether the key has no pending commit, pinned chunks or garbage to track in memory."""
        return not (self._pending or self.pins or self.garbage.waiting)

    @property
    def has_chunks_to_delete(self) -> bool:
        """Whether chunks of a replaced version of the collection still wait to be deleted."""
        is_deleting = any(batch.deletes and batch.roots is None for batch in self._pending)
        return is_deleting or bool(self.garbage.waiting)

    # -- reading ---------------------------------------------------------------------------------

    def stored_chunk(self, chunk_id: ChunkId) -> bytes | None:
        """An encoded chunk that is stored or queued for writing."""
        for batch in self._pending:
            if chunk_id in batch.puts:
                return batch.puts[chunk_id]
        row_key = self.prefix + chunk_id
        verified_rows = self._cache.verified_rows
        if (value := self._table.engine.get(Table.CHUNKS, row_key)) is None:
            return None
        if (data := chunk_in(chunk_id, value, is_verified=row_key in verified_rows)) is None:
            self.sweep_later()
        elif self._cache.is_overfull:
            verified_rows.add(row_key)
        return data

    def find(self, chunk_id: ChunkId) -> bytes | None:
        """An encoded chunk from the cache, a pending batch or the disk; None if it is missing."""
        if (data := self._cache.get(chunk_id)) is None and (data := self.stored_chunk(chunk_id)):
            self._cache.put(chunk_id, data)
        return data

    def load(self, chunk_id: ChunkId) -> TrieChunk:
        """A decoded chunk, which the caller must not change. Raises `ChunksMissing`."""
        if (chunk := self._cache.get_decoded(chunk_id)) is not None:
            return chunk
        read = self.stored_chunk if self._cache.is_overfull else self.find
        if (data := self._cache.get(chunk_id) or read(chunk_id)) is None:
            raise ChunksMissing(ids=(chunk_id,))
        return self._cache.decode(chunk_id, data)

    def next_chunks_of_walk(self, walk: TrieWalk, others: TrieSet) -> dict[ChunkId, bytes]:
        """Advance a walk, and return up to `SLICE_CHUNKS` more chunks that `others` lack."""
        found: dict[ChunkId, bytes] = {}
        self._require_walk_cached(walk, others, SLICE_CHUNKS)
        try:
            found.update(islice(walk.next_chunks_not_in(others, self, SLICE_BYTES), SLICE_CHUNKS))
        except PageMiss:
            if not found:  # otherwise return those found: a restart would not find them again
                raise
        return found

    def require_cached(self, ids: Iterable[ChunkId]) -> None:
        """In a restartable read, raise `PageMiss` unless these chunks are in the page cache."""
        if (steps := self._table.engine.steps).may_restart:
            steps.require_cached(Table.CHUNKS, [self.prefix + chunk_id for chunk_id in ids])

    def require_paths_cached(self, root: ChunkId, keys: Iterable[bytes]) -> None:
        """Like `require_cached`, for the trie paths to the first `SLICE_CHUNKS` of these keys."""
        if not self._table.engine.steps.may_restart:
            return
        level = {root: list(map(trie_path_of, islice(keys, SLICE_CHUNKS)))}
        while level:
            self.require_cached(
                [chunk_id for chunk_id in level if self._cache.get_decoded(chunk_id) is None]
            )
            above = level
            level = {}
            for chunk_id, paths in above.items():
                with suppress(ChunksMissing):  # it is new, or the lookup itself will report it
                    if type(chunk := self.load(chunk_id)) is InnerChunk:
                        for path in paths:
                            if child := chunk.child_for_path(path):
                                level.setdefault(child.id, []).append(path)

    def _require_walk_cached(self, walk: TrieWalk, others: TrieSet, count: int) -> None:
        if (steps := self._table.engine.steps).may_restart:
            rows = walk.find_uncached_rows(others, self, count, SLICE_BYTES)
            steps.require_cached(Table.CHUNKS, rows)

    def add(self, chunk_id: ChunkId, data: bytes, chunk: TrieChunk) -> None:
        """Cache a chunk made by an update. It is stored and sent with a record that uses it."""
        self._cache.put(chunk_id, data)
        self._cache.decode(chunk_id, data, chunk)
        self._cache.receivers[chunk_id] = ()

    def newest_roots(self) -> Roots:
        """The trie roots in the key's newest record, pending or durable; empty if that is lost."""
        try:
            heads = self._pending_heads() or [self._table.durable_roots(self.storage_key)]
        except StorageError:
            return ()
        return heads[-1]

    def _pending_heads(self) -> list[Roots]:
        return [batch.roots for batch in self._pending if batch.roots is not None]

    def _pinned_roots(self, *, are_complete: bool) -> list[ChunkId]:
        pins = self.pins.items()
        return [root for roots, pin in pins if pin.is_complete == are_complete for root in roots]

    def _trusted(self, newest: Roots) -> TrieSet:
        """The tries known to lack no chunk: the newest record's, and fully stored pinned ones."""
        return TrieSet(self.load, partial=[*newest, *self._pinned_roots(are_complete=True)])

    def tries_to_keep(self) -> TrieSet:
        """The tries that must not be deleted: pinned ones, and those of stored or queued states."""
        heads = [self._table.durable_roots(self.storage_key), *self._pending_heads()]
        whole = [root for roots in heads for root in roots] + self._pinned_roots(are_complete=True)
        return TrieSet(self.load, whole, self._pinned_roots(are_complete=False))

    # -- heads -----------------------------------------------------------------------------------

    def plan_batch_for_roots(self, before: Roots, after: Roots) -> ChunkBatch:
        """Plan the chunk writes and deletes for a new root record. This changes nothing yet.

        Raises:
            ChunksMissing: some chunks are not on this node, or more than `RECEIVED_MAX` came from
                other nodes and must be stored first (`pin`).
            CodecError: a chunk is malformed.
        """
        added = self._added(before, after)
        puts = self._reached(after, self._unconfirmed | added) if self._unconfirmed else added
        batch = ChunkBatch(after, puts, added=set(added))
        if self.pins:
            batch.retired += before
            return batch
        walk = TrieWalk(before)
        try:
            batch.deletes = list(self.next_chunks_of_walk(walk, TrieSet(self.load, after)))
        except DynamoError:
            walk = TrieWalk(before)
        if walk.lacking:
            self.sweep_later()
        batch.retired += walk.waiting
        return batch

    def _reached(self, roots: Roots, chunks: dict[ChunkId, bytes]) -> dict[ChunkId, bytes]:
        """Remove and return the `chunks` that `roots` reach by way of these chunks only."""
        found = {}
        waiting = list(roots)
        while waiting:
            if (data := chunks.pop(chunk_id := waiting.pop(), None)) is not None:
                found[chunk_id] = data
                if type(chunk := self._cache.decode(chunk_id, data)) is InnerChunk:
                    waiting += [child.id for child in chunk.slots.values() if child.id in chunks]
        return found

    def _added(self, before: Roots, after: Roots) -> dict[ChunkId, bytes]:
        walk = TrieWalk(after)
        trusted = self._trusted(before)
        added = {}
        foreign = 0
        self._require_walk_cached(walk, trusted, RECEIVED_MAX)
        for chunk_id, data in walk.next_chunks_not_in(trusted, self):
            added[chunk_id] = data
            if chunk_id not in self._cache.receivers:
                foreign += 1
            if walk.lacking or foreign > RECEIVED_MAX:
                break
        if not walk.has_visited_all:
            raise ChunksMissing(ids=tuple(walk.lacking))
        return added

    # -- pins ------------------------------------------------------------------------------------

    def pin(self, roots: Roots, for_s: float, *, awaits_head: bool) -> ChunkPin:
        """Protect the chunks below `roots` from deletion for `for_s` seconds, and return the pin.

        An existing pin is renewed. `store_next_pinned_chunks` stores the chunks that the disk
        lacks.
        """
        if (pin := self.pins.get(name := tuple(roots))) is None:
            if len(self.pins) >= PINS_MAX:
                self.unpin(min(self.pins, key=lambda pinned: self.pins[pinned].until_s))
            pin = self.pins[name] = ChunkPin(TrieWalk(roots))
            self._table.on_change(self)
        pin.until_s = max(pin.until_s, asyncio.get_running_loop().time() + for_s)
        pin.awaits_head &= awaits_head
        return pin

    def store_next_pinned_chunks(self, roots: Roots, on_done: OnCommit) -> None:
        """Store up to `SLICE_CHUNKS` more of the chunks below pinned `roots`, as far as available.

        `on_done` is called when they are on the disk, perhaps at once. Any error removes the pin.

        Raises:
            CodecError: a chunk is malformed.
            Overloaded: the disk write queue is full.
        """
        pin = self.pins[name := tuple(roots)]

        def ended(error: StorageError | None) -> None:
            pin.batches -= 1
            if error is not None and self.pins.get(name) is pin:
                self.unpin(name)
            on_done(error)

        if not pin.walk.waiting:
            self._after(pin, on_done)
            return
        try:
            puts = (
                self.next_chunks_of_walk(pin.walk, self._trusted(self.newest_roots()))
                | self._unconfirmed
            )
            if puts:
                self.commit(ChunkBatch(None, puts), ended)
                pin.batches += 1
        except DynamoError:
            self.unpin(name)
            raise
        if not puts:
            self._after(pin, on_done)

    def _after(self, pin: ChunkPin, on_done: OnCommit) -> None:
        if pin.batches:
            self.commit(ChunkBatch(None), on_done)
        else:
            on_done(None)

    def unpin(self, roots: tuple[ChunkId, ...]) -> None:
        """Remove the pin on these roots, and queue its chunks for garbage collection."""
        if not self.pins.pop(roots).walk.has_visited_all:
            # The pin may have protected stored chunks whose parents were only in the cache. A walk
            # from the roots would miss those, so scan all the key's chunks.
            self.sweep_later()
        self._retire(roots)

    # -- freeing ---------------------------------------------------------------------------------

    def _retire(self, ids: Iterable[ChunkId]) -> None:
        """Queue these subtries for garbage collection, once no pending batch can rewrite them."""
        if self._pending:
            self._pending[-1].retired += ids
        else:
            self.garbage.waiting |= dict.fromkeys(ids, "")
        self._table.on_change(self)

    def delete_next_garbage_chunks(self, on_done: OnCommit) -> None:
        """Delete up to `SLICE_CHUNKS` garbage chunks. After an error `sweep.py` deletes the rest.

        `on_done` is called when they are gone, perhaps at once.
        """
        walk = self.garbage
        try:
            ids = list(self.next_chunks_of_walk(walk, self.tries_to_keep()))
            if ids:
                self.commit(ChunkBatch(None, deletes=ids), on_done)
        except DynamoError:
            walk.waiting = {}
            ids = []
            self.sweep_later()
        walk.lacking.clear()  # another walk has deleted them
        self._table.on_change(self)
        if not ids:
            on_done(None)

    def sweep_later(self) -> None:
        """Schedule a scan of all the key's chunks for garbage and missing ones (`sweep.py`)."""
        self._table.sweep_later(self.prefix)

    # -- commits ---------------------------------------------------------------------------------

    def engine_operations(self, batch: ChunkBatch) -> list[Operation]:
        """The engine operations that store and delete the chunks of a batch."""
        storage_key = self.storage_key
        prefix = self.prefix
        deletes = [DeleteRow(Table.CHUNKS, prefix + chunk_id) for chunk_id in batch.deletes]
        return [
            *deletes,
            *[chunk_put_operation(storage_key, prefix, *chunk) for chunk in batch.puts.items()],
        ]

    def commit(self, batch: ChunkBatch, on_done: OnCommit) -> None:
        """Commit a batch that changes only chunks, not the key's record. Raises `Overloaded`."""
        operations = self.engine_operations(batch)
        if self._table.space.is_reserve_allowed(self.storage_key):
            operations = RemovalBatch(operations)
        self._table.engine.commit(operations, partial(self.on_batch_ended, batch, on_done))
        self.on_batch_queued(batch)

    def on_batch_queued(self, batch: ChunkBatch) -> None:
        """Record that the engine has queued a batch."""
        self._pending.append(batch)
        if batch.roots is not None:
            self._unconfirmed = batch.puts
            self.last_copy = None
            self.is_removed = not batch.roots
            for roots, pin in list(self.pins.items()):
                if pin.awaits_head and set(roots) <= set(batch.roots):
                    del self.pins[roots]
        self._table.on_change(self)

    def on_batch_ended(
        self, batch: ChunkBatch, then: OnCommit | None, error: StorageError | None
    ) -> None:
        """Record that a batch was committed or has failed, and pass the outcome to `then`."""
        self._pending.remove(batch)
        if error is not None:
            self.sweep_later()
            # After a failed removal, unpin all tries, so that its retry can free the chunks that it
            # replaces.
            if batch.is_removal:
                for roots in list(self.pins):
                    self.unpin(roots)
        if not self._pending_heads():
            self._unconfirmed = {}
        elif error is None and batch.roots is not None:
            later = {chunk_id for batch in self._pending for chunk_id in batch.added}
            self._unconfirmed = {i: data for i, data in self._unconfirmed.items() if i in later}
        self.garbage.waiting |= dict.fromkeys(batch.retired, "")
        self._table.on_change(self)
        if then is not None:
            then(error)

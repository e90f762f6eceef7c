"""Gives requests the chunks of a large collection, and continues long operations in the background.

An operation that is too long for one event loop iteration belongs to the key, not to a request, so
it continues after the client has given up. Its new chunks are stored and pinned as they are made,
and the next request finds the result. Updates of the key wait meanwhile, so that the result stays
valid.

On a nearly full disk the operation stores nothing: it keeps new and fetched chunks in memory.
"""

import asyncio
import math
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from dynamo.core.chunks.chunk import ChunkId, TrieChunk
from dynamo.core.chunks.workspace import ChunksInMemory, ChunkWorkspace, WorkSliceExceeded
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import ChunksMissing, DynamoError, NotReady
from dynamo.node.calls import raise_if_error
from dynamo.node.chunks.answers import PIN_S_MAX, PIN_S_MIN
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.part import Part
from dynamo.node.tasks import Tasks, wait_for_event
from dynamo.storage.chunks.key_chunks import RECEIVED_MAX, SLICE_CHUNKS, KeyChunks
from dynamo.storage.chunks.walks import TrieSet, TrieWalk
from dynamo.storage.records import prefix_range_end
from dynamo.storage.tables import KeyRange, Table

_RETRY_S: Final = 0.005
_FETCHED_S: Final = 0.2
_FETCHED_BYTES_MAX: Final = 2**26
_KEPT_FACTOR: Final = 10  # a result is kept for this multiple of the time that it took

IN_MEMORY_CHUNK_BYTES_MAX: Final = 16 * 2**20
"""The most bytes of chunks that background operations keep in memory, for all keys together.

They use memory instead of the disk when the disk has less free space than this.
"""


class _MemoryChunkOverlay(ChunksInMemory):
    """Chunks of one key in memory. Other chunks are loaded from the key's stored chunks."""

    def __init__(self, stored: KeyChunks) -> None:
        self._stored = stored

    def load(self, chunk_id: ChunkId) -> TrieChunk:
        return super().load(chunk_id) if chunk_id in self else self._stored.load(chunk_id)

    def load_next_chunks(self, walk: TrieWalk) -> int:
        """Load the trie walk's next chunks that are not in the local copy. Returns their size."""
        own = TrieSet(self._stored.load, partial=self._stored.newest_roots())
        walk.requeue_missing_chunks(list(walk.lacking))
        found = self._stored.next_chunks_of_walk(walk, own)
        if walk.lacking and not found:
            raise ChunksMissing(ids=tuple(walk.lacking)[-SLICE_CHUNKS:])
        self.update(found)
        return sum(map(len, found.values()))


@dataclass(slots=True)
class _LongWork:
    """A background operation on one key that takes many event loop iterations, and its result.

    The root chunks in `roots` stay pinned for `kept_s` after the operation ends, and `timer` drops
    the result a second sooner. While `is_reserved` is set, the result is kept for the request that
    began the operation, and other updates of the key must wait. `head` lists the root chunks that
    the local copy had when the operation began.
    """

    workspace: ChunkWorkspace
    head: Sequence[ChunkId]
    is_in_memory: bool
    fetched_bytes: int = 0
    made_bytes: int = 0
    kept_s: float = PIN_S_MIN
    roots: Sequence[ChunkId] = ()
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    is_reserved: bool = False
    error: DynamoError | None = None
    timer: asyncio.TimerHandle | None = None


class ChunkWorkspaceProvider(Part):
    """Makes a `ChunkWorkspace`, the view of a key's chunks, for each attempt of a request.

    Keys are encoded.
    """

    def __init__(self, copier: ChunkCopier, tasks: Tasks) -> None:
        self._copier = copier
        self._store = copier.store
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        self._work: dict[bytes, _LongWork] = {}
        self._turn = asyncio.Lock()
        self._slices = 0

    def metrics(self) -> Sequence[Metric]:
        meaning = "time slices used by long reads, merges and removals in large collections"
        return [CounterMetric("collection_slices", meaning, lambda: self._slices)]

    def workspace_for_read(self, key: bytes, refusal: str = "") -> ChunkWorkspace:
        """A view of a key's chunks for a read.

        If a background operation on the key has finished, the view includes its saved results.
        """
        chunks = self._store.chunks_of(key)
        workspace = ChunkWorkspace(chunks, refusal=refusal)
        if self._store.engine.is_cold:
            workspace.on_lookups = chunks.require_paths_cached
        if (
            (work := self._work.get(key))
            and work.ended.is_set()
            and (work.is_in_memory or tuple(work.roots) in chunks.pins)
        ):
            workspace.progress = dict(work.workspace.progress)
            workspace.has_paused = True
            workspace.searched = work.workspace.searched
            workspace.minted = work.workspace.minted
            workspace.made = dict(work.workspace.made)
        return workspace

    def workspace_for_update(self, key: bytes, refusal: str) -> ChunkWorkspace:
        """A view of a key's chunks for an update, as `workspace_for_read` makes for a read.

        Raises `WorkSliceExceeded` while a background operation on the key is running, or its result
        is reserved for another request.
        """
        if (work := self._work.get(key)) and (work.is_reserved or not work.ended.is_set()):
            raise WorkSliceExceeded(ChunkWorkspace(self._store.chunks_of(key)), iter(()))
        return self.workspace_for_read(key, refusal)

    def record_success(
        self, key: bytes, workspace: ChunkWorkspace, roots: Sequence[ChunkId] = ()
    ) -> None:
        """Record that a read or update of a large collection has succeeded with `workspace`.

        An update passes the `roots` of the new version, whose new chunks then go to the chunk
        store. If the request used the saved result of a background operation, that result is kept
        for longer, but only while the key is unchanged. Otherwise repeated requests would keep
        removed members on the disk.
        """
        if roots:
            self._hand_over(key, workspace, roots)
        if workspace.has_resumed and (work := self._work.get(key)) and work.ended.is_set():
            for progress in work.workspace.progress.values():
                progress.pauses = 0
            if work.head and work.head == self._store.chunks_of(key).newest_roots():
                self._keep(key, work)

    def start_background_work(self, key: bytes, unfinished: WorkSliceExceeded) -> None:
        """Continue a request's long operation on a large collection in a background task.

        Does nothing if the key already has such a task. Raises `Overloaded` if there are too many
        tasks.
        """
        earlier = self._work.get(key)
        head = self._store.chunks_of(key).newest_roots()
        is_in_memory = self._store.engine.size.room_bytes < IN_MEMORY_CHUNK_BYTES_MAX
        work = _LongWork(unfinished.workspace, head, is_in_memory)
        if not work.workspace.progress or (earlier is not None and not earlier.ended.is_set()):
            return
        self._tasks.spawn(self._run(key, work, unfinished), "work on a large collection")
        self._work[key] = work
        if earlier is not None and earlier.timer is not None:
            earlier.timer.cancel()
            work.kept_s = earlier.kept_s
            work.roots = earlier.roots

    async def await_background_work(
        self, key: bytes, unfinished: WorkSliceExceeded, until_s: float
    ) -> None:
        """Finish a request's long operation on a large collection in the background, and wait.

        The caller then retries the request, which finds the saved result.

        Raises:
            NotReady: the time is up; the work goes on.
            DynamoError: the work has failed.
        """
        await self._store.engine.steps.run(self.start_background_work, key, unfinished)
        if (work := self._work.get(key)) is None:
            return
        is_own = work.workspace is unfinished.workspace
        work.is_reserved |= is_own
        try:
            await wait_for_event(work.ended, until_s - self._loop.time())
        finally:
            work.is_reserved &= not is_own
        if not is_own:  # resume the waiting requests one per event loop iteration
            await self.wait_for_next_time_slice()
        if not work.ended.is_set() or self._loop.time() >= until_s:
            raise NotReady(WorkSliceExceeded.REASON)
        raise_if_error(work.error)

    async def fetch_missing_chunks(
        self,
        key: bytes,
        roots: Sequence[ChunkId],
        missing: ChunksMissing,
        until_s: float,
        *,
        can_spare: bool,
    ) -> bool:
        """Fetch the chunks that an update lacks: all under `roots`, and the first in `missing`.

        Returns:
            False if that takes long and the update can do without this node's copy
            (`can_spare`). The chunks are then fetched in the background.

        Raises:
            ChunksMissing: no node has them, or the time is up.
        """
        copier = self._copier
        chunks = self._store.chunks_of(key)
        has_tries = True
        if (pin := chunks.pins.get(tuple(roots))) is not None and pin.is_complete:
            await asyncio.sleep(_RETRY_S)  # the chunk is damaged, or another update fetched it
        elif can_spare:
            has_tries = await copier.fetch_chunks_if_quick(key, roots, until_s)
        else:
            await copier.fetch_all_chunks(key, roots, until_s)
        for chunk_id in missing.ids[:1]:
            await copier.fetch_chunk(key, roots, chunk_id)
        return has_tries

    async def wait_for_next_time_slice(self) -> None:
        """Yield, so that each loop iteration runs only one slice of work on large collections."""
        self._slices += 1
        async with self._turn:
            await asyncio.sleep(0)

    async def _run(self, key: bytes, work: _LongWork, unfinished: WorkSliceExceeded) -> None:
        workspace = unfinished.workspace
        began_s = self._loop.time()
        try:
            await (self._fetch_into_memory if work.is_in_memory else self._spill)(
                key, work, workspace
            )
            fetched_s = await self._fetch_chunks(key, -math.inf)
            for _ in unfinished.slices:
                took_s = self._loop.time() - began_s
                work.kept_s = min(max(work.kept_s, _KEPT_FACTOR * took_s), PIN_S_MAX)
                self._store.chunks_of(key).pin(work.roots, work.kept_s, awaits_head=False)
                await self.wait_for_next_time_slice()
                if workspace.made and not workspace.is_editing:
                    await self._spill(key, work, workspace)
                fetched_s = await self._fetch_chunks(key, fetched_s)
            await self._spill(key, work, workspace)
            self._keep(key, work)
        except DynamoError as error:
            work.error = NotReady(f"operation on this large collection failed: {error}")
        finally:
            if work.timer is None:
                del self._work[key]
            work.ended.set()

    async def _fetch_chunks(self, key: bytes, fetched_s: float) -> float:
        """Bring a key's chunks into the page cache, unless that was done just now (`fetched_s`).

        Returns when they were last fetched. A slice of work cannot be restarted on a page miss
        (`storage/steps.py`), so its chunks must be cached beforehand.
        """
        engine = self._store.engine
        prefix = self._store.chunks_of(key).prefix
        if not engine.is_cold or self._loop.time() < fetched_s + _FETCHED_S:
            return fetched_s
        fetched = asyncio.Event()
        rows = (Table.CHUNKS, prefix, prefix_range_end(prefix), sys.maxsize)
        engine.prefetch_ranges([KeyRange(*rows, _FETCHED_BYTES_MAX)], fetched.set)
        await wait_for_event(fetched, PIN_S_MIN / 2)
        return self._loop.time()

    async def _spill(self, key: bytes, work: _LongWork, workspace: ChunkWorkspace) -> None:
        """Store on this node's disk the chunks that a background operation needs or has made.

        They are pinned against being freed. On a nearly full disk they stay in memory instead.
        """
        if work.is_in_memory:
            work.made_bytes = sum(len(data) for data, _ in workspace.made.values())
            self._check_memory()
            return
        chunks = self._store.chunks_of(key)
        before = work.roots
        roots = workspace.roots_of_saved_progress()
        chunks.pin(roots, work.kept_s, awaits_head=False)
        await self.wait_for_next_time_slice()
        if len(workspace.made) <= RECEIVED_MAX:  # few enough to send to the replicas with the write
            self._hand_over(key, workspace, roots)
        await self._copier.store_chunks_at(
            None, key, roots, workspace.take_new_chunks(roots), PIN_S_MIN
        )
        await self._copier.fetch_all_chunks(key, roots)
        work.roots = roots
        if before != roots and tuple(before) in chunks.pins:
            chunks.unpin(tuple(before))

    async def _fetch_into_memory(
        self, key: bytes, work: _LongWork, workspace: ChunkWorkspace
    ) -> None:
        """Fetch into memory the chunks that background work needs and this node has not stored."""
        workspace.source = held = _MemoryChunkOverlay(self._store.chunks_of(key))
        work.roots = [
            root for root in workspace.roots_of_saved_progress() if root not in workspace.made
        ]
        walk = TrieWalk(work.roots)
        until_s = self._loop.time() + PIN_S_MAX
        while not walk.has_visited_all:
            take = partial(held.load_next_chunks, walk)
            work.fetched_bytes += await self._copier.run_fetching_missing_chunks(
                key, work.roots, take, until_s
            )
            self._check_memory()
            await self.wait_for_next_time_slice()

    def _check_memory(self) -> None:
        if (
            sum(workspace.fetched_bytes + workspace.made_bytes for workspace in self._work.values())
            > IN_MEMORY_CHUNK_BYTES_MAX
        ):
            raise NotReady(
                "the collection is too large to process while the node's disk is full; add disk"
                " space"
            )

    def _hand_over(self, key: bytes, workspace: ChunkWorkspace, roots: Sequence[ChunkId]) -> None:
        """Pass the new chunks under `roots` to the key's chunk store."""
        chunks = self._store.chunks_of(key)
        for chunk_id in workspace.new_chunks_under(roots):
            chunks.add(chunk_id, *workspace.made[chunk_id])

    def _keep(self, key: bytes, work: _LongWork) -> None:
        """Keep a finished background operation's result and chunks for another `work.kept_s`."""
        self._store.chunks_of(key).pin(work.roots, work.kept_s, awaits_head=False)
        if work.timer is not None:
            work.timer.cancel()
        work.timer = self._loop.call_later(work.kept_s - 1, self._work.pop, key)

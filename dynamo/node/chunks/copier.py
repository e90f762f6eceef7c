"""Copies the chunks of large collections: the receiver lists what it lacks, a holder sends it.

Both ends pin the collection's chunk tries, so a copy finishes however often the key is written
meanwhile. A copy does not include the key's root record. So it is invisible to clients, and the
time limits that tombstone collection sets for messages do not apply
(`node/tombstones/collector.py`).

The pacer slows a copy down only while no client waits for it (`paced_copy.py`), because a replica
accepts no write of a key until it has the key's chunks. Even without the pacer, a long copy pauses
for half of the time.
"""

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Final, TypeVar

from msgspec.structs import replace

from dynamo.core.chunks.chunk import ChunkId, chunk_id_of
from dynamo.core.ids import NodeId
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import ChunksMissing, DynamoError
from dynamo.node.calls import Send, call, in_background, raise_if_error
from dynamo.node.chunks.answers import PAGE_BYTES_MAX, PIN_S_MAX, PIN_S_MIN, pin_chunks
from dynamo.node.chunks.paced_copy import ChunkCopyRateLimiter
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Part
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.messages.chunks import (
    ChunksReply,
    MissingChunksReply,
    ReadChunks,
    StoreChunks,
    TransferKind,
)
from dynamo.storage.chunks import key_chunks
from dynamo.storage.chunks.key_chunks import Roots
from dynamo.storage.objects import ObjectStore

_T = TypeVar("_T")

SHORT_PAGES: Final = 8
"""A transfer of chunks counts as long after this many pages.

A replica that catches up on a few writes needs fewer: one page for each level of the trie.
"""

READ_CHUNKS_IN_MEMORY_MAX: Final = 128
"""How many of its most recently fetched chunks a read keeps in memory.

The chunk cache is not enough, because large chunks evict others from it.
"""

QUICK_S: Final = 0.25
PAUSE_S_MAX: Final = 0.01
UNPAUSED_S: Final = 4.0
"""A transfer of chunks does not pause in its first seconds, because a write may wait for it."""


@dataclass(slots=True)
class _RunningCopy:
    roots: Roots
    began_s: float
    paced: ChunkCopyRateLimiter
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    error: DynamoError | None = field(default_factory=ChunksMissing)


class ChunkCopier(Part):
    """Copies the chunks of large collections to the nodes that lack them. Keys are encoded.

    Attributes:
        on_pulled: called with the size of each page that background work copies to this node.
    """

    def __init__(
        self, ctx: NodeContext, view: ClusterView, objects: ObjectStore, send: Send
    ) -> None:
        self.store = objects.chunks
        self.page_bytes_max = min(PAGE_BYTES_MAX, ctx.config.siblings_bytes_max // 2)
        self.on_pulled: Callable[[int], None] = lambda _size_bytes: None
        self._ctx = ctx
        self._view = view
        self._send = in_background(send)
        self._tasks = ctx.tasks
        self._call_timeout_s = ctx.config.replica_timeout_s
        self._slow_links = ctx.slow_links
        self._clock_s = asyncio.get_running_loop().time
        self._running: dict[tuple[NodeId, bytes], _RunningCopy] = {}
        self.copied = 0

    def metrics(self) -> Sequence[Metric]:
        return [
            CounterMetric(
                "chunks_copied",
                "chunks copied to a replica that was missing them",
                lambda: self.copied,
            )
        ]

    def chunk_sources(self, key: bytes, first: Sequence[NodeId] = ()) -> list[NodeId]:
        """The nodes to ask for chunks of a key, in order."""
        view = self._view
        primaries = filter(view.reachable.__contains__, view.sort_lagging_last(view.primaries(key)))
        return list(dict.fromkeys((*first, view.me, *primaries)))

    async def read_page(self, sources: list[NodeId], request: ReadChunks) -> ChunksReply:
        """The answer of the first source that has any of the chunks.

        That source moves to the front of `sources`.

        Raises:
            ChunksMissing: no source has any of the chunks.
        """
        for node in sources[:]:
            bytes_max = self._slow_links.message_bytes(node, request.bytes_max)
            try:
                held = await call(
                    self._send, node, replace(request, bytes_max=bytes_max), self._call_timeout_s
                )
            except DynamoError:
                continue
            if held.chunks and chunk_id_of(held.chunks[0]) in request.ids:
                sources.sort(key=node.__ne__)
                return held
        raise ChunksMissing(
            "part of this large collection is not available on any reachable node; try again"
        )

    # -- whole tries -----------------------------------------------------------------------------

    async def store_page_at(self, node: NodeId, request: StoreChunks) -> MissingChunksReply:
        """Send a node a page of chunks, wait until they are stored, and return what it lacks."""
        missing = await call(self._send, node, request, self._call_timeout_s)
        while not (missing.is_complete or missing.ids):
            await asyncio.sleep(0)  # a call to this node returns at once if it stores nothing
            request = StoreChunks(request.key, request.roots, [], request.pin_s)
            missing = await call(self._send, node, request, self._call_timeout_s)
        return missing

    async def store_chunks_at(
        self, node: NodeId | None, key: bytes, roots: Roots, chunks: Iterable[bytes], pin_s: int
    ) -> None:
        """Store and pin encoded chunks, parents first, at a node; None is this node."""
        node = node or self._view.me
        page = list[bytes]()
        size_bytes = 0
        for data in chunks:
            size_bytes += len(data)
            if page and (
                size_bytes > self._slow_links.message_bytes(node, self.page_bytes_max)
                or len(page) >= 2 * key_chunks.SLICE_CHUNKS
            ):
                await self.store_page_at(node, StoreChunks(key, list(roots), page, pin_s))
                page = []
                size_bytes = len(data)
            page.append(data)
        await self.store_page_at(node, StoreChunks(key, list(roots), page, pin_s))

    async def copy(
        self,
        key: bytes,
        roots: Roots,
        read: Callable[[ReadChunks], Awaitable[list[bytes]]],
        fill: Callable[[StoreChunks], Awaitable[MissingChunksReply]],
    ) -> None:
        """Pass chunks from `read` to `fill` until the receiver has all chunks under `roots`."""
        chunks: list[bytes] = []
        unpaused_until_s = self._clock_s() + UNPAUSED_S
        for pages in count():
            began_s = self._clock_s()
            # Pinned chunks make writes of the key more expensive, so a short copy pins them only
            # briefly.
            is_long = pages >= SHORT_PAGES and began_s > unpaused_until_s
            pin_s = PIN_S_MAX if is_long else PIN_S_MIN
            missing = await fill(StoreChunks(key, list(roots), chunks, pin_s))
            self.copied += len(chunks)
            if missing.is_complete:
                return
            if is_long:
                await asyncio.sleep(min(self._clock_s() - began_s, PAUSE_S_MAX))
            # Most collections fit into one page, so the first read pins no chunks at the source.
            pin_s = pin_s if pages else 0
            read_request = ReadChunks(
                key, list(roots), missing.ids, missing.has_nothing, self.page_bytes_max, pin_s
            )
            chunks = await read(read_request) if missing.ids else []

    def running_copy_age_s(self, node: NodeId, key: bytes) -> float:
        """The age of the running copy of a key's chunks to `node`; 0 if there is none."""
        running = self._running.get((node, key))
        return 0.0 if running is None else self._clock_s() - running.began_s

    def lift_rate_limit(self, node: NodeId, key: bytes) -> None:
        """Lift the rate limit from the running copy of a key's chunks to `node`, if any."""
        if running := self._running.get((node, key)):
            running.paced.lift_rate_limit()

    async def copy_chunks_to(
        self,
        node: NodeId,
        key: bytes,
        roots: Roots,
        until_s: float = math.inf,
        first: Sequence[NodeId] = (),
        pace: TransferKind = TransferKind.NONE,
    ) -> None:
        """Copy all chunks under `roots` to a node, and protect them there from being freed.

        The node then accepts the key's root record. Copies of one key to one node run one after
        another, so each sends only the chunks that the previous one has not brought.

        Raises:
            ChunksMissing: no source has them, or the time is up (the copy then continues).
            DynamoError: the node has refused them.
        """
        while True:
            if (running := self._running.get((node, key))) is None:
                paced = ChunkCopyRateLimiter(
                    self._ctx, pace, self.on_pulled if node == self._ctx.me else None
                )
                running = _RunningCopy(roots, self._clock_s(), paced)
                self._tasks.spawn(self._run(node, key, running, first), "a copy of chunks")
                self._running[node, key] = running
            elif not pace:
                running.paced.lift_rate_limit()
            await self.wait_for_copy(node, key, until_s)
            if not running.ended.is_set():
                raise ChunksMissing(f"this large collection is being copied to {node}; try again")
            if running.roots == roots:
                return raise_if_error(running.error)

    async def wait_for_copy(self, node: NodeId, key: bytes, until_s: float = math.inf) -> bool:
        """Wait for the running copy of a key's chunks to `node`. Returns whether it succeeded."""
        if (running := self._running.get((node, key))) is None:
            return True
        ended = running.ended
        await (
            ended.wait()
            if until_s == math.inf
            else wait_for_event(ended, until_s - self._clock_s())
        )
        return running.error is None

    async def _run(
        self, node: NodeId, key: bytes, running: _RunningCopy, first: Sequence[NodeId]
    ) -> None:
        try:
            sources = sorted(self.chunk_sources(key, first), key=node.__eq__)

            async def read(request: ReadChunks) -> ChunksReply:
                bytes_max = self._slow_links.message_bytes(node, request.bytes_max)
                return await self.read_page(sources, replace(request, bytes_max=bytes_max))

            fill = partial(running.paced.store_page, partial(self.store_page_at, node))
            await self.copy(key, running.roots, partial(running.paced.read_page, read), fill)
            running.error = None
        except DynamoError as error:
            running.error = error.with_traceback(None)
        finally:
            del self._running[node, key]
            running.ended.set()

    async def fetch_all_chunks(
        self, key: bytes, roots: Roots, until_s: float = math.inf, first: Sequence[NodeId] = ()
    ) -> None:
        """Copy all chunks under `roots` to this node, and pin them (see `copy_chunks_to`)."""
        await self.copy_chunks_to(self._view.me, key, roots, until_s, first)

    async def fetch_chunks_if_quick(self, key: bytes, roots: Roots, until_s: float) -> bool:
        """Like `fetch_all_chunks`, but only wait briefly. Returns whether all chunks are here.

        It gives up when the copy has failed or has run for `QUICK_S`.
        """
        self.lift_rate_limit(self._view.me, key)
        if (left_s := QUICK_S - self.running_copy_age_s(self._view.me, key)) > 0:
            with suppress(DynamoError):
                await self.fetch_all_chunks(key, roots, min(until_s, self._clock_s() + left_s))
                return True
        return False

    # -- single chunks ---------------------------------------------------------------------------

    async def fetch_chunk(self, key: bytes, roots: Roots, chunk_id: ChunkId) -> None:
        """Fetch one chunk into the cache unless this node has it. Raises `ChunksMissing`."""
        if await self.store.engine.steps.run(self.store.chunks_of(key).find, chunk_id) is None:
            await self._read_ahead(key, roots, [chunk_id], self.chunk_sources(key), 0)
        else:
            await asyncio.sleep(0)

    async def run_fetching_missing_chunks(
        self, key: bytes, roots: Roots, work: Callable[[], _T], until_s: float
    ) -> _T:
        """Call `work` until it succeeds, and fetch the missing chunks after each failure.

        `work` runs as a restartable read (`storage/steps.py`), and must be able to continue after a
        chunk that it could not load.

        The chunks under `roots` stay pinned for some seconds, so that further calls find them.

        Raises:
            ChunksMissing: no source has a needed chunk, or the time is up.
        """
        run_step = self.store.engine.steps.run
        await run_step(pin_chunks, self.store.chunks_of(key), roots, PIN_S_MIN)
        sources = self.chunk_sources(key)
        misses = 0
        held = deque[tuple[ChunkId, bytes]](maxlen=READ_CHUNKS_IN_MEMORY_MAX)
        while True:
            try:
                return await run_step(work)
            except ChunksMissing as missing:
                if not (ids := missing.ids) or self._clock_s() >= until_s:
                    raise
            misses += 1
            await self._read_ahead(key, roots, ids, sources, misses)
            held += [
                (chunk_id, data) for chunk_id in ids if (data := self.store.cache.get(chunk_id))
            ]
            for chunk_id, data in held:
                self.store.cache.put(chunk_id, data)

    async def _read_ahead(
        self, key: bytes, roots: Roots, ids: Sequence[ChunkId], sources: list[NodeId], misses: int
    ) -> None:
        """Fetch chunks into the cache.

        `misses` says how often this read has lacked chunks. After many, the chunks below these in
        the trie are fetched too.
        """
        is_long = misses > SHORT_PAGES
        request = ReadChunks(
            key, list(roots), list(ids), is_long, self.page_bytes_max, PIN_S_MIN if is_long else 0
        )
        self.store.cache.receive((await self.read_page(sources, request)).chunks)

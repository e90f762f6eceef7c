"""Fetches the states of keys from a peer in batches, and merges them into the local copies.

A state is sent in the event loop iteration in which it is read, and merged in the iteration in
which it arrives. Tombstone collection relies on this: no old state may be kept in memory,
except by the rules for slow links (`peers/slow_links/`).

Both nodes charge every page to their rate limiter, the pacer. The peer does not delay its reply;
instead, the reply says how long to wait before the next request.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, count, takewhile
from typing import Any, Final

from dynamo.core.ids import NodeId
from dynamo.errors import (
    ChunksMissing,
    Corrupted,
    DeadlineExceeded,
    DynamoError,
    Overloaded,
    ProtocolError,
)
from dynamo.node.calls import Send, call, has_stored_state, in_background, raise_if_error
from dynamo.node.context import NodeContext
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.peers.large_states import SizeCheckedCallback
from dynamo.node.streaming.large_transfers import LargeTransferQueue
from dynamo.node.streaming.pipeline import BYTES_MAX, RepairPipeline
from dynamo.rpc.messages.anti_entropy import ReadStates, StatesReply
from dynamo.rpc.messages.base import R, Request
from dynamo.rpc.messages.chunks import TransferKind
from dynamo.rpc.messages.replicas import MISSING, CopyReply, ReplicaGet
from dynamo.storage.objects import ObjectStore

PAGE_KEYS_MAX: Final = 32
PAGE_BYTES_MAX: Final = 64 * 1024
"""The size limit of a page of states. Merging such a page takes the event loop about 1 ms."""

UNIT_BYTES: Final = 16 * 1024
"""How many bytes count as one unit of background work for the pacer.

It is small, so that work at the pacer's lowest rate does not slow requests down. The pacer measures
its baseline latency at that rate.
"""

PAUSE_S_MAX: Final = 10.0
"""The longest pause between two pages that the sending peer can ask for."""

ARRIVAL_WAIT_S_MAX: Final = 30.0
"""How long a fetch waits for a key that is already arriving over a slow link."""

ARRIVAL_POLL_S: Final = 0.25

PAGES_AT_ONCE: Final = 3
"""The usual count of requests for states, of each kind, to a distant peer (`pipeline.py`)."""

OVERSIZED_AT_ONCE: Final = 3
"""The most states above `USUAL_TIMEOUT_BYTES_MAX` that are fetched from distant peers at once."""

_States = list[tuple[bytes, bytes]]
"""Encoded keys with their states."""

FetchChunksAndMerge = Callable[[NodeId, _States, float, TransferKind], Awaitable[None]]
"""Fetches the chunks of large collections' states, then merges the states.

Arguments: the peer, the states, their arrival time, and which rate limit applies.
"""


class StatePuller(Part):
    """Fetches states from peers, and serves their requests for states.

    Attributes:
        page_bytes_max: the size limit for the keys or states in one message.
        pipeline: decides how many requests are in flight to a peer.
        pulled_bytes: the size of all keys, states and chunks that have arrived.
        on_chunks: called after each page of chunks, to report progress while one large key is being
            copied.
    """

    def __init__(
        self,
        ctx: NodeContext,
        objects: ObjectStore,
        send: Send,
        merge_chunked: FetchChunksAndMerge,
        pipeline: RepairPipeline,
    ) -> None:
        self.pipeline = pipeline
        self._oversized_slots = asyncio.Semaphore(OVERSIZED_AT_ONCE)
        self.page_bytes_max = min(PAGE_BYTES_MAX, ctx.config.siblings_bytes_max)
        self.pulled_bytes = 0
        self.on_chunks: list[Callable[[], None]] = []
        self._ctx = ctx
        self._objects = objects
        self._send = in_background(send)
        self._call_timeout_s = ctx.config.replica_timeout_s
        self._slow_links = ctx.slow_links
        self._fetch_chunks_and_merge = merge_chunked

    def handlers(self) -> Handlers:
        return {ReadStates: self._on_read}

    def record_chunk_page(self, size_bytes: int) -> None:
        """Count a page of chunks that has arrived for a state."""
        self.pulled_bytes += size_bytes
        for listener in self.on_chunks:
            listener()

    def _on_read(self, request: ReadStates, incoming: IncomingCall) -> None:
        respond = partial(
            self._objects.steps.run_and_respond, partial(self._states, request), incoming.respond
        )
        large = self._objects.large
        small = takewhile(lambda key: key not in large, request.keys[:PAGE_KEYS_MAX])
        self._objects.prefetch(small, self.page_bytes_max, respond)

    def _states(self, request: ReadStates) -> StatesReply:
        states: list[bytes] = []
        free_bytes = self.page_bytes_max
        for key in request.keys[:PAGE_KEYS_MAX]:
            size_bytes = self._objects.large.size_bytes(key)
            if size_bytes <= free_bytes:
                state = self._objects.get(key) or MISSING
                size_bytes = len(state)
            if size_bytes > free_bytes:
                # A state larger than a page is charged to the pacer now; the peer fetches it
                # separately. That works for any state, so an outdated size is harmless.
                units = state_cost_units(states) if states else size_bytes / UNIT_BYTES
                return StatesReply(states, self._charge_ms(request, units))
            free_bytes -= size_bytes
            states.append(state)
        return StatesReply(states, self._charge_ms(request, state_cost_units(states)))

    async def pull(
        self,
        peer: NodeId,
        keys: Sequence[bytes],
        pace: TransferKind = TransferKind.REPAIR,
        large_transfers: LargeTransferQueue | None = None,
    ) -> int:
        """Durably merge a peer's states of these keys. Returns how many of the keys it held.

        Concurrent calls that share `large_transfers` take turns with states that exceed a page.

        Raises:
            DynamoError: the peer did not reply, a state is malformed, or the write failed.
        """
        large_transfers = large_transfers or LargeTransferQueue()
        pulled = start = 0
        state_bytes = self.page_bytes_max
        while page := self._next_page(keys, start, self._page_keys_max(peer, state_bytes)):
            await self._warm_local_copies(peer, page)
            request = ReadStates(page, pace is TransferKind.REBUILD)
            held = await self.ask_and_merge(peer, request, partial(_states_in, page), pace)
            states = held.states
            if not states:
                states = [await large_transfers.run(partial(self.pull_large, peer, page[0], pace))]
            start += len(states)
            pulled += len(states) - states.count(MISSING)
            units = state_cost_units(states)
            state_bytes = sum(map(len, states)) // len(states)
            del states  # do not keep a large state in memory during the pause
            if pause_ms := max(self._charge_ms(request, units), held.pause_ms):
                await asyncio.sleep(min(pause_ms / 1000, PAUSE_S_MAX))
        return pulled

    async def _warm_local_copies(self, peer: NodeId, keys: list[bytes]) -> None:
        """Read keys into the page cache, if their states may arrive too late to wait for that."""
        fetcher = self._objects.fetcher
        if self._slow_links.link_to(peer) and any(map(fetcher.would_wait, keys)):
            await fetcher.fetch_for_write(keys, self._ctx.clock_s() + self._call_timeout_s)

    def _page_keys_max(self, peer: NodeId, state_bytes: int) -> int:
        """How many states of this size to request at once."""
        link_bytes = self._slow_links.message_bytes(peer, self.page_bytes_max)
        if link_bytes == self.page_bytes_max:
            return PAGE_KEYS_MAX  # the peer ends the page at this size
        return min(max(link_bytes // max(state_bytes, 1), 1), PAGE_KEYS_MAX)

    def _next_page(self, keys: Sequence[bytes], start: int, keys_max: int) -> list[bytes]:
        """The next keys to request. A merge reads the local copy, so at most one may be large."""
        page = []
        for key in keys[start : start + keys_max]:
            page.append(key)
            if key in self._objects.large:
                break
        return page

    async def pull_large(self, peer: NodeId, key: bytes, pace: TransferKind) -> bytes:
        """Fetch and merge one state of any size, and return it or `MISSING`.

        Only the chunks of a large collection are rate-limited here. A state that another node has
        sent meanwhile counts as `MISSING`.
        """

        def states_in(held: CopyReply) -> _States:
            return [] if held.data == MISSING else [(key, held.data)]

        request = ReplicaGet(key, stands_in_for="", version_only=False)
        fetch = partial(self.ask_and_merge, peer, request, states_in, pace)
        try:
            if self._slow_links.link_to(peer) and await self._has_arrived_otherwise(peer, key):
                return MISSING
            if not self.pipeline.is_distant(peer):
                return (await fetch()).data
            # Many fetches run at once, and any of them may find a state of the maximum size.
            with suppress(Overloaded):
                return (await fetch(declines_oversized=True)).data
            async with self._oversized_slots:
                return (await fetch()).data
        except Corrupted:
            return MISSING

    async def _has_arrived_otherwise(self, peer: NodeId, key: bytes) -> bool:
        """Whether this node has a peer's state, once any running transfer of the key has ended.

        Raises:
            Overloaded: that transfer is still running.
            DynamoError: the peer did not reply.
        """
        until_s = self._ctx.clock_s() + ARRIVAL_WAIT_S_MAX
        while self._slow_links.is_arriving(key):
            if self._ctx.clock_s() >= until_s:
                raise Overloaded("the key is still being received over a slow link")
            await asyncio.sleep(ARRIVAL_POLL_S)
        timeout_s = self._call_timeout_s
        request = ReplicaGet(key, stands_in_for="", version_only=True)
        clock = (await call(self._send, peer, request, timeout_s)).data
        if clock == MISSING or self._objects.is_lost(key):
            return False
        return await has_stored_state(self._send, self._ctx.me, key, clock, timeout_s)

    def _charge_ms(self, request: ReadStates, units: float) -> int:
        """Charge a page to this node's pacer. Returns how long to wait before the next one."""
        pace = TransferKind.REBUILD if request.is_rebuild else TransferKind.REPAIR
        return charge_transfer_ms(self._ctx, pace, units)

    async def ask_and_merge(
        self,
        peer: NodeId,
        request: Request[R],
        states_in: Callable[[R], _States],
        pace: TransferKind,
        *,
        declines_oversized: bool = False,
    ) -> R:
        """Ask a peer, and return its reply once the states in it are merged and on disk.

        Chunks of large collections are fetched under the rate limit `pace`. The caller must count
        the states themselves as background work.

        Raises:
            Overloaded: with `declines_oversized`, the state exceeds `USUAL_TIMEOUT_BYTES_MAX`.
            DynamoError: the peer did not reply, a state is malformed, or the write failed.
        """
        async with self.pipeline.slot(peer, type(request), PAGES_AT_ONCE):
            return await self._ask_and_merge(peer, request, states_in, pace, declines_oversized)

    async def _ask_and_merge(
        self,
        peer: NodeId,
        request: Request[R],
        states_in: Callable[[R], _States],
        pace: TransferKind,
        declines_oversized: bool,
    ) -> R:
        ended: asyncio.Future[R | DynamoError] = asyncio.get_running_loop().create_future()
        clock_s = asyncio.get_running_loop().time
        until_s = clock_s() + self._call_timeout_s
        refused: list[tuple[R, float]] = []
        merge_attempts = count()

        def end(outcome: R | DynamoError) -> None:
            if not ended.done():  # otherwise the caller was cancelled
                ended.set_result(outcome)

        def on_reply(_node: NodeId, reply: R | DynamoError) -> None:
            if isinstance(reply, DynamoError):
                end(reply)
                return
            try:
                states = states_in(reply)
            except DynamoError as error:
                end(error)
                return
            size_bytes = sum(map(len, chain.from_iterable(states)))
            self.pulled_bytes += size_bytes
            self.pipeline.record_size(peer, type(request), size_bytes)
            step = partial(merge, reply, states, arrived_s := clock_s())
            # A page is late if it has waited for a slow link. It is cheap to fetch again.
            if arrived_s < until_s or size_bytes <= self.page_bytes_max:
                self._objects.steps.start(step, until_s)
            else:  # a large state, whose transfer was allowed to exceed the usual timeout
                step()

        def merge(reply: Any, states: _States, arrived_s: float) -> None:  # noqa: ANN401  an `R`
            try:
                # Reject a state that waited too long: the key's tombstone may have been purged in
                # the meantime, and merging the state would resurrect the value.
                is_restart = next(merge_attempts) > 0
                if (arrived_s < until_s or is_restart) and until_s <= clock_s():
                    raise DeadlineExceeded(definite=True)
                self._objects.fetcher.require_cached([key for key, _ in states])
                self._objects.merge_batch(states, lambda error: end(error or reply))
            except ChunksMissing:
                refused.append((reply, arrived_s))
                end(reply)
            except DynamoError as error:
                end(error)

        checked = SizeCheckedCallback(on_reply)
        checked.accepts_size = lambda _size_bytes: not declines_oversized
        self._send(peer, request, self._call_timeout_s, checked)
        answer = raise_if_error(await ended)
        for reply, arrived_s in refused:
            # Chunks have no size limit, so they count as the largest possible step.
            self.pipeline.record_size(peer, type(request), BYTES_MAX)
            await self._fetch_chunks_and_merge(peer, states_in(reply), arrived_s, pace)
        return answer


def _states_in(keys: Sequence[bytes], held: StatesReply) -> _States:
    if len(held.states) > len(keys):
        raise ProtocolError(f"invalid reply: got {len(held.states)} states for {len(keys)} keys")
    return [(key, state) for key, state in zip(keys, held.states, strict=False) if state != MISSING]


def charge_transfer_ms(ctx: NodeContext, pace: TransferKind, units: float) -> int:
    """Charge a page of states or chunks to the pacer. Returns how long to wait before the next."""
    if pace is TransferKind.REPAIR:
        return ctx.pacer.charge_and_get_pause_ms(units)
    rate_min = (
        ctx.config.refill_bytes_per_s_min / UNIT_BYTES if pace is TransferKind.REBUILD else 0.0
    )
    return ctx.pacer.charge_copy_get_pause_ms(units, rate_min) if pace else 0


def state_cost_units(states: Sequence[bytes]) -> float:
    """The cost, in pacer units, of reading or storing these states or chunks."""
    return max(len(states) / PAGE_KEYS_MAX, sum(map(len, states)) / UNIT_BYTES)

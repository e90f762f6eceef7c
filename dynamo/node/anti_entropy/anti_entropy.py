"""Anti-entropy: compares this node's data with its peers', and repairs differences (Dynamo 4.7).

Periodically, and immediately after a node returns or a partition move ends, this node compares its
hash trees with those of the next peer that it shares partitions with (`comparison.py`). For each
key that differs, both clocks are read, and each side is sent what it lacks. This finds everything
that hints and read repair have missed, and restores keys whose records are damaged or lost. A node
is skipped while it is receiving its missing data in bulk (`stores/catch_up.py`).

A key's state is sent in the event loop iteration in which it is read, and merged in the iteration
in which it arrives. Tombstone collection relies on this: no old state may be kept in memory,
except by the rules for slow links (`peers/slow_links/`).
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import TypeVar

from dynamo.core.ids import NodeId
from dynamo.core.versioning.siblings import DottedVersionVector
from dynamo.errors import (
    ChunksMissing,
    CodecError,
    Corrupted,
    DynamoError,
    Overloaded,
    PeerError,
    StorageError,
)
from dynamo.node.anti_entropy.comparison import (
    ANY_N,
    KEYS_PAGE_BYTES_MAX,
    Ask,
    DifferingKey,
    HashTreeRequestHandler,
    TreeComparison,
)
from dynamo.node.calls import (
    Send,
    call,
    decode_clock_reply,
    in_background,
    raise_if_error,
    send_state,
)
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.stores.catch_up import QUIET_S
from dynamo.node.stores.stores import Stores
from dynamo.node.streaming.large_transfers import LargeTransferQueue
from dynamo.node.streaming.pipeline import STEPS_MAX, ConcurrentSteps
from dynamo.node.streaming.state_puller import StatePuller
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.messages.anti_entropy import ListTreeKeys, ReadTrees, TreeDigests
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.replicas import ReplicaGet, ReplicaPut

log = logging.getLogger(__name__)

KEYS_AT_ONCE = 16
"""Number of keys that are repaired concurrently. Large states are transferred one at a time."""

KEYS_MAX = 10_000
"""Maximum keys per exchange with one peer. The rest wait until the other peers have had a turn."""

EXCHANGE_S_MAX = 60.0
"""Time limit for an anti-entropy exchange, so that a slow one does not keep other peers waiting."""

LATE_STEP_S = 1.0
"""A step of a comparison that takes this long has probably waited behind another node's repair."""

RECONNECT_S = 1.5
RESUMPTIONS_MAX = 3
"""How often in a row a step is repeated on a slow link, each time after waiting `RECONNECT_S`."""

_T = TypeVar("_T")


class AntiEntropy(Part):
    """Compares this node with its peers."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        stores: Stores,
        send: Send,
        is_serving: Callable[[], bool],
        answers: HashTreeRequestHandler,
        puller: StatePuller,
    ) -> None:
        self._view = view
        self._trees = stores.trees
        self._answers = answers
        self._objects = stores.objects
        self._puller = puller
        self._send = in_background(send)
        self._pipeline = puller.pipeline
        self._pacer = ctx.pacer
        self._counters = ctx.counters
        self._rng = ctx.rng
        self._switches = ctx.repairs
        self._is_serving = is_serving
        self._interval_s = ctx.config.anti_entropy_interval_s
        self._call_timeout_s = ctx.config.replica_timeout_s
        self._slow_links = ctx.slow_links
        self._wake = asyncio.Event()
        self._reachable: set[NodeId] = set()
        self._due: list[NodeId] = []
        self._last_peer = NodeId("")
        view.on_return.append(self._wake.set)
        view.on_placement.append(self._on_placement)

    def jobs(self) -> Mapping[str, Job]:
        return {"anti-entropy": self.sync_with_next_peer}

    # -- scheduling ------------------------------------------------------------------------------

    async def sync_with_next_peer(self) -> None:
        """Sync with the next peer. If no other peer is due, wait for the interval or an event."""
        if not self._switches.anti_entropy:
            self._reachable.clear()  # so that every peer is compared once it is enabled
            await asyncio.sleep(self._interval_s)
            return
        if self._answers.catch_up_tracker.is_active:
            self._reachable.clear()  # so that every peer is compared once the bulk data has arrived
            await asyncio.sleep(QUIET_S)
            return
        self._wake.clear()
        self._add_returned()
        if self._is_serving():
            peer = self._next_peer()
            if peer is not None and (
                await self.compare_and_repair(peer) or self._answers.catch_up_tracker.is_active
            ):
                self._due.append(peer)
        if not self._due or not self._is_serving():
            await wait_for_event(self._wake, self._interval_s)

    def _on_placement(self) -> None:
        if self._view.placement.targets and self._reachable:
            # Do not queue all peers: a partition move changes the placement many times, and
            # compares the moving partitions itself.
            return
        self._reachable.clear()
        self._wake.set()

    def _add_returned(self) -> None:
        """Queue an exchange with each peer that became reachable, or all after a rebalance."""
        reachable = self._view.reachable & self._view.co_replicas()
        self._due += sorted(reachable - self._reachable - set(self._due))
        self._reachable = reachable

    def _next_peer(self) -> NodeId | None:
        while self._due:
            peer = self._due.pop(0)
            if peer in self._view.reachable:
                return peer
        peers = sorted(self._view.reachable & self._view.co_replicas())
        later = [peer for peer in peers if peer > self._last_peer]
        self._last_peer = next(iter(later or peers), self._view.me)
        return self._last_peer if peers else None

    # -- exchanges -------------------------------------------------------------------------------

    async def compare_and_repair(self, peer: NodeId) -> bool:
        """Compare with a peer, and repair differences on both sides.

        Returns:
            Whether some differences were left for another exchange.
        """
        try:
            async with asyncio.timeout(EXCHANGE_S_MAX):
                left = await self._exchange(peer)
        except TimeoutError:
            return True
        except DynamoError as error:
            self._counters.exchanges_failed += 1
            log.info(
                "anti-entropy exchange ended early", extra={"peer": peer, "reason": str(error)}
            )
            return False
        self._counters.exchanges += 1
        return left

    async def _exchange(self, peer: NodeId) -> bool:
        room = KEYS_MAX
        waiting = set(self._trees.n_vals()) or {ANY_N}
        compared: set[int] = set()
        while waiting:
            n = min(waiting)
            compared.add(n)
            comparison = self.new_comparison(peer, n)
            pages = comparison.find_differences()
            async with contextlib.aclosing(pages), ConcurrentSteps() as groups:
                async for page in pages:
                    if not self._switches.anti_entropy:
                        return True
                    current = [
                        difference
                        for difference in page
                        if not self._objects.is_flushed(difference.key)
                    ]
                    await self._repair_page(peer, current, groups)
                    room -= len(page)
                    if room <= 0:
                        return True
            waiting = (waiting | comparison.ns) - compared
        return False

    def new_comparison(self, peer: NodeId, n: int) -> TreeComparison:
        """A new hash tree comparison with a peer, over the keys whose `n_val` is `n`."""
        return TreeComparison(
            self._ask_myself,
            self._request_functions(peer),
            n,
            self._answers.common_partitions_with(peer, n),
            partitions_in_all=self._view.ring.partitions,
            storage_key=self._trees.index.storage_key,
            turn=self._rng.randrange(2**32),
            admit=self._pacer.admit,
            epoch=self._view.ring.epoch,
            requests_at_once=lambda size_bytes: self._pipeline.steps(peer, 1, size_bytes),
            page_bytes=partial(self._slow_links.message_bytes, peer, KEYS_PAGE_BYTES_MAX),
        )

    async def _ask_myself(self, request: ReadTrees | ListTreeKeys) -> Reply:
        if isinstance(request, ReadTrees):
            return self._answers.tree_digests(request)
        return await self._objects.steps.run(self._answers.list_keys, request)

    def _request_functions(self, peer: NodeId) -> Ask:
        async def ask(request: ReadTrees | ListTreeKeys) -> Reply:
            step = partial(call, self._send, peer, request, self._call_timeout_s)
            clock_s = asyncio.get_running_loop().time
            began_s = clock_s()
            reply: Reply = await self._resuming(peer, step)
            if clock_s() - began_s > LATE_STEP_S:  # a value sent whole would block the link again
                self._slow_links.begin_measuring(peer)
            if isinstance(reply, TreeDigests):
                self._counters.exchange_hashes_in += len(reply.digests)
            return reply

        return ask

    async def _resuming(self, peer: NodeId, step: Callable[[], Awaitable[_T]]) -> _T:
        """Run a step of an exchange, and repeat it if a slow link has lost its connection.

        A new exchange would first compare the trees again, which takes many round trips.
        """
        for _ in range(RESUMPTIONS_MAX):
            try:
                return await step()
            except PeerError:
                if not self._slow_links.link_to(peer):
                    raise
            await asyncio.sleep(RECONNECT_S)
        return await step()

    # -- keys ------------------------------------------------------------------------------------

    async def _repair_page(
        self, peer: NodeId, differences: list[DifferingKey], groups: ConcurrentSteps
    ) -> None:
        """Repair a page of keys: in order on a fast local link, and otherwise in random groups.

        Several exchanges can be repairing the same keys. If each follows its own order, and checks
        a key just before sending it, few values cross the slow link twice.
        """
        if not self._slow_links.link_to(peer) and not self._pipeline.is_distant(peer):
            await self._repair_all(peer, differences)
            return
        self._rng.shuffle(differences)
        for group in self._batches_of(differences):
            repair = self._resuming(peer, partial(self._repair_group, peer, group))
            await groups.start(repair, partial(self._groups_at_once, peer, group))

    def _groups_at_once(self, peer: NodeId, group: Sequence[DifferingKey]) -> int:
        """How many such groups to repair concurrently. The puller limits what it fetches."""
        held = [difference.key for difference in group if difference.ours]
        small_bytes = self._pipeline.expected_bytes(peer, ReplicaPut)
        size_bytes = sum(self._objects.large.size_bytes(key) or small_bytes for key in held)
        # Each key that is held here needs a call of its own. Missing keys share one.
        return min(self._pipeline.steps(peer, 1, size_bytes), STEPS_MAX // max(len(held), 1))

    async def _repair_group(self, peer: NodeId, group: Sequence[DifferingKey]) -> None:
        """Repair keys. One that was missing here and has arrived meanwhile is compared instead."""
        current = []
        for difference in group:
            has_arrived = False
            if not difference.ours:
                with contextlib.suppress(StorageError):
                    clock = await self._objects.steps.run(self._objects.clock, difference.key)
                    has_arrived = bool(clock)
            current.append(
                difference._replace(ours=difference.theirs) if has_arrived else difference
            )
        await self._repair_all(peer, current)

    async def _repair_all(self, peer: NodeId, differences: Sequence[DifferingKey]) -> None:
        """Repair all keys that can be repaired.

        Raises:
            PeerError: the peer is unreachable.
            Overloaded: the peer or this node is overloaded.
        """
        large_transfers = LargeTransferQueue()
        # Fetch locally missing keys in pages. If a page fails, each key is retried individually.
        with contextlib.suppress(ChunksMissing, CodecError, Overloaded, StorageError):
            lacking = [difference.key for difference in differences if not difference.ours]
            await self._pull(peer, lacking, large_transfers)
            self._counters.exchange_keys_compared += len(lacking)
            differences = [difference for difference in differences if difference.ours]
        for batch in self._batches_of(differences):
            await self._pacer.admit(len(batch))
            self._counters.exchange_keys_compared += len(batch)
            outcomes = await asyncio.gather(
                *(self._repair(peer, difference, large_transfers) for difference in batch),
                return_exceptions=True,
            )
            for outcome in outcomes:
                if isinstance(outcome, PeerError | Overloaded):
                    raise_if_error(outcome)
                if isinstance(outcome, DynamoError):
                    self._counters.exchange_keys_failed += 1
                    _log_failure(peer, outcome)
                elif isinstance(outcome, BaseException):
                    raise outcome

    def _batches_of(self, differences: Sequence[DifferingKey]) -> Iterator[list[DifferingKey]]:
        """Group keys for concurrent repair, with at most one large local object in each group."""
        batch: list[DifferingKey] = []
        for difference in differences:
            batch.append(difference)
            if len(batch) == KEYS_AT_ONCE or difference.key in self._objects.large:
                yield batch
                batch = []
        if batch:
            yield batch

    async def _repair(
        self, peer: NodeId, difference: DifferingKey, large_transfers: LargeTransferQueue
    ) -> None:
        """Send each side the versions of a key that it lacks.

        Raises:
            DynamoError: the peer or the disk failed.
        """
        key = difference.key
        if not difference.theirs:
            await self._push(peer, key, large_transfers)
        elif not difference.ours:
            await self._pull(peer, [key], large_transfers)
        else:
            theirs = await self._clock_at(peer, key)
            ours = await self._objects.steps.run(self._clock, key)
            lacking = not ours.covers(theirs)
            ahead = not theirs.covers(ours)
            if lacking:
                await self._pull(peer, [key], large_transfers)
            if ahead:
                await self._push(peer, key, large_transfers)
            if not lacking and not ahead:
                # The digests differed but the clocks are equal, so the key was probably being
                # written. Otherwise a hash tree entry is wrong: check ours, as the peer will check
                # its own.
                await self._objects.steps.run(self._check_later, key)

    def _check_later(self, key: bytes) -> None:
        self._trees.recheck_entry_if_stale(key, self._objects.summary(key))

    def _clock(self, key: bytes) -> DottedVersionVector:
        return decode_clock_reply(self._objects.clock(key) or b"")

    async def _clock_at(self, peer: NodeId, key: bytes) -> DottedVersionVector:
        request = ReplicaGet(key, stands_in_for="", version_only=True)
        try:
            held = await call(self._send, peer, request, self._call_timeout_s)
        except Corrupted:  # the record is damaged there, so the peer lacks everything
            return DottedVersionVector(entries={})
        return decode_clock_reply(held.data)

    async def _has_state(self, peer: NodeId, key: bytes) -> bool:
        """Whether a peer has all that this node has of a key."""
        theirs = await self._clock_at(peer, key)
        return theirs.covers(await self._objects.steps.run(self._clock, key))

    async def _pull(
        self, peer: NodeId, keys: Sequence[bytes], large_transfers: LargeTransferQueue
    ) -> None:
        pulled = await self._puller.pull(peer, keys, large_transfers=large_transfers)
        self._counters.exchange_keys_pulled += pulled

    async def _push(self, peer: NodeId, key: bytes, large_transfers: LargeTransferQueue) -> None:
        if key in self._objects.large:
            await large_transfers.run(partial(self._read_and_send, peer, key))
        else:
            await self._read_and_send(peer, key)

    async def _read_and_send(self, peer: NodeId, key: bytes) -> None:
        # On a slow link, the peer or a third node has often been quicker than this exchange.
        if self._slow_links.link_to(peer) and await self._has_state(peer, key):
            return
        fetcher = self._objects.fetcher
        now_s = asyncio.get_running_loop().time()
        if fetcher.would_wait(key) and not await fetcher.fetch_for_write(
            [key], now_s + self._call_timeout_s
        ):
            return  # the disk is too slow; the next comparison finds the key again
        state = self._objects.get(key)
        if state is None:
            return
        self._pipeline.record_size(peer, ReplicaPut, len(state))
        await send_state(self._send, peer, key, state, self._call_timeout_s)
        self._counters.exchange_keys_pushed += 1


def _log_failure(peer: NodeId, error: DynamoError) -> None:
    if isinstance(error, CodecError):
        log.error("replica reply does not decode", extra={"peer": peer, "reason": str(error)})
    else:
        log.debug("key repair failed", extra={"peer": peer, "reason": str(error)})

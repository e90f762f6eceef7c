"""Anti-entropy: compares this node's data with its peers', and repairs differences (Dynamo 4.7).

At an interval, and immediately after a node returns or the ring changes, this node compares its
hash trees with those of the next peer that it shares partitions with (`comparison.py`). For each
key that differs, both clocks are read, and each side is sent what it lacks. This finds everything
that hints and read repair have missed, restores keys whose records are damaged, and fills new
replicas when partitions move.

A state is sent in the same turn of the event loop in which it is read, and merged in the turn in
which it arrives. Forgetting deleted keys relies on this: no old state may be kept in memory.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable, Mapping, Sequence

from dynamo.core.codec import clock_of, decode_clock
from dynamo.core.ids import NodeId
from dynamo.core.siblings import Clock
from dynamo.errors import (
    CodecError,
    Corrupted,
    DynamoError,
    Overloaded,
    PeerError,
    ProtocolError,
    StorageError,
)
from dynamo.node.calls import Send, call, give, held_clock
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.pacing import Pacer
from dynamo.node.part import Handlers, Job, Part, answered_by
from dynamo.node.repair.comparison import ANY_N, Ask, Comparison, Difference, TreeAnswers
from dynamo.node.stats import Counters
from dynamo.rpc.failures import to_error
from dynamo.rpc.messages import (
    MISSING,
    Failed,
    Held,
    ListTreeKeys,
    ReadStates,
    ReadTrees,
    ReplicaGet,
    Reply,
    StatesHeld,
    TreeDigests,
)
from dynamo.storage.objects import ObjectStore
from dynamo.storage.trees import Trees

log = logging.getLogger(__name__)

KEYS_AT_ONCE = 16
"""Number of keys that are repaired at the same time."""

PAGE_KEYS_MAX = 64
PAGE_BYTES_MAX = 2**16
"""Keys that this node lacks are copied page by page. To merge one takes the event loop 1 ms."""

KEYS_MAX = 10_000
"""Maximum number of keys in one exchange. The rest is done after exchanges with the other peers."""

EXCHANGE_S_MAX = 60.0
"""Time limit for one exchange, so that the other peers get their turn even at the slowest pace."""


class AntiEntropy(Part):
    """Compares this node with its peers.

    Attributes:
        on_whole: called with a peer after all shared keys were compared and repaired, and with the
            epoch that both knew when this began.
    """

    def __init__(
        self,
        view: ClusterView,
        trees: Trees,
        answers: TreeAnswers,
        objects: ObjectStore,
        send: Send,
        pacer: Pacer,
        counters: Counters,
        rng: random.Random,
        *,
        is_serving: Callable[[], bool],
        is_on: bool,
        interval_s: float,
        call_timeout_s: float,
    ) -> None:
        """Compare nothing yet. If it is not `is_on`, only moves of partitions are done."""
        self.on_whole: list[Callable[[NodeId, int], None]] = []
        self._view = view
        self._trees = trees
        self._answers = answers
        self._objects = objects
        self._send = send
        self._pacer = pacer
        self._counters = counters
        self._rng = rng
        self._is_serving = is_serving
        self._is_on = is_on
        self._interval_s = interval_s
        self._call_timeout_s = call_timeout_s
        self._wake = asyncio.Event()
        self._reachable: set[NodeId] = set()
        self._due: list[NodeId] = []
        self._last_peer = NodeId("")
        view.on_return.append(self._wake.set)
        view.on_placement.append(self._on_placement)

    def handlers(self) -> Handlers:
        return {ReadStates: answered_by(self.states)}

    def jobs(self) -> Mapping[str, Job]:
        return {"anti-entropy": self.step}

    # -- when ------------------------------------------------------------------------------------

    async def step(self) -> None:
        """Exchange with the next peer. If no other is due, wait for the interval or an event."""
        self._wake.clear()
        self._add_returned()
        if self._is_serving() and self._is_needed:
            peer = self._next_peer()
            if peer is not None and await self.exchange(peer):
                self._due.append(peer)
        if not self._due or not self._is_serving() or not self._is_needed:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._interval_s):
                    await self._wake.wait()

    @property
    def _is_needed(self) -> bool:
        placement = self._view.ring.placement
        return self._is_on or bool(placement is not None and placement.targets)

    def _on_placement(self) -> None:
        self._reachable.clear()
        self._wake.set()

    def _add_returned(self) -> None:
        """Nodes that returned are due immediately; after a change of the ring, all nodes are."""
        reachable = self._view.reachable & self._view.partners()
        self._due += sorted(reachable - self._reachable - set(self._due))
        self._reachable = reachable

    def _next_peer(self) -> NodeId | None:
        while self._due:
            peer = self._due.pop(0)
            if peer in self._view.reachable:
                return peer
        peers = sorted(self._view.reachable & self._view.partners())
        later = [peer for peer in peers if peer > self._last_peer]
        self._last_peer = next(iter(later or peers), self._view.me)
        return self._last_peer if peers else None

    # -- exchanges -------------------------------------------------------------------------------

    async def exchange(self, peer: NodeId) -> bool:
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
            log.info("an exchange ended early", extra={"peer": peer, "reason": str(error)})
            return False
        self._counters.exchanges += 1
        return left

    async def _exchange(self, peer: NodeId) -> bool:
        epoch = self._view.ring.epoch
        room = KEYS_MAX
        is_whole = True
        waiting = set(self._trees.ns()) or {ANY_N}
        compared: set[int] = set()
        while waiting:
            n = min(waiting)
            compared.add(n)
            comparison = self.comparison(peer, n)
            pages = comparison.differences()
            async with contextlib.aclosing(pages):
                async for page in pages:
                    is_whole &= await self._repair_all(peer, page)
                    room -= len(page)
                    if room <= 0:
                        return True
            is_whole &= comparison.is_whole
            waiting = (waiting | comparison.ns) - compared
        if is_whole:
            for callback in self.on_whole:
                callback(peer, epoch)
        return False

    def comparison(self, peer: NodeId, n: int) -> Comparison:
        """A comparison with a peer, over the keys with n replicas."""
        return Comparison(
            self._ask_myself,
            self._asks(peer),
            n,
            self._answers.shared_with(peer, n),
            partitions_in_all=self._view.ring.partitions,
            place=self._trees.index.place,
            turn=self._rng.randrange(2**32),
            admit=self._pacer.admit,
            epoch=self._view.ring.epoch,
        )

    async def _ask_myself(self, request: ReadTrees | ListTreeKeys) -> Reply:
        if isinstance(request, ReadTrees):
            return self._answers.digests(request)
        return self._answers.list_keys(request)

    def _asks(self, peer: NodeId) -> Ask:
        async def ask(request: ReadTrees | ListTreeKeys) -> Reply:
            reply = await call(self._send, peer, request, self._call_timeout_s)
            if isinstance(reply, TreeDigests):
                self._counters.exchange_hashes_in += len(reply.digests)
            return reply

        return ask

    # -- keys ------------------------------------------------------------------------------------

    async def _repair_all(self, peer: NodeId, differences: Sequence[Difference]) -> bool:
        """Repair all keys that can be repaired. Returns whether these are all.

        Raises:
            PeerError: the peer is lost.
            Overloaded: the peer or this node is overloaded.
        """
        all_repaired = True
        lacking = [difference.key for difference in differences if not difference.ours]
        copied = await self._copy(peer, lacking)
        differences = [one for one in differences if one.key not in copied]
        for start in range(0, len(differences), KEYS_AT_ONCE):
            batch = differences[start : start + KEYS_AT_ONCE]
            await self._pacer.admit(len(batch))
            self._counters.exchange_keys_compared += len(batch)
            outcomes = await asyncio.gather(
                *(self._repair(peer, difference) for difference in batch), return_exceptions=True
            )
            for outcome in outcomes:
                if isinstance(outcome, PeerError | Overloaded):
                    raise outcome
                if isinstance(outcome, DynamoError):
                    all_repaired = False
                    self._counters.exchange_keys_failed += 1
                    _log_failure(peer, outcome)
                elif isinstance(outcome, BaseException):
                    raise outcome
        return all_repaired

    async def _copy(self, peer: NodeId, keys: Sequence[bytes]) -> set[bytes]:
        """Copy keys that this node lacks. Returns those that are on its disk now.

        Raises:
            DynamoError: the peer did not answer, or the disk refused.
        """
        copied: set[bytes] = set()
        after = 0
        while after < len(keys):
            page = keys[after : after + PAGE_KEYS_MAX]
            await self._pacer.admit(len(page))
            stored = await self._copy_page(peer, page)
            copied.update(page[:stored])
            after += max(stored, 1)  # a key that is not sent in a page is repaired by itself
        self._counters.exchange_keys_compared += len(copied)
        self._counters.exchange_keys_pulled += len(copied)
        return copied

    async def _copy_page(self, peer: NodeId, keys: Sequence[bytes]) -> int:
        """Copy the first of these keys. Returns how many came."""
        ended: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        waiting = 0

        def on_reply(_node: NodeId, reply: Reply | DynamoError) -> None:
            """Merge the states in the turn in which they arrive."""
            nonlocal waiting
            if isinstance(reply, DynamoError | Failed):
                _fail(ended, to_error(reply) if isinstance(reply, Failed) else reply)
                return
            if not isinstance(reply, StatesHeld) or len(reply.states) > len(keys):
                _fail(ended, ProtocolError("no answer to a read of states"))
                return
            count = len(reply.states)

            def stored(error: StorageError | None) -> None:
                nonlocal waiting
                waiting -= 1
                if error is not None:
                    _fail(ended, error)
                elif not waiting and not ended.done():
                    ended.set_result(count)

            waiting = 1
            for key, state in zip(keys, reply.states, strict=False):
                if state == MISSING:
                    continue
                waiting += 1
                try:
                    self._objects.merge(key, state, stored)
                except DynamoError as error:
                    _fail(ended, error)
                    return
            stored(None)

        self._send(peer, ReadStates([*keys]), self._call_timeout_s, on_reply)
        return await ended

    def states(self, request: ReadStates) -> StatesHeld:
        """The answer to a peer that copies keys."""
        found: list[bytes] = []
        size_bytes = 0
        for key in request.keys[:PAGE_KEYS_MAX]:
            try:
                state = self._objects.get(key) or MISSING
            except Corrupted:
                break
            size_bytes += len(state)
            if size_bytes > PAGE_BYTES_MAX:
                break
            found.append(state)
        return StatesHeld(found)

    async def _repair(self, peer: NodeId, difference: Difference) -> None:
        """Send each side what it lacks of a key.

        Raises:
            DynamoError: the peer or the disk failed.
        """
        key = difference.key
        if not difference.theirs:
            await self._push(peer, key)
        elif not difference.ours:
            await self._pull(peer, key)
        else:
            theirs, ours = await self._clock_at(peer, key), self._clock(key)
            lacking, ahead = not ours.covers(theirs), not theirs.covers(ours)
            if lacking:
                await self._pull(peer, key)
            if ahead:
                await self._push(peer, key)
            if not lacking and not ahead:
                # The key was probably being written. Otherwise an index entry is wrong: here, or on
                # the other side, which will notice when it compares.
                self._trees.check_later(key, self._objects.get(key))

    def _clock(self, key: bytes) -> Clock:
        state = self._objects.get(key)
        return Clock(entries={}) if state is None else decode_clock(clock_of(state))

    async def _clock_at(self, peer: NodeId, key: bytes) -> Clock:
        asked = ReplicaGet(key, "", True)
        try:
            held = await call(self._send, peer, asked, self._call_timeout_s)
        except Corrupted:  # the record is damaged there, so the peer lacks everything
            return Clock(entries={})
        if not isinstance(held, Held):
            raise ProtocolError("no answer to a read")
        return held_clock(held.data)

    async def _push(self, peer: NodeId, key: bytes) -> None:
        state = self._objects.get(key)
        if state is None:
            return
        await give(self._send, peer, key, state, self._call_timeout_s)
        self._counters.exchange_keys_pushed += 1

    async def _pull(self, peer: NodeId, key: bytes) -> None:
        pulled: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        def stored(error: StorageError | None) -> None:
            _settle(pulled, error)

        def on_reply(_node: NodeId, reply: Reply | DynamoError) -> None:
            if pulled.done():
                return
            if isinstance(reply, Held) and reply.data != MISSING:
                try:
                    self._objects.merge(key, reply.data, stored)
                except DynamoError as error:
                    pulled.set_exception(error)
            elif isinstance(reply, Held):
                pulled.set_result(False)
            elif isinstance(reply, DynamoError | Failed):
                pulled.set_exception(to_error(reply) if isinstance(reply, Failed) else reply)
            else:
                pulled.set_exception(ProtocolError("no answer to a read"))

        self._send(peer, ReplicaGet(key, "", False), self._call_timeout_s, on_reply)
        if await pulled:
            self._counters.exchange_keys_pulled += 1


def _fail(ended: asyncio.Future[int], error: DynamoError) -> None:
    if not ended.done():
        ended.set_exception(error)


def _settle(pulled: asyncio.Future[bool], error: StorageError | None) -> None:
    if pulled.done():
        return  # the caller was cancelled
    if error is None:
        pulled.set_result(True)
    else:
        pulled.set_exception(error)


def _log_failure(peer: NodeId, error: DynamoError) -> None:
    if isinstance(error, CodecError):
        log.error("a replica's answer does not decode", extra={"peer": peer, "reason": str(error)})
    else:
        log.debug("a key was not repaired", extra={"peer": peer, "reason": str(error)})

"""Moves orphans, keys that a node holds without being their replica, to their primaries.

Keys become orphans when the ring changes, when a write used an old ring, and when a bucket gets
fewer replicas. This is how data moves when nodes join and leave. An orphan is forgotten only after
every primary has confirmed that it has it on disk, and only if it has not changed since. Nothing is
moved while a primary cannot be reached, or shortly after a change of the ring. An orphan that
cannot be moved does not block others.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence

from dynamo.core.codec import clock_of
from dynamo.core.ids import NodeId
from dynamo.errors import (
    Corrupted,
    DynamoError,
    Overloaded,
    PeerError,
    ProtocolError,
    StorageError,
)
from dynamo.node.calls import Send, call, give, has
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.pacing import Pacer
from dynamo.node.part import Handlers, Job, Part, answered_by
from dynamo.node.stats import Counters
from dynamo.rpc.messages import DigestsHeld, ReadDigests
from dynamo.storage.objects import ObjectStore
from dynamo.storage.tree_index import state_digest
from dynamo.storage.trees import Trees

log = logging.getLogger(__name__)

RING_UNCHANGED_S = 5.0
"""Time without changes of the ring before orphans are moved. Until then all nodes know the ring,
and the new replicas have begun to compare with the old ones, which moves most of the data
already."""

CHECK_S = 2.0

PAGE_KEYS = 64
"""Keys that are looked at together. Most are on all primaries already, so one question for each
primary is enough."""


class Orphans(Part):
    """Moves the orphans of this node.

    Attributes:
        swept: the epoch in which the last search began that found no orphan, or moved all.
    """

    def __init__(
        self,
        view: ClusterView,
        trees: Trees,
        objects: ObjectStore,
        send: Send,
        pacer: Pacer,
        counters: Counters,
        clock_s: Callable[[], float],
        *,
        is_serving: Callable[[], bool],
        call_timeout_s: float,
    ) -> None:
        self.swept = 0
        self._view = view
        self._trees = trees
        self._objects = objects
        self._send = send
        self._pacer = pacer
        self._counters = counters
        self._clock_s = clock_s
        self._is_serving = is_serving
        self._call_timeout_s = call_timeout_s
        self._ring_since_s = clock_s()
        view.on_placement.append(self._on_placement)

    def handlers(self) -> Handlers:
        return {ReadDigests: answered_by(self._digests)}

    def jobs(self) -> Mapping[str, Job]:
        return {"orphans": self.step}

    def _on_placement(self) -> None:
        self._ring_since_s = self._clock_s()

    async def step(self) -> None:
        """Look for orphans, and move those that can be moved."""
        await asyncio.sleep(CHECK_S)
        epoch, is_whole = self._view.ring.epoch, self._may_move() and self._trees.are_loaded
        for partition, n in self.found():
            if not self._may_move():
                return
            try:
                is_whole &= await self._move(partition, n)
            except DynamoError as error:
                is_whole = False
                log.info(
                    "orphans could not be moved",
                    extra={"partition": partition, "reason": str(error)},
                )

        if is_whole:
            self.swept = epoch

    def found(self) -> list[tuple[int, int]]:
        """Each partition and n with keys of which this node is not a replica."""
        return [
            (partition, n)
            for partition in range(self._view.ring.partitions)
            for n, tree in sorted((self._trees.trees_of(partition) or {}).items())
            if tree.root and self._is_elsewhere(self._primaries(partition, n))
        ]

    def _is_elsewhere(self, primaries: Sequence[NodeId]) -> bool:
        return bool(primaries) and self._view.me not in primaries

    def _primaries(self, partition: int, n: int) -> tuple[NodeId, ...]:
        return self._view.ring.preference_list(partition, n).primaries

    def _may_move(self) -> bool:
        return self._is_serving() and self._clock_s() - self._ring_since_s >= RING_UNCHANGED_S

    async def _move(self, partition: int, n: int) -> bool:
        """Send the keys with n replicas in a partition to their primaries, and forget them.

        Returns whether all primaries have all that was there.

        Raises:
            PeerError: a primary was lost; later keys were not tried.
            Overloaded: a primary is overloaded; later keys were not tried.
            DynamoError: some keys stay, and this is the first reason; all others were moved.
        """
        ring, primaries = self._view.ring, self._primaries(partition, n)
        failure: DynamoError | None = None
        is_whole = True
        after = b""
        more = True
        while more and self._view.ring is ring and self._view.reachable.issuperset(primaries):
            entries, more = self._trees.index.page(partition, after, PAGE_KEYS)
            keys = [key for _, key, _ in entries if key is not None and self._trees.n_of(key) == n]
            await self._pacer.admit(1 + len(keys))
            equal = await self._equal(keys, primaries)
            await self._pacer.admit((len(keys) - len(equal)) * len(primaries))
            states = await asyncio.gather(
                *(self._confirmed(key, primaries, equal.get(key)) for key in keys),
                return_exceptions=True,
            )
            if self._view.ring is ring:
                # Without an `await` in between, so that at most one new actor is needed for all.
                for key, state in zip(keys, states, strict=True):
                    if isinstance(state, bytes):
                        self._forget(key, state)
            for key, state in zip(keys, states, strict=True):
                is_whole &= state is not None or self._objects.get(key) is None
                if isinstance(state, DynamoError) and not isinstance(state, PeerError | Overloaded):
                    failure = failure or state
                elif isinstance(state, BaseException):
                    raise state
            if entries:
                after = entries[-1].place
        if failure is not None:
            raise failure
        return is_whole and not more

    async def _equal(self, keys: Sequence[bytes], primaries: Sequence[NodeId]) -> dict[bytes, int]:
        """The digests of those keys of which all primaries hold the same as this node.

        Raises:
            DynamoError: a primary did not answer.
        """
        digests = dict(zip(keys, self._digests(ReadDigests([*keys])).digests, strict=True))
        for node in primaries:
            reply = await call(self._send, node, ReadDigests([*digests]), self._call_timeout_s)
            if not isinstance(reply, DigestsHeld) or len(reply.digests) != len(digests):
                raise ProtocolError("no answer to a read of digests")
            held = zip(digests.items(), reply.digests, strict=True)
            digests = {key: ours for (key, ours), theirs in held if ours == theirs != 0}
        return digests

    def _digests(self, request: ReadDigests) -> DigestsHeld:
        return DigestsHeld([self._digest(key) for key in request.keys[:PAGE_KEYS]])

    def _digest(self, key: bytes) -> int:
        try:
            return state_digest(key, self._objects.get(key))
        except Corrupted:
            return 0

    async def _confirmed(
        self, key: bytes, primaries: Sequence[NodeId], equal: int | None
    ) -> bytes | None:
        """The state that all primaries have confirmed; None if it changed meanwhile.

        `equal` is its digest, if they have just confirmed that.

        Raises:
            DynamoError: a primary did not answer.
        """
        state = self._objects.get(key)
        if state is None:
            return None
        if equal is not None:
            return state if state_digest(key, state) == equal else None
        clock = clock_of(state)
        for node in primaries:
            if not await has(self._send, node, key, clock, self._call_timeout_s):
                if self._objects.get(key) != state:
                    return None
                await give(self._send, node, key, state, self._call_timeout_s)
        return state

    def _forget(self, key: bytes, state: bytes) -> None:
        if self._objects.forget(key, state, _forgotten):
            self._counters.orphans_handed_over += 1


def _forgotten(error: StorageError | None) -> None:
    """Log a failure. The orphan is found again, and its replicas have it already."""
    if error is not None:
        log.error("an orphan could not be forgotten", extra={"reason": str(error)})

"""Drops orphans: keys that a node holds without being their replica, mostly after they have moved.

An orphan is dropped only after every primary has confirmed it. Nearly always they have it already,
and one question settles a page of keys. But a hint or a repair may arrive after its key has moved
on, and be the only copy of a write.

Keys that have just moved are kept for a while, because the backups of their new replicas may have
been made a moment before these had them (`core/backups.py`).
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Mapping, Sequence

from dynamo.core.figures import Figure, Gauge
from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError, NotReady, Overloaded, PeerError, ProtocolError
from dynamo.node.calls import Send, call, committed, give
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.pacing import Pacer
from dynamo.node.part import Handlers, Job, Part, answered_by
from dynamo.node.stats import Counters
from dynamo.node.sync.pulling import PAGE_BYTES_MAX, PAGE_KEYS_MAX, page_units
from dynamo.rpc.messages.sync import DigestsHeld, ReadDigests
from dynamo.storage.objects import ObjectStore
from dynamo.storage.tree_index import state_digest
from dynamo.storage.trees import Trees

log = logging.getLogger(__name__)

CHECK_S = 2.0


class Orphans(Part):
    """Drops the orphans of this node.

    Attributes:
        obstacle: why some were left in the last round; "" if none that was due was.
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
        keep_s: float,
        call_timeout_s: float,
    ) -> None:
        self.obstacle = ""
        self._view = view
        self._trees = trees
        self._objects = objects
        self._send = send
        self._pacer = pacer
        self._counters = counters
        self._call_timeout_s = call_timeout_s
        self._clock_s = clock_s
        self._dropping: set[int] = set()  # its trees are ahead of the disk until the commit
        self._refusal = ""
        self._aged_epoch = 1
        self._ageing: deque[tuple[float, int]] = deque()  # until when, and which epoch
        view.on_placement.append(lambda: self._ageing.append((clock_s() + keep_s, view.ring.epoch)))

    def handlers(self) -> Handlers:
        return {
            ReadDigests: answered_by(
                lambda request: DigestsHeld([*map(self._digest, request.keys[:PAGE_KEYS_MAX])])
            )
        }

    def jobs(self) -> Mapping[str, Job]:
        return {"orphans": self.step}

    def figures(self) -> Sequence[Figure]:
        return [
            Gauge(
                "orphan_partitions",
                "partitions with keys that belong to other nodes and are not dropped yet",
                lambda: len({partition for partition, _ in self.found()} | self._dropping),
            )
        ]

    async def step(self) -> None:
        """Look for orphans, and drop those whose primaries can be reached."""
        await asyncio.sleep(CHECK_S)
        while self._ageing and self._ageing[0][0] <= self._clock_s():
            _, self._aged_epoch = self._ageing.popleft()
        obstacle = self._refusal = ""
        for partition, n in self.found():
            try:
                await self._drop_all(partition, n)
            except DynamoError as error:
                obstacle = f"cannot hand over partition {partition}: {error}"
                log.debug("orphans are kept", extra={"reason": obstacle})
        if not obstacle and (left := [p for p, n in self.found() if self._is_due(p, n)]):
            obstacle = self._refusal or f"holds damaged keys of partition {left[0]}"
        self.obstacle = obstacle

    def found(self) -> list[tuple[int, int]]:
        """Each partition and n with keys of which this node may not be a replica."""
        return [
            (partition, n)
            for partition in range(self._view.ring.partitions)
            for n in self._ns_in(partition)
            if self._others(partition, n)
        ]

    def _ns_in(self, partition: int) -> list[int]:
        """The numbers of replicas of the keys here. Those of an unknown type have the highest."""
        ns = {n for n, tree in (self._trees.trees_of(partition) or {}).items() if tree.root}
        placement = self._view.ring.placement
        return sorted({*ns, placement.n_max}) if ns and placement else []

    def _is_due(self, partition: int, n: int) -> bool:
        is_aged = self._view.ring.changed(partition) <= self._aged_epoch
        return is_aged and bool(self._others(partition, n))

    def _others(self, partition: int, n: int) -> tuple[NodeId, ...]:
        """The primaries of some keys, if these are settled on other nodes."""
        view = self._view
        if view.ring.is_moving(partition) or view.overrides.is_changing:
            return ()
        primaries = view.ring.preference_list(partition, n).primaries
        return () if view.me in primaries else primaries

    async def _drop_all(self, partition: int, n: int) -> None:
        after, more = b"", True
        while more and self._is_due(partition, n):
            primaries = self._others(partition, n)
            if silent := [node for node in primaries if node not in self._view.reachable]:
                raise NotReady(f"no answer from {', '.join(silent)}")
            stage = self._view.ring.changed(partition)
            confirmed, after = await self._page(partition, after, primaries)
            more = bool(after)
            for node in primaries:
                confirmed = await self._confirmed_by(node, confirmed)
            if self._view.ring.changed(partition) != stage:
                return
            # Without an `await` in between, so that at most one new actor is needed for all.
            for key, digest in confirmed.items():
                if (state := self._objects.get(key)) and state_digest(key, state) == digest:
                    # If the commit fails, the key is found again.
                    is_dropped = self._objects.forget(key, state, lambda _error: None)
                    self._counters.orphans_handed_over += is_dropped
            self._dropping.add(partition)
            try:
                await committed(self._trees.barrier)
            finally:
                self._dropping.clear()

    async def _page(
        self, partition: int, after: bytes, primaries: tuple[NodeId, ...]
    ) -> tuple[dict[bytes, int], bytes]:
        """The digests of the next keys that have these primaries, and where more follow, if any."""
        entries, more = self._trees.index.page(partition, after, PAGE_KEYS_MAX)
        fetched = asyncio.Event()
        self._objects.prefetch([key for _, key, _ in entries if key], PAGE_BYTES_MAX, fetched.set)
        await fetched.wait()
        digests, size_bytes = {}, 0
        replicas = self._view.placement.replicas[partition]
        for place, key, _ in entries:
            after = place
            is_theirs = key and (self._view.primaries(key) or replicas) == primaries
            if key and is_theirs and (state := self._objects.get(key)):
                digests[key] = state_digest(key, state)
                if (size_bytes := size_bytes + len(state)) > PAGE_BYTES_MAX:
                    more = True
                    break
        await self._pacer.admit(page_units(len(entries), size_bytes))
        return digests, after if more else b""

    async def _confirmed_by(self, node: NodeId, digests: dict[bytes, int]) -> dict[bytes, int]:
        """Those of some keys that a primary has, after it was sent the ones that differ."""
        reply = await call(self._send, node, ReadDigests([*digests]), self._call_timeout_s)
        if len(reply.digests) != len(digests):
            raise ProtocolError("no answer to a read of digests")
        return {
            key: ours
            for (key, ours), theirs in zip(digests.items(), reply.digests, strict=True)
            if ours == theirs or await self._given(node, key)
        }

    async def _given(self, node: NodeId, key: bytes) -> bool:
        await self._pacer.admit(1 / 4)
        state = self._objects.get(key)
        try:
            if state is not None:
                await give(self._send, node, key, state, self._call_timeout_s)
        except (PeerError, Overloaded):
            raise
        except DynamoError as error:  # this key must not hold up the others
            self._refusal = f"cannot hand over a key to {node}: {error}"
            log.debug("an orphan was refused", extra={"peer": node, "reason": str(error)})
            return False
        return state is not None

    def _digest(self, key: bytes) -> int:
        return 0 if self._objects.is_lost(key) else self._trees.index.digest(key) or 0

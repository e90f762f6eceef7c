"""Makes this node a complete replica of the partitions that move to it.

This is rule 3 of `core/cluster/placement.py`: each new replica, also one that is an old one too,
compares with each old one and fetches what it lacks. Equal roots of the hash trees settle that with
one message. Otherwise the old replica lists its keys with their digests. One pass is enough
although writes go on, since these need a quorum of the new set by then.

Nothing but the data is kept on disk. After a restart the node compares again, and fetches only what
is still missing.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from dynamo.core.cluster.placement import Placement
from dynamo.core.figures import Count, Figure, Gauge
from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError, NotReady, ProtocolError
from dynamo.node.calls import Send, call, committed
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.sync.partition_pages import PAGE_KEYS_MAX, root_of
from dynamo.node.sync.pulling import Pulling
from dynamo.rpc.messages.sync import ListPartition, PartitionPage
from dynamo.storage.objects import ObjectStore
from dynamo.storage.trees import Trees

log = logging.getLogger(__name__)

PARTITIONS_AT_ONCE: Final = 3
"""Each has one page in memory."""

RETRY_S: Final = 0.25


@dataclass(slots=True)
class _Copy:
    """A moving partition of which this node is a new replica.

    Attributes:
        stage: the epoch in which it got its sets.
        is_new: whether this node is not among its old replicas.
        sources: the old replicas left to compare with, and the place after which that goes on.
    """

    stage: int
    is_new: bool
    sources: dict[NodeId, bytes] = field(default_factory=dict)


class Copying(Part):
    """Copies partitions to this node.

    Attributes:
        obstacle: why the last attempt failed; "" if it did not.
        copies: the partitions that were copied in the current or the last move.
        copying_s: the time that these took, with the waits between waves.
    """

    def __init__(
        self,
        view: ClusterView,
        trees: Trees,
        objects: ObjectStore,
        pulling: Pulling,
        send: Send,
        clock_s: Callable[[], float],
        *,
        call_timeout_s: float,
    ) -> None:
        self.obstacle = ""
        self.copies = 0
        self.copying_s = 0.0
        self._view = view
        self._trees = trees
        self._objects = objects
        self._pulling = pulling
        self._send = send
        self._clock_s = clock_s
        self._call_timeout_s = call_timeout_s
        self._keys_copied = 0
        self._moving: dict[int, _Copy] = {}
        self._queued = 0
        self._failed: set[NodeId] = set()
        self._timed_s = 0.0
        self._changed = asyncio.Event()
        view.on_placement.append(self._on_placement)

    def jobs(self) -> Mapping[str, Job]:
        return {"copying": self.step}

    def figures(self) -> Sequence[Figure]:
        return [
            Gauge("placement_epoch", "the placement in use", lambda: self._view.ring.epoch),
            Gauge(
                "move_partitions_left",
                "moving partitions that this node has yet to copy or compare",
                lambda: self._queued + len(self._moving) - len(self.copied),
            ),
            Count("move_keys_copied", "keys fetched because they moved", lambda: self._keys_copied),
        ]

    @property
    def copied(self) -> list[int]:
        """The moving partitions of which this node has all that the old replicas had."""
        return [partition for partition, copy in self._moving.items() if not copy.sources]

    @property
    def failing(self) -> frozenset[NodeId]:
        """The nodes that cannot be copied from now."""
        placement = self._view.ring.placement
        voters = placement.voters if placement and placement.targets else frozenset()
        return voters.difference(self._view.reachable).union(self._failed)

    def _on_placement(self) -> None:
        placement, me = self._view.placement, self._view.me
        before, self._moving = self._moving, {}
        for partition, nodes in placement.joint.items():
            if me not in nodes:
                continue
            copy, stage = before.get(partition), placement.changed[partition]
            if copy is None or copy.stage != stage:
                sources = dict.fromkeys(self._sources(placement, partition), b"")
                copy = _Copy(stage, me not in placement.replicas[partition], sources)
            for node in placement.gone:
                copy.sources.pop(node, None)
            self._moving[partition] = copy
        was_queued = self._queued
        self._queued = sum(me in placement.targets[partition] for partition in placement.queued)
        if (self._moving or self._queued) and not (before or was_queued):
            self.copies, self.copying_s, self._timed_s = 0, 0.0, self._clock_s()
        self._failed &= {node for copy in self._moving.values() for node in copy.sources}
        if not self._failed:
            self.obstacle = ""
        self._changed.set()

    def _sources(self, placement: Placement, partition: int) -> list[NodeId]:
        """The old replicas. Nearly all data comes from the first one.

        That is the one which drops its copy afterwards, and then finds it in the system's cache.
        A node that leaves is not preferred: it would be the only source of the whole move.
        """
        dropping = placement.staying.difference(placement.targets[partition])
        others = [node for node in placement.replicas[partition] if node != self._view.me]
        return sorted(others, key=lambda node: node not in dropping)

    async def step(self) -> None:
        """Try each partition that is left once, those with the fewest live replicas first."""
        self._changed.clear()
        left = [partition for partition, copy in self._moving.items() if copy.sources]
        if not left:
            await self._changed.wait()
            return
        replicas, reachable = self._view.placement.replicas, self._view.reachable
        queue = deque(sorted(left, key=lambda p: len(reachable.intersection(replicas[p]))))
        await asyncio.gather(*(self._work(queue) for _ in range(PARTITIONS_AT_ONCE)))
        if not self._changed.is_set() and len(self.copied) < len(self._moving):
            await asyncio.sleep(RETRY_S)
            self._timed_s = self._clock_s()  # a stall says nothing about the pace

    async def _work(self, queue: deque[int]) -> None:
        while queue and not self._changed.is_set():
            partition = queue.popleft()
            copy = self._moving[partition]
            for source in [node for node in copy.sources if node in self._view.reachable]:
                try:
                    await self._compare(partition, copy, source)
                    self._failed.discard(source)
                    self.obstacle = ""
                except DynamoError as error:
                    self._failed.add(source)
                    self.obstacle = f"cannot copy from {source}: {error}"[:200]
                    log.debug("a copy is not complete yet", extra={"reason": self.obstacle})
            if copy.is_new and not copy.sources:
                now_s = self._clock_s()
                self.copies += 1
                self.copying_s += now_s - self._timed_s
                self._timed_s = now_s

    async def _compare(self, partition: int, copy: _Copy, source: NodeId) -> None:
        """Fetch what a source has and this node lacks, unless the partition gets other sets.

        Raises:
            DynamoError: the source or the disk failed; the next call goes on with the same page.
        """
        while source in copy.sources and self._moving.get(partition) is copy:
            page = await self._listed(partition, source, copy.sources[source])
            listed = zip(page.keys, page.digests, strict=True)
            lacking = [key for key, digest in listed if self._lacks(key, digest)]
            await self._pulling.pause(len(page.keys) / PAGE_KEYS_MAX, page.pause_ms)
            pulled = await self._pulling.pull(source, lacking)
            self._keys_copied += pulled
            if page.last and source in copy.sources:
                copy.sources[source] = page.last
            else:
                copy.sources.pop(source, None)

    async def _listed(self, partition: int, source: NodeId, after: bytes) -> PartitionPage:
        trees, root = self._trees.trees_of(partition), root_of(self._trees, partition)
        request = ListPartition(partition, root, after, self._view.ring.epoch)
        page = await call(self._send, source, request, self._call_timeout_s)
        if len(page.keys) != len(page.digests):
            raise ProtocolError("not a page of keys")
        if page.last and page.last <= after:
            raise ProtocolError("a page does not continue the one before")
        if trees and not after:
            # The root counts changes that are not durable yet. If one fails, the trees are dropped.
            await committed(self._trees.barrier)
            if self._trees.trees_of(partition) is not trees:
                raise NotReady("the hash trees are being loaded")
        return page

    def _lacks(self, key: bytes, digest: int) -> bool:
        if self._trees.index.digest(key) == digest and not self._objects.is_lost(key):
            return False
        primaries = self._view.primaries(key)
        return self._view.me in primaries or not primaries

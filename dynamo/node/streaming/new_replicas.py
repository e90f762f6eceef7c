"""Makes this node a complete replica of the partitions that move to it.

This implements rule 3 of `core/cluster/placement.py`: each new replica, even one that is also in
the old set, compares itself with each old replica and fetches the data that it lacks. One pass is
enough even though writes continue, because by then they need a quorum of the new set.

A node that stays a replica of the same keys may skip the comparison, and does so if its disk is
full. Each old replica that leaves is replaced by one that has all the data, so no write ends up on
fewer replicas than it had. Without this, full nodes that missed some writes would block the
rebalance that frees space on them.

The progress of a copy is not stored. After a restart the node compares again, and fetches what is
still missing.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from dynamo.core.cluster.placement import Placement
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.rebalance_progress import copy_sources_of
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.errors import DynamoError, NoDiskSpace
from dynamo.node.calls import Send
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.streaming.copy_rate import RebalanceMeter
from dynamo.node.streaming.older_hints import OlderHints
from dynamo.node.streaming.partition_copier import CopyCursor, PartitionCopier
from dynamo.node.streaming.pipeline import ConcurrentSteps

log = logging.getLogger(__name__)

RETRY_S: Final = 0.25


@dataclass(slots=True)
class _IncomingPartition:
    """A moving partition of which this node is a new replica.

    Attributes:
        stage: the epoch in which its old and new replica sets were decided.
        is_new: whether this node is not among its old replicas.
        keeps_place: whether this node was already a replica of all keys that it is to hold.
        all_sources: the nodes to compare with.
        sources: the nodes still to compare with, and the progress of the copy from each.
    """

    stage: int
    is_new: bool
    keeps_place: bool
    all_sources: frozenset[NodeId]
    sources: dict[NodeId, CopyCursor]


class IncomingPartitionCopier(Part):
    """Copies partitions to this node.

    Attributes:
        obstacle: why the last attempt failed; "" if it did not.
    """

    def __init__(
        self, view: ClusterView, send: Send, copier: PartitionCopier, pace: RebalanceMeter
    ) -> None:
        self.obstacle = ""
        self._view = view
        self._send = send
        self._older_hints: OlderHints | None = None
        self._copier = copier
        self._pace = pace
        self._keys_copied = 0
        self._incoming: dict[int, _IncomingPartition] = {}
        self._queued = 0
        self._failed: set[NodeId] = set()
        self._copies_from = Counter[NodeId]()
        self._changed = asyncio.Event()
        view.on_placement.append(self._on_placement)

    def jobs(self) -> Mapping[str, Job]:
        return {"copying": self.copy_pending_partitions}

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "placement_epoch",
                "version (epoch) of the placement in use",
                lambda: self._view.ring.epoch,
            ),
            Gauge(
                "move_partitions_left",
                "moving partitions that this node has yet to copy or compare",
                lambda: self._queued + len(self._incoming) - len(self.copied_partitions),
            ),
            CounterMetric(
                "move_keys_copied",
                "keys fetched during partition transfers",
                lambda: self._keys_copied,
            ),
        ]

    @property
    def copied_partitions(self) -> list[int]:
        """The incoming partitions that this node has copied from all their old replicas."""
        return [partition for partition, copy in self._incoming.items() if not copy.sources]

    @property
    def failing_sources(self) -> frozenset[NodeId]:
        """The nodes that currently cannot be copied from."""
        placement = self._view.ring.placement
        voters = placement.voters if placement and placement.targets else frozenset()
        return voters.difference(self._view.reachable).union(self._failed)

    def _on_placement(self) -> None:
        placement = self._view.placement
        me = self._view.me
        before = self._incoming
        if not (placement.resizing and placement.raised_prefixes):
            self._older_hints = None
        elif self._older_hints is None or not self._older_hints.is_for(placement):
            self._older_hints = OlderHints(self._view, self._send)
        self._incoming = {}
        for partition, nodes in placement.joint_replicas.items():
            if me not in nodes:
                continue
            copy = before.get(partition)
            stage = placement.changed[partition]
            old = placement.replicas[partition]
            sources = self._sources(placement, partition)
            if copy is None or copy.stage != stage or not copy.all_sources.issuperset(sources):
                keeps_place = (
                    partition not in placement.resizing
                    and len(old) == len(nodes)
                    and me in old[: nodes.index(me) + 1]
                )
                left = {source: CopyCursor() for source in sources}
                copy = _IncomingPartition(
                    stage, me not in old, keeps_place, frozenset(sources), left
                )
            for node in placement.departed_members:
                copy.sources.pop(node, None)
            self._incoming[partition] = copy
        was_queued = self._queued
        self._queued = sum(me in placement.targets[partition] for partition in placement.queued)
        if (self._incoming or self._queued) and not (before or was_queued):
            self._pace.begin()
        self._failed &= {node for copy in self._incoming.values() for node in copy.sources}
        if not self._failed:
            self.obstacle = ""
        self._changed.set()

    def _sources(self, placement: Placement, partition: int) -> list[NodeId]:
        """The nodes to copy a moving partition from, in order of preference.

        A node that drops its copy after the rebalance comes first: reading the copy leaves it in
        the page cache, which speeds up the drop. A node that leaves the cluster is not preferred,
        since it drops all partitions of the rebalance.
        """
        dropping = placement.staying_members.difference(placement.targets[partition])
        others = [node for node in copy_sources_of(placement, partition) if node != self._view.me]
        return sorted(others, key=lambda node: node not in dropping)

    async def copy_pending_partitions(self) -> None:
        """Try once to copy each unfinished partition, those with the fewest live replicas first."""
        self._changed.clear()
        left = [partition for partition, copy in self._incoming.items() if copy.sources]
        if not left:
            await self._changed.wait()
            return
        if not await self._are_older_hints_delivered():
            await asyncio.sleep(RETRY_S)
            self._pace.record_stall()
            return
        replicas = self._view.placement.replicas
        reachable = self._view.reachable
        async with ConcurrentSteps() as copies:
            for partition in sorted(left, key=lambda p: len(reachable.intersection(replicas[p]))):
                if self._changed.is_set():
                    break
                copy = self._incoming[partition]
                limit = partial(self._copier.partitions_at_once, copy.all_sources)
                await copies.start(self._copy_from_each(partition, copy), limit)
        if not self._changed.is_set() and len(self.copied_partitions) < len(self._incoming):
            await asyncio.sleep(RETRY_S)
            self._pace.record_stall()

    async def _are_older_hints_delivered(self) -> bool:
        if self._older_hints is not None:
            try:
                await self._older_hints.check_delivered()
            except DynamoError as error:
                self.obstacle = str(error)
                return False
            self.obstacle = ""
        return True

    async def _copy_from_each(self, partition: int, copy: _IncomingPartition) -> None:
        for source in self._in_order(copy):
            if self._changed.is_set():
                break
            self._copies_from[source] += 1
            try:
                await self._compare(partition, copy, source)
                self._failed.discard(source)
                self.obstacle = ""
            except DynamoError as error:
                if isinstance(error, NoDiskSpace) and copy.keeps_place:
                    copy.sources.clear()
                    break
                self._failed.add(source)
                self.obstacle = f"cannot copy from {source}: {error}"
                log.debug("partition transfer incomplete", extra={"reason": self.obstacle})
            finally:
                self._copies_from[source] -= 1
        if copy.is_new and not copy.sources:
            self._pace.record_partition_copied()

    def _in_order(self, copy: _IncomingPartition) -> list[NodeId]:
        """The reachable nodes to copy a partition from, in order. The first sends nearly all data.

        A source whose copy has already begun comes first, then the one with the fewest running
        copies. Otherwise all copies would end up waiting for the slowest source.
        """
        return sorted(
            (node for node in copy.sources if node in self._view.reachable),
            key=lambda node: (not copy.sources[node].is_sampled, self._copies_from[node]),
        )

    async def _compare(self, partition: int, copy: _IncomingPartition, source: NodeId) -> None:
        """Fetch the keys that a source has and this node lacks, until the placement changes.

        Raises:
            DynamoError: the source or the disk failed; the next call resumes at the same page.
        """

        def is_wanted() -> bool:
            return not self._changed.is_set()

        cursor = copy.sources.get(source)
        if cursor and await self._copier.copy(partition, source, cursor, is_wanted, self._count):
            copy.sources.pop(source, None)

    def _count(self, keys: int) -> None:
        self._keys_copied += keys

"""Rebuilds a lost disk (`membership/rebuild.py`) by copying each partition from its replicas."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.stores.stores import Stores
from dynamo.node.streaming.copy_rate import RebuildMeter
from dynamo.node.streaming.partition_copier import CopyCursor, PartitionCopier
from dynamo.node.streaming.pipeline import ConcurrentSteps

log = logging.getLogger(__name__)

RETRY_S: Final = 0.5


@dataclass(slots=True)
class _PartitionRebuild:
    """The progress of one partition's rebuild.

    Attributes:
        stage: the cluster's id, and the epoch of the partition's last change of replicas. The
            rebuild starts over only if this changes.
        cursors: the progress of each source from which copying has started.
        copied: the sources that were copied completely.
        keys: the number of keys fetched.
    """

    stage: tuple[int, int]
    cursors: dict[NodeId, CopyCursor] = field(default_factory=lambda: defaultdict(CopyCursor))
    copied: set[NodeId] = field(default_factory=set)
    keys: int = 0


class Rebuilder(Part):
    """Copies data back after a lost disk, from each node that `RebuildTracker` lists."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        stores: Stores,
        copier: PartitionCopier,
        meter: RebuildMeter,
    ) -> None:
        self._view = view
        self._rebuild = stores.rebuild
        self._catch_up_tracker = stores.catch_up_tracker
        self._copier = copier
        self._meter = meter
        self._counters = ctx.counters
        self._partitions: dict[int, _PartitionRebuild] = {}

    def jobs(self) -> Mapping[str, Job]:
        return {"refill": self.copy_from_sources}

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "refill_bytes_per_second",
                "rate at which this node is rebuilding a lost disk (refill)",
                self._meter.bytes_per_s,
            ),
            Gauge(
                "refill_left_seconds",
                "estimated time until the rebuild (refill) finishes; 0 if unknown",
                self._left_s,
            ),
        ]

    def note_partial_progress(self) -> None:
        """Count a received part of a large collection or reply as progress of a running rebuild."""
        if self._partitions:
            self._catch_up_tracker.note_bulk_page()
            self._meter.record_page()

    def _left_s(self) -> int:
        """Estimate the time left, assuming that the other partitions are like the finished ones."""
        left = [progress.keys for progress in self._partitions.values() if not progress.copied]
        filled = [
            progress.keys
            for progress in self._partitions.values()
            if progress.copied and progress.keys
        ]
        if not filled:
            return 0
        keys = sum(filled) + sum(left)
        return self._meter.remaining_s(keys, sum(filled) * len(left) // len(filled) - sum(left))

    async def copy_from_sources(self) -> None:
        """Try once to copy each partition from each source that is not finished yet."""
        left = await self._rebuild.wait_for_sources()
        await self._copier.pipeline.wait_for_round_trips(self._view.reachable.intersection(left))
        ring = self._view.ring
        sources = defaultdict[int, list[NodeId]](list)
        for source in left:
            for partition in self._rebuild.partitions_to_copy_from(source):
                sources[partition].append(source)
        if not self._partitions:
            self._meter.reset()
        self._partitions = {partition: self._progress_of(partition) for partition in sources}
        async with ConcurrentSteps() as copies:
            for partition, nodes in sorted(sources.items()):
                if ring is not self._view.ring:
                    break
                limit = partial(self._copier.partitions_at_once, nodes)
                await copies.start(self._copy_from_each(partition, nodes), limit)
        unheard = {
            n for p, nodes in sources.items() for n in set(nodes) - self._partitions[p].copied
        }
        for source in left:
            if source not in unheard and ring is self._view.ring:
                self._rebuild.record_source_done(source)
        if self._rebuild.has_all_data:
            self._partitions.clear()
            self._meter.reset()
        await asyncio.sleep(RETRY_S)

    def _progress_of(self, partition: int) -> _PartitionRebuild:
        stage = self._view.placement.born_ms, self._view.ring.last_change_epoch(partition)
        known = self._partitions.get(partition)
        return known if known and known.stage == stage else _PartitionRebuild(stage)

    async def _copy_from_each(self, partition: int, sources: Sequence[NodeId]) -> None:
        # Nearly all data comes from the first source, so rotate the order to spread the load.
        first = partition % len(sources)
        for source in (*sources[first:], *sources[:first]):
            await self._copy(partition, source)

    async def _copy(self, partition: int, source: NodeId) -> None:
        def is_wanted() -> bool:
            return source in self._view.reachable

        def count(keys: int) -> None:
            # Keep anti-entropy suspended even if the page fetched no keys, since comparing a large
            # partition takes seconds.
            self._catch_up_tracker.note_bulk_page()
            if keys:
                progress.keys += keys
                self._counters.exchange_keys_pulled += keys
                self._meter.record_page()

        progress = self._partitions[partition]
        if source in progress.copied:
            return
        try:
            if await self._copier.copy(
                partition, source, progress.cursors[source], is_wanted, count
            ):
                progress.copied.add(source)
        except DynamoError as error:
            log.debug("partition rebuild incomplete", extra={"reason": str(error)})

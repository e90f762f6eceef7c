"""Does a refill (`membership/refill.py`): copies each partition from the nodes that may hold it."""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.refill import Refill
from dynamo.node.part import Job, Part
from dynamo.node.stats import Counters
from dynamo.node.sync.partition_copier import Cursor, PartitionCopier

log = logging.getLogger(__name__)

RETRY_S: Final = 0.5


class Refilling(Part):
    """Copies from the nodes that a refill has left, and tells it which are done."""

    def __init__(
        self, view: ClusterView, refill: Refill, copier: PartitionCopier, counters: Counters
    ) -> None:
        self._view = view
        self._refill = refill
        self._copier = copier
        self._counters = counters
        # By source and partition. An epoch that leaves a partition alone does not begin it anew.
        self._copied_at: dict[tuple[NodeId, int], tuple[int, int]] = {}

    def jobs(self) -> Mapping[str, Job]:
        return {"refill": self.step}

    async def step(self) -> None:
        """Try each node that is left once."""
        for source in await self._refill.sources():
            ring = self._view.ring
            copied = [await self._copy(p, source) for p in self._refill.partitions_of(source)]
            if all(copied) and ring is self._view.ring:
                self._refill.compared(source)
        if self._refill.is_over:
            self._copied_at.clear()
        await asyncio.sleep(RETRY_S)

    async def _copy(self, partition: int, source: NodeId) -> bool:
        """Returns whether this node has all that the source held of the partition."""
        stage = self._view.placement.born_ms, self._view.ring.changed(partition)
        cursor = Cursor()
        while self._copied_at.get((source, partition)) != stage:
            if source not in self._view.reachable:
                return False
            try:
                pulled = await self._copier.copy_page(partition, source, cursor)
            except DynamoError as error:
                log.debug("a partition is not refilled yet", extra={"reason": str(error)})
                return False
            self._counters.exchange_keys_pulled += pulled
            if cursor.is_done:
                self._copied_at[source, partition] = stage
        return True

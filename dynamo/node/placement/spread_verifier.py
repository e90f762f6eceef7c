"""Verifies this node's part of the step from MACHINE_PENDING to MACHINE.

`core/rebalancing/quorum_unit.py` has the proof. Progress is not stored: after a restart, or with a
new placement, the node starts again.
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from dynamo.core.cluster.placement import Placement, QuorumUnit
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.quorum_unit import have_all_reached, sources_to_compare
from dynamo.core.rebalancing.rebalance_progress import SpreadStage
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.placement.progress_poller import RebalanceProgressPoller
from dynamo.node.streaming.partition_copier import CopyCursor, PartitionCopier
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.handshake import HANDSHAKE_S_MAX
from dynamo.storage.hints.hint_reader import HintReader

log = logging.getLogger(__name__)

PAUSE_S: Final = 2.0
PAUSE_S_PER_NODE: Final = 0.1
"""The pause between checks grows with the cluster, so that a node answers ten polls per second."""


class SpreadVerifier(Part):
    """Takes this node through the stages of `SpreadStage`, in step with the other nodes.

    Attributes:
        stage: the stage that this node has reached in the current epoch.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        hints: HintReader,
        progress_poller: RebalanceProgressPoller,
        copier: PartitionCopier,
    ) -> None:
        self.stage = SpreadStage.NONE
        self._view = view
        self._hints = hints
        self._progress_poller = progress_poller
        self._copier = copier
        self._settle_s = 3 * ctx.cluster.stragglers_s_max + HANDSHAKE_S_MAX
        self._changed = asyncio.Event()
        view.on_placement.append(self._on_placement)

    def jobs(self) -> Mapping[str, Job]:
        return {"spreading": self._run_epoch}

    def _on_placement(self) -> None:
        self.stage = SpreadStage.NONE
        self._changed.set()

    def _is_current(self) -> bool:
        return not self._changed.is_set()

    async def _run_epoch(self) -> None:
        self._changed.clear()
        placement = self._view.ring.placement
        if (
            placement
            and placement.quorum_unit is QuorumUnit.MACHINE_PENDING
            and not placement.targets
        ):
            await self._verify(placement)
        await self._changed.wait()

    async def _verify(self, placement: Placement) -> None:
        """Run all stages. Once the placement changes, the remaining steps do nothing."""
        await wait_for_event(self._changed, self._settle_s)
        await self._reach_together(SpreadStage.WRITES_ENDED)
        await self._wait_for_hints()
        await self._reach_together(SpreadStage.HINTS_DELIVERED)
        for partition, source in sources_to_compare(placement, self._view.me):
            await self._compare(partition, source)
        if self._is_current():
            self.stage = SpreadStage.COMPARED

    async def _reach_together(self, stage: SpreadStage) -> None:
        """Report a stage, and wait until every other node has reported it too."""
        while self._is_current():
            self.stage = stage
            peers = self._view.peers()
            if peers <= self._view.reachable:
                survey = await self._progress_poller.poll_cluster()
                if have_all_reached(survey, stage, peers):
                    return
            await self._pause()

    async def _wait_for_hints(self) -> None:
        backlog = self._hints.track_backlog()
        try:
            while backlog.left and self._is_current():
                await self._pause()
        finally:
            self._hints.untrack_backlog(backlog)

    async def _compare(self, partition: int, source: NodeId) -> None:
        cursor = CopyCursor()
        while self._is_current():
            try:
                await self._copier.copy(partition, source, cursor, self._is_current, lambda _: None)
            except DynamoError as error:
                log.debug("partition transfer incomplete", extra={"reason": str(error)})
                await self._pause()
            else:
                return

    async def _pause(self) -> None:
        pause_s = max(PAUSE_S, PAUSE_S_PER_NODE * len(self._view.reachable))
        await wait_for_event(self._changed, pause_s)

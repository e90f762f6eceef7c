"""Changes the quorum unit on an operator's command (`core/rebalancing/quorum_unit.py`)."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final

from dynamo.core.cluster.placement import Placement, QuorumUnit
from dynamo.core.dumps.absences import absence_limits
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.quorum_unit import (
    UnitName,
    fencing_placement,
    nodes_blocking_node_quorums,
    switched_placement,
)
from dynamo.core.reports.wording import list_nodes
from dynamo.errors import BadRequest, StaleEpoch
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.placement.progress_poller import RebalanceProgressPoller
from dynamo.node.placement.proposer import Proposer

TRIES: Final = 8
RETRY_S: Final = 0.25


class QuorumUnitSwitch:
    """Runs the votes that change the quorum unit, and repeats those that a rebalance overtakes."""

    def __init__(
        self, view: ClusterView, progress_poller: RebalanceProgressPoller, proposer: Proposer
    ) -> None:
        self._view = view
        self._progress_poller = progress_poller
        self._proposer = proposer

    async def switch_to(self, name: UnitName) -> None:
        """Make requests count this unit.

        Raises:
            BadRequest: too few machines responded, or other changes kept winning the vote.
            OutcomeUnknown: the majority was lost during a vote.
        """
        fenced_epoch = 0
        blocking: set[NodeId] = set()
        for _ in range(TRIES):
            with suppress(StaleEpoch):
                now = self._view.placement
                if name == "machine" or now.quorum_unit is QuorumUnit.NODE:
                    await self._decide(now, name)
                    return
                # Checked before the first vote too, so that a refusal normally changes nothing.
                blocking = await self._blocking_nodes(fenced_epoch)
                if not blocking:
                    is_pending = now.quorum_unit is QuorumUnit.MACHINE_PENDING
                    if fenced_epoch and (is_pending or now.quorum_machines_max <= 1):
                        await self._decide(now, name)
                        return
                    await self._proposer.run_placement_vote(now, fencing_placement(now))
                    fenced_epoch = now.epoch + 1
            await asyncio.sleep(RETRY_S)
        if blocking:
            raise BadRequest(
                f"quorums still count machines: {list_nodes(blocking)} did not confirm the change,"
                " and could take an incomplete dump or serve flushed keys. Try again when they are"
                " up, or run `dynamo remove` for nodes that are permanently gone"
            )
        raise BadRequest("other changes were committed concurrently; try again")

    async def _decide(self, now: Placement, name: UnitName) -> None:
        after = replace(switched_placement(now, name), is_unit_chosen=True)
        await self._proposer.run_placement_vote(now, after)

    async def _blocking_nodes(self, since_epoch: int) -> set[NodeId]:
        return nodes_blocking_node_quorums(
            await self._progress_poller.poll_cluster(),
            since_epoch=since_epoch,
            copies_max=self._copies_max(),
            has_flushed=bool(self._view.generations.known),
        )

    def _copies_max(self) -> int:
        buckets = self._view.properties.properties_in_use()
        limits = absence_limits(buckets, strict=True, is_n_val_changing=False)
        return max(limits.copies.values(), default=1)

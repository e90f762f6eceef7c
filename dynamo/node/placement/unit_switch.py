"""Changes the quorum unit on an operator's command (`core/rebalancing/quorum_unit.py`)."""

import asyncio
from contextlib import suppress
from typing import Final

from dynamo.core.cluster.placement import QuorumUnit
from dynamo.core.dumps.absences import absence_limits
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.quorum_unit import (
    UnitName,
    nodes_blocking_node_quorums,
    switched_placement,
    with_quorum_unit,
)
from dynamo.core.reports.wording import list_nodes
from dynamo.errors import BadRequest, StaleEpoch
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.placement.progress_poller import MoveProgressPoller
from dynamo.node.placement.proposer import Proposer

TRIES: Final = 5
RETRY_S: Final = 0.25


class QuorumUnitSwitch:
    """Runs the votes that change the quorum unit, and repeats those that a move overtakes."""

    def __init__(
        self, view: ClusterView, progress_poller: MoveProgressPoller, proposer: Proposer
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
        blocking: set[NodeId] = set()
        for _ in range(TRIES):
            with suppress(StaleEpoch):
                blocking = await self._try_switch(name)
                if not blocking:
                    return
            await asyncio.sleep(RETRY_S)
        if blocking:
            raise BadRequest(
                f"quorums still count machines: {list_nodes(blocking)} did not confirm the change,"
                " and could report an incomplete dump as complete. Start them, or run"
                " `dynamo remove` for nodes that are permanently gone"
            )
        raise BadRequest("other changes were committed concurrently; try again")

    async def _try_switch(self, name: UnitName) -> set[NodeId]:
        """Returns the nodes that prevented the switch, if any."""
        now = self._view.placement
        if name == "node" and now.quorum_unit is not QuorumUnit.NODE:
            survey = await self._progress_poller.poll_cluster()
            now = survey.placement
            if blocking := nodes_blocking_node_quorums(survey, self._copies_max()):
                return blocking
            if now.quorum_unit is QuorumUnit.MACHINE:
                pending = with_quorum_unit(now, QuorumUnit.MACHINE_PENDING)
                await self._proposer.run_placement_vote(now, pending)
                raise StaleEpoch("the nodes have yet to confirm the intermediate placement")
        await self._proposer.run_placement_vote(now, switched_placement(now, name))
        return set()

    def _copies_max(self) -> int:
        buckets = self._view.properties.properties_in_use()
        limits = absence_limits(buckets, strict=True, is_n_val_changing=False)
        return max(limits.copies.values(), default=1)

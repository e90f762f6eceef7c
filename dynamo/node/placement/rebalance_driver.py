"""Proposes due placements (`next_placement.py`), which admit new nodes and complete moves.

The reachable voter with the lowest id does this. It is not a leader: any node can continue from the
current placement, and two concurrent drivers are harmless. The next voters (*deputies*) also check
periodically, since the first may have a full disk or reach too few nodes.
"""

import asyncio
import logging
import math
from collections.abc import Mapping, Set
from functools import partial
from typing import Final

from dynamo.core.cluster.placement import Placement, PlacementRole
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.next_placement import next_automatic_placement
from dynamo.core.rebalancing.rebalance_progress import ClusterRebalanceProgress
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.placement.planner import PlacementComputeRunner
from dynamo.node.placement.progress_poller import RebalanceProgressPoller
from dynamo.node.placement.proposer import Proposer
from dynamo.node.tasks import wait_for_event

log = logging.getLogger(__name__)

BUSY_S: Final = 0.25
BUSY_S_PER_NODE: Final = 0.01
"""The pause between polls of all nodes during a membership change.

It grows with the number of nodes, so that at most 100 replies arrive per second.
"""

IDLE_S: Final = 10.0
"""The pause between polls of all nodes while no membership change is in progress.

The voter with the second lowest id, a backup for the first, waits twice as long; the third 4 times.
"""

DEPUTIES: Final = 2

QUIET_S: Final = 1.0
"""Joining nodes are admitted together, once no new node has appeared for this long."""

SWITCH_S: Final = 10.0
"""While other partitions are being copied, finished ones change replicas at most this often."""

JOINER_AWAY_S_MAX: Final = 600.0
"""If a joining node is down for longer and serves no partition yet, the moves to it are aborted."""


class RebalanceDriver(Part):
    """Proposes the next placement when one is due and it is this node's turn.

    Attributes:
        obstacle: why the vote on the next placement failed; "" if it did not.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        progress_poller: RebalanceProgressPoller,
        proposer: Proposer,
        planner: PlacementComputeRunner,
    ) -> None:
        self.obstacle = ""
        self._view = view
        self._progress_poller = progress_poller
        self._proposer = proposer
        self._planner = planner
        self._clock_s = ctx.clock_s
        self._wave_bytes_max = ctx.config.wave_bytes_max
        self._non_members: Set[NodeId] = frozenset()
        self._non_member_seen_s = -math.inf
        self._joiners_seen_s: dict[NodeId, float] = {}
        self._changed_s = self._surveyed_s = ctx.clock_s()
        self._is_driving = False
        self._wakeup = asyncio.Event()
        view.on_placement.append(self._on_placement)
        view.on_change.append(lambda _gossip_record: self._wakeup.set())
        view.on_return.append(self._wakeup.set)

    def jobs(self) -> Mapping[str, Job]:
        return {"steering": self.propose_next_placement}

    def _on_placement(self) -> None:
        self.obstacle = ""
        self._changed_s = self._clock_s()
        self._wakeup.set()

    async def propose_next_placement(self) -> None:
        """Poll the nodes, propose the next partition placement if one is due, and then sleep."""
        await asyncio.sleep(max(BUSY_S, BUSY_S_PER_NODE * len(self._view.reachable)))
        self._wakeup.clear()
        placement = self._view.ring.placement
        is_busy = placement is not None and bool(placement.targets)
        if placement is not None and self._has_turn(placement):
            self._surveyed_s = self._clock_s()
            is_busy = self._is_driving = await self._propose_due_placement(
                await self._progress_poller.poll_cluster()
            )
        if not is_busy:
            await wait_for_event(self._wakeup, IDLE_S)

    def _has_turn(self, placement: Placement) -> bool:
        first = sorted(placement.voters & self._view.reachable)[: 1 + DEPUTIES]
        idle_s = self._clock_s() - max(self._changed_s, self._surveyed_s)
        if self._view.me not in first:
            return False
        return self._is_driving or idle_s >= first.index(self._view.me) * 2 * IDLE_S

    async def _propose_due_placement(self, survey: ClusterRebalanceProgress) -> bool:
        """Propose the placement that the nodes' progress calls for.

        Returns whether to poll again soon.
        """
        if not survey.has_voter_quorum:
            return False
        now_s = self._clock_s()
        if not survey.non_members.keys() <= self._non_members:
            self._non_member_seen_s = now_s
        self._non_members = survey.non_members.keys()
        may_admit = now_s - self._non_member_seen_s >= QUIET_S
        compute = partial(
            next_automatic_placement,
            survey,
            self._view.n_vals,
            may_admit=may_admit,
            may_switch_some=now_s - self._changed_s >= SWITCH_S,
            overdue=self._overdue_joiners(survey, now_s),
            wave_bytes_max=self._wave_bytes_max,
        )
        proposed = await self._planner.run(compute)
        if proposed is None:
            self.obstacle = ""
            return not may_admit or _is_under_way(survey)
        try:
            await self._proposer.run_placement_vote(survey.placement, proposed)
        except DynamoError as error:
            log.info("failed to agree on the next placement", extra={"reason": str(error)})
            if survey.placement is self._view.placement:
                self.obstacle = f"cannot reach agreement on the next placement: {error}"
        return True

    def _overdue_joiners(self, survey: ClusterRebalanceProgress, now_s: float) -> list[NodeId]:
        self._joiners_seen_s = {
            node: now_s
            if node in survey.progress_by_node
            else self._joiners_seen_s.get(node, now_s)
            for node in sorted(survey.placement.joining_members)
        }
        return [n for n, at_s in self._joiners_seen_s.items() if now_s - at_s > JOINER_AWAY_S_MAX]


def _is_under_way(survey: ClusterRebalanceProgress) -> bool:
    placement = survey.placement
    return (
        bool(placement.targets)
        or not survey.has_gossip_converged
        or any(member.state is PlacementRole.LEAVES for member in placement.members.values())
        or any(
            not progress.seat.voter or progress.epoch != placement.epoch
            for progress in survey.progress_by_node.values()
        )
    )

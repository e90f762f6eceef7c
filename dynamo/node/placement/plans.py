"""Membership changes by operators: a plan is previewed first, and then committed.

A plan is recomputed and rechecked when it is committed. It is rejected if the members before or
after the change differ from those in the preview. Partitions that have finished moving in the
meantime do not invalidate it.
"""

import contextlib
import hashlib
from typing import Final

import msgspec

from dynamo.core.cluster.placement import Placement, PlacementRole
from dynamo.core.rebalancing import transitions
from dynamo.core.rebalancing.changes import MembershipChanges, check_voter_quorum, planned_placement
from dynamo.core.rebalancing.next_placement import lacks_replica_counts
from dynamo.core.rebalancing.rebalance_progress import ClusterRebalanceProgress
from dynamo.core.rebalancing.report import MoveStatus, PlanPreview, preview_of, rebalance_status_of
from dynamo.core.rebalancing.waves import split_into_waves
from dynamo.errors import BadRequest, Overloaded, StaleEpoch
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Part, immediate_handler
from dynamo.node.placement.planner import PlacementComputeRunner
from dynamo.node.placement.progress_poller import RebalanceProgressPoller
from dynamo.node.placement.proposer import Proposer
from dynamo.node.placement.unit_switch import QuorumUnitSwitch
from dynamo.rpc.messages.placement import PlanReply, ReadPlan

PLANS_MAX: Final = 64
"""How many previewed membership changes (plans) a node remembers; the oldest are dropped."""

CHANGES_BYTES_MAX: Final = 2**20
"""The size limit for a planned membership change that is read from a peer.

It is enough to name a thousand members in each of the plan's lists.
"""

PLANNING_MAX: Final = 8
"""How many plans may be queued or being computed; additional ones are rejected."""


class MembershipPlanner(Part):
    """Plans, commits and aborts membership changes, and reports their progress.

    All methods raise `NotReady` while the cluster has no placement.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        progress_poller: RebalanceProgressPoller,
        proposer: Proposer,
        planner: PlacementComputeRunner,
    ) -> None:
        self._view = view
        self._progress_poller = progress_poller
        self._proposer = proposer
        self._planner = planner
        self._unit_switch = QuorumUnitSwitch(view, progress_poller, proposer)
        self._planning_count = 0
        self._wave_bytes_max = ctx.config.wave_bytes_max
        self._plans: dict[str, bytes] = {}

    def handlers(self) -> Handlers:
        return {
            ReadPlan: immediate_handler(
                lambda request: PlanReply(self._plans.get(request.plan, b""))
            )
        }

    async def status(self) -> MoveStatus:
        """The progress of the current rebalancing, polled from all reachable nodes."""
        survey = await self._progress_poller.poll_cluster()
        resize_due = lacks_replica_counts(survey.placement, self._view.n_vals)
        return rebalance_status_of(survey, resize_due=resize_due)

    async def plan(self, changes: MembershipChanges) -> PlanPreview:
        """Preview membership changes, and remember the plan for `commit`.

        Raises:
            BadRequest: the changes are invalid, or would lose data.
            Overloaded: too many plans are being computed.
        """
        if changes.align is False:
            # The default must give the same plan ID whether or not it is explicit.
            changes = msgspec.structs.replace(changes, align=msgspec.UNSET)
        survey = await self._progress_poller.poll_cluster()
        _, preview = await self._compute_plan(changes, survey)
        self._plans[preview.plan] = msgspec.json.encode(changes)
        if len(self._plans) > PLANS_MAX:
            del self._plans[next(iter(self._plans))]
        return preview

    async def commit(self, plan: str) -> PlanPreview:
        """Start executing the plan with this id, regardless of which node created it.

        Raises:
            BadRequest: there is no such plan, or the cluster has changed since.
            OutcomeUnknown: the majority was lost during the vote.
        """
        changes = await self._changes_of(plan)
        survey = await self._progress_poller.poll_cluster()
        after, preview = await self._compute_plan(changes, survey)
        if preview.plan != plan:
            raise BadRequest(
                f"the cluster has changed since plan {plan} was created; create a new plan"
            )
        if changes.quorum_unit is msgspec.UNSET:
            await self._decide(survey.placement, after)
        else:
            await self._unit_switch.switch_to(changes.quorum_unit)
        return preview

    async def abort(self) -> MoveStatus:
        """Abort the unfinished moves of partitions. Returns the status afterwards.

        Raises:
            BadRequest: no partition is moving, or no majority is reachable.
            OutcomeUnknown: the majority was lost during the vote.
        """
        survey = await self._progress_poller.poll_cluster()
        if not survey.placement.targets:
            raise BadRequest("no rebalance is in progress")
        check_voter_quorum(survey)
        await self._decide(survey.placement, transitions.abort_moves(survey.placement))
        return await self.status()

    async def _compute_plan(
        self, changes: MembershipChanges, survey: ClusterRebalanceProgress
    ) -> tuple[Placement, PlanPreview]:
        """The placement that starts the membership changes, and a preview of their effect."""

        def compute() -> tuple[Placement, PlanPreview]:
            after = planned_placement(changes, survey)
            preview = preview_of(
                _id_of(changes, survey.placement, after), after, survey.progress_by_node
            )
            return split_into_waves(after, survey, self._wave_bytes_max), preview

        if self._planning_count >= PLANNING_MAX:
            raise Overloaded(
                f"{self._view.me} is already computing {PLANNING_MAX} plans; try again later"
            )
        self._planning_count += 1
        try:
            return await self._planner.run(compute)
        finally:
            self._planning_count -= 1

    async def _changes_of(self, plan: str) -> MembershipChanges:
        for reply in (
            await self._progress_poller.call_reachable_nodes(ReadPlan(plan[:40]))
        ).values():
            if isinstance(reply, PlanReply) and len(reply.changes) <= CHANGES_BYTES_MAX:
                with contextlib.suppress(msgspec.DecodeError, RecursionError, UnicodeError):
                    return msgspec.json.decode(reply.changes, type=MembershipChanges)
        raise BadRequest(
            f"plan {plan!r:.40} was not found on any reachable node; create a new plan"
        )

    async def _decide(self, now: Placement, proposed: Placement) -> None:
        try:
            await self._proposer.run_placement_vote(now, proposed)
        except StaleEpoch as error:
            raise BadRequest(f"{error}; check the cluster status and try again") from error


def _id_of(changes: MembershipChanges, now: Placement, after: Placement) -> str:
    members = [
        (
            placement is now,
            node,
            member.weight,
            member.zone,
            member.state,
            *filter(None, [member.machine]),
        )
        for placement in (now, after)
        for node, member in sorted(placement.members.items())
        if member.state is not PlacementRole.GONE
    ]
    inputs: list[object] = [changes, members, now.n_max]
    if after.machines:
        inputs.append("lanes")  # any node may commit the plan, so all must compute the same ID
    return hashlib.blake2b(msgspec.json.encode(inputs), digest_size=4).hexdigest()

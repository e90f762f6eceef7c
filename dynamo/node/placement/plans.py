"""Changes of the membership by operators: planned first, then begun as they were shown.

A plan is the next placement itself. It can be begun as long as no other placement was decided, so
what was read is what happens.
"""

import asyncio
import hashlib
from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from dynamo.core.cluster.changes import Changes
from dynamo.core.cluster.facts import encode_fact
from dynamo.core.cluster.move_report import Moves, moves_of, waits_for
from dynamo.core.cluster.placement import Placement
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, NotReady
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.removal import Removal
from dynamo.node.placement.steering import Steering
from dynamo.node.placement.voting import Voting
from dynamo.rpc.messages import ProgressMade

PLANS_MAX: Final = 16
"""The plans that a node remembers; the oldest are forgotten."""

MEASURE_S: Final = 1.0
"""How long the pace of a move is measured."""

_ID_DIGITS: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """A change that can be begun.

    Attributes:
        id: names it.
        changes: what was asked for.
        placement: the epoch in which it begins.
        moves: what that means.
    """

    id: str
    changes: Changes
    placement: Placement
    moves: Moves


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveStatus:
    """How far the current move is.

    Attributes:
        moves: what is left of it.
        copies_done: of the moving copies, those that need only the next epoch.
        left_s: estimate of the time that is left; None if nothing moves or no pace was seen.
        waits_for: nodes that cannot be reached, and how many partitions wait for each.
        waiting: nodes that wait to be taken in.
    """

    moves: Moves
    copies_done: int
    left_s: float | None
    waits_for: Mapping[NodeId, int]
    waiting: list[NodeId]


class Plans:
    """Plans changes, begins them, gives them up, and tells how far they are."""

    def __init__(
        self, view: ClusterView, steering: Steering, voting: Voting, removal: Removal
    ) -> None:
        self._view = view
        self._steering = steering
        self._voting = voting
        self._removal = removal
        self._plans: OrderedDict[str, Plan] = OrderedDict()

    async def plan(self, changes: Changes) -> Plan:
        """Plan changes. Nothing happens yet.

        Raises:
            BadRequest: they cannot be done.
            NotReady: there is no placement yet.
        """
        placement = self._placement()
        if placement.targets and not changes.dead:
            raise BadRequest(
                f"{len(placement.targets)} partitions still move: wait, or give that move up first"
            )
        for node in (*changes.dead, *changes.replace):
            if node in self._view.reachable and node in changes.dead:
                raise BadRequest(f"{node} is up: let it leave instead")
        told = await self._steering.ask_all()
        after = changes.apply(
            placement, self._steering.seats(told), self._steering.ns(told), self._steering.now(told)
        )
        digest = hashlib.blake2b(encode_fact(after.to_fact())).hexdigest()[:_ID_DIGITS]
        plan = Plan(id=digest, changes=changes, placement=after, moves=_moves(after, told))
        self._plans[digest] = plan
        if len(self._plans) > PLANS_MAX:
            self._plans.popitem(last=False)
        return plan

    async def begin(self, plan_id: str) -> None:
        """Begin a plan.

        Raises:
            BadRequest: this node does not know the plan, or the cluster has changed since.
            DynamoError: no majority of the members could decide it.
        """
        plan = self._plans.get(plan_id)
        if plan is None:
            raise BadRequest(f"there is no plan {plan_id!r:.40} here")
        if plan.placement.epoch != self._view.ring.epoch + 1:
            raise BadRequest(f"the cluster has changed since plan {plan_id} was made")
        decided = await self._voting.decide(plan.placement)
        if encode_fact(decided.to_fact()) != encode_fact(plan.placement.to_fact()):
            raise BadRequest("another change was decided at the same time")
        gone = [node for node in plan.changes.replace if node not in self._view.reachable]
        for node in (*plan.changes.dead, *gone):
            await self._removal.remove(node, even_if_up=True)

    async def give_up(self) -> Moves:
        """Let all partitions that still move stay where they are. Returns what was left to move.

        Raises:
            BadRequest: nothing moves.
            DynamoError: no majority of the members could decide it.
        """
        placement = self._placement()
        if not placement.targets:
            raise BadRequest("nothing moves")
        await self._voting.decide(placement.given_up())
        return moves_of(placement, {}, {})

    async def status(self) -> MoveStatus:
        """How far the current move is.

        Raises:
            NotReady: there is no placement yet.
        """
        placement = self._placement()
        told = await self._steering.ask_all()
        missing = self._steering.awaited(placement, told)
        moves = _moves(placement, told)
        left_s = None
        if moves.moving_bytes:
            before = _held_by_new(placement, told)
            await asyncio.sleep(MEASURE_S)
            pace = (_held_by_new(placement, await self._steering.ask_all()) - before) / MEASURE_S
            left_s = max(moves.moving_bytes - before, 0) / pace if pace > 0 else None
        done = [partition for partition, pairs in missing.items() if not pairs]
        return MoveStatus(
            moves=moves,
            copies_done=sum(
                len(set(placement.targets[partition]).difference(placement.replicas[partition]))
                for partition in done
            ),
            left_s=left_s,
            waits_for=waits_for(missing.values(), self._view.reachable),
            waiting=sorted(self._steering.seats(told)),
        )

    def _placement(self) -> Placement:
        placement = self._view.ring.placement
        if placement is None:
            raise NotReady("the cluster is not founded yet")
        return placement


def _moves(placement: Placement, told: Mapping[NodeId, ProgressMade]) -> Moves:
    return moves_of(
        placement,
        {node: said.held_bytes for node, said in told.items()},
        {node: said.room_bytes for node, said in told.items()},
    )


def _held_by_new(placement: Placement, told: Mapping[NodeId, ProgressMade]) -> int:
    """The size of the data of nodes that serve nothing yet."""
    return sum(said.held_bytes for node, said in told.items() if node not in placement.voters)

"""Brings the cluster from one placement to the next: takes in new nodes, and finishes moves.

The reachable member with the lowest id steers. It is no master: it only looks what is due and has
that decided by vote. Whoever takes over goes on from the placement, and two at once do no harm.

    a node waits              partitions begin to move to it
    all were compared         the new replicas serve alone
    a member was removed      its partitions begin to move to the others
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable, Mapping

from dynamo.core.cluster.dealing import Replicas, deal
from dynamo.core.cluster.membership import MemberRecord
from dynamo.core.cluster.placement import (
    NAME,
    Awaited,
    Placement,
    Progress,
    Resize,
    Seat,
    awaited,
    first,
    resizes_awaited,
    shares_of,
)
from dynamo.core.ids import Bucket, NodeId, encode_bucket, encode_type
from dynamo.core.quorum import N_MAX
from dynamo.errors import DynamoError, Overloaded, PlacementPassed
from dynamo.node.calls import Send, call_all
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.placement.voting import Voting
from dynamo.rpc.messages import ProgressMade, ReadProgress

log = logging.getLogger(__name__)

CHECK_S = 0.25
"""How often a node looks whether something is due."""

PROGRESS_S = 0.5
"""How often members are asked for their progress during a move."""

PROGRESS_S_MAX = 2.0

QUIET_S = 1.0
"""New nodes are taken in together once no other came for this long."""

SWITCH_S = 10.0
"""Time between two epochs that switch only some of the partitions that move."""

RESIZE_TRIES = 10

RESIZE_S_MAX = 30.0
"""A bucket's properties are changed within this time after its resize has begun."""

VOTERS_S = 10.0
"""How often all members are asked whether they still have the memory of their votes."""


class Steering(Part):
    """Proposes what is due, if this node is the one to do so."""

    def __init__(
        self,
        view: ClusterView,
        voting: Voting,
        send: Send,
        clock_s: Callable[[], float],
        *,
        is_serving: Callable[[], bool],
    ) -> None:
        self._view = view
        self._voting = voting
        self._send = send
        self._clock_s = clock_s
        self._is_serving = is_serving
        self._waiting: frozenset[NodeId] = frozenset()
        self._waiting_since_s = math.inf
        self._asked_s = -math.inf
        self._switched_s = -math.inf
        self._changed_s = clock_s()
        view.on_placement.append(self._on_placement)

    def jobs(self) -> Mapping[str, Job]:
        return {"steering": self.step}

    def _on_placement(self) -> None:
        self._changed_s = self._clock_s()

    async def step(self) -> None:
        """Look what is due, and have it decided."""
        await asyncio.sleep(CHECK_S)
        placement = self._view.ring.placement
        if placement is None or not self._is_serving() or not self._steers(placement):
            return
        self._look_for_waiting()
        if self._clock_s() - self._asked_s < self._pause_s(placement):
            return
        self._asked_s = self._clock_s()
        told = await self.ask_all()
        if self._view.ring.placement is not placement:
            return
        due = self._due(placement, told)
        if due is None:
            return
        try:
            await self._voting.decide(due)
        except DynamoError as error:
            log.info("the next placement is not decided", extra={"reason": str(error)})

    def _steers(self, placement: Placement) -> bool:
        voters = {node for node in placement.voters if not self._view.is_removed(node)}
        reached = voters & self._view.reachable
        return 2 * len(reached) > len(voters) and self._view.me == min(reached)

    def _found_waiting(self) -> frozenset[NodeId]:
        """The nodes that wait to be taken in."""
        placement = self._view.ring.placement
        members = frozenset[NodeId]() if placement is None else placement.members.keys()
        joining = {record.node_id for record in self._view.membership.joining()}
        return frozenset(joining & self._view.reachable - members)

    def _look_for_waiting(self) -> None:
        """See which nodes wait to be taken in, and since when they are these."""
        waiting = self._found_waiting()
        if waiting != self._waiting:
            self._waiting = waiting
            self._waiting_since_s = self._clock_s()

    def _pause_s(self, placement: Placement) -> float:
        """How long to wait since members were asked last."""
        is_busy = placement.targets or placement.resized or self._waiting or self._lost(placement)
        return PROGRESS_S if is_busy or not self._is_recorded else VOTERS_S

    @property
    def _is_recorded(self) -> bool:
        """Whether the placement was decided, and does not follow from old member records."""
        return self._view.facts.get(NAME) is not None

    def _lost(self, placement: Placement) -> set[NodeId]:
        """Members that an operator removed."""
        return {node for node in placement.members if self._view.is_removed(node)}

    async def ask_all(self) -> dict[NodeId, ProgressMade]:
        """What all members that can be reached, and all that wait, tell of themselves."""
        placement = self._view.ring.placement
        members = () if placement is None else placement.members
        nodes = self._view.reachable.intersection({*members, *self._found_waiting()})
        return await self._ask(sorted(nodes))

    async def _ask(self, nodes: list[NodeId]) -> dict[NodeId, ProgressMade]:
        replies = await call_all(self._send, dict.fromkeys(nodes, ReadProgress()), PROGRESS_S_MAX)
        return {node: said for node, said in replies.items() if isinstance(said, ProgressMade)}

    # -- what is due -----------------------------------------------------------------------------

    def _due(self, placement: Placement, told: Mapping[NodeId, ProgressMade]) -> Placement | None:
        """The next placement; None if nothing is due."""
        members = self._with_voters(placement, told)
        lost = self._lost(placement)
        if any(not members[node].leaves for node in lost):
            return self._shared_anew(placement, members, told)
        if placement.targets:
            return self._switched(placement, told)
        if self._clock_s() - self._waiting_since_s >= QUIET_S:
            joining = {
                node: seat for node, seat in self.seats(told).items() if not told[node].waits
            }
            if joining:
                return self._shared_anew(placement, members | joining, told)
        if members != placement.members or not self._is_recorded:
            return placement.with_members(members, self.now(told))
        return self._resized(placement, told)

    def seats(self, told: Mapping[NodeId, ProgressMade]) -> dict[NodeId, Seat]:
        """The seats that waiting nodes will have."""
        waiting = [self._view.membership.get(node) for node in self._found_waiting() & told.keys()]
        return {
            record.node_id: _seat_of(record, told[record.node_id].voter)
            for record in waiting
            if record is not None
        }

    def _with_voters(
        self, placement: Placement, told: Mapping[NodeId, ProgressMade]
    ) -> dict[NodeId, Seat]:
        """The members with the votes that they remember now."""
        return {
            node: seat._replace(voter=told[node].voter or seat.voter) if node in told else seat
            for node, seat in placement.members.items()
        }

    def _shared_anew(
        self,
        placement: Placement,
        members: Mapping[NodeId, Seat],
        told: Mapping[NodeId, ProgressMade],
    ) -> Placement:
        """Partitions begin to move, so that all members have their share."""
        members = {
            node: seat._replace(leaves=True) if self._view.is_removed(node) else seat
            for node, seat in members.items()
        }
        return placement.shared_among(members, self.ns(told), self.now(told))

    def now(self, told: Mapping[NodeId, ProgressMade]) -> list[Replicas]:
        """Who serves each partition, for all numbers of replicas in use."""
        return self._view.ring.listed(max(self.ns(told)))

    def ns(self, told: Mapping[NodeId, ProgressMade]) -> set[int]:
        """All numbers of replicas that keys may have."""
        known = self._view.properties.ns()
        placement = self._view.ring.placement
        if placement is not None:
            known.update(resize.placed for resize in placement.resized.values())
        return known.union(n for said in told.values() for n in said.ns if 0 < n <= N_MAX)

    def _switched(
        self, placement: Placement, told: Mapping[NodeId, ProgressMade]
    ) -> Placement | None:
        missing = self.awaited(placement, told)
        done = [partition for partition, pairs in missing.items() if not pairs]
        now_s = self._clock_s()
        if not done or (len(done) < len(missing) and now_s - self._switched_s < SWITCH_S):
            return None
        self._switched_s = now_s
        return placement.switched(done)

    def awaited(
        self, placement: Placement, told: Mapping[NodeId, ProgressMade]
    ) -> dict[int, list[Awaited]]:
        """For each partition that moves, the comparisons that are missing."""
        progress = {node: _progress(said) for node, said in told.items()}
        return awaited(placement, progress, self._lost(placement))

    # -- another number of replicas --------------------------------------------------------------

    async def resize(self, bucket: Bucket) -> None:
        """A bucket, or all of a type, is about to get another number of replicas.

        From now on, requests count its present replicas as old ones, whatever the bucket's
        properties say.

        Raises:
            OutcomeUnknown: no majority of the members can be reached.
        """
        prefix = encode_bucket(bucket) if bucket.bucket else encode_type(bucket.bucket_type)
        for _ in range(RESIZE_TRIES):
            placement, now = self._view.ring.placement, self._view.properties.of(bucket)
            if placement is None or now is None:
                return
            known = placement.resized.get(prefix, Resize(now.n_val))
            if placement.resized.get(prefix) == known._replace(since=0):
                return
            resized = {**placement.resized, prefix: known._replace(since=0)}
            with contextlib.suppress(PlacementPassed):
                await self._voting.decide(placement.with_resized(resized, is_ended=False))
        raise Overloaded("the placement changes too often")

    def _resized(
        self, placement: Placement, told: Mapping[NodeId, ProgressMade]
    ) -> Placement | None:
        """The next step of the first change of a number of replicas that is under way."""
        there = {node for node in placement.members if not self._view.is_removed(node)}
        if not placement.resized or not there <= told.keys():
            return None
        if len({said.facts for said in told.values()}) > 1:
            return None  # some may not know the new number yet
        for prefix, resize in placement.resized.items():
            wanted = self._view.properties.of(_bucket_of(prefix))
            if wanted is None:
                continue
            others = {name: one for name, one in placement.resized.items() if name != prefix}
            if wanted.n_val == resize.placed:
                # It has ended, or its bucket's properties are about to change.
                if self._clock_s() - self._changed_s >= RESIZE_S_MAX:
                    return placement.with_resized(others, is_ended=False)
                continue
            if not resize.since:
                known = resize._replace(since=placement.epoch + 1)
                return placement.with_resized({**others, prefix: known}, is_ended=False)
            progress = {node: _progress(said) for node, said in told.items()}
            lost = self._lost(placement)
            if not resizes_awaited(placement, progress, lost, resize, wanted.n_val):
                done = Resize(wanted.n_val)
                return placement.with_resized({**others, prefix: done}, is_ended=True)
        return None

    # -- the first placement ---------------------------------------------------------------------

    async def found(self) -> None:
        """Share all partitions among the nodes that are there.

        Only one node of a cluster may call this, and only once (`membership/joining.py`).

        Raises:
            DynamoError: the placement cannot be stored.
        """
        records = {record.node_id: record for record in self._view.membership.joining()}
        told = await self._ask(sorted(records))
        members = {node: _seat_of(records[node], said.voter) for node, said in sorted(told.items())}
        nobody: list[Replicas] = [()] * self._view.ring.partitions
        replicas = deal(nobody, shares_of(members), max(self._view.properties.ns()))
        await self._voting.publish(first(members, replicas))


def _bucket_of(prefix: bytes) -> Bucket:
    """The bucket or type that `encode_bucket` or `encode_type` gave this prefix."""
    type_end = 1 + prefix[0]
    return Bucket(prefix[1:type_end], prefix[type_end + 2 :])


def _seat_of(record: MemberRecord, voter: bytes) -> Seat:
    return Seat(record.weight, record.zone, voter)


def _progress(said: ProgressMade) -> Progress:
    compared = {NodeId(node): at for node, at in zip(said.compared, said.since, strict=False)}
    ns = [n for n in said.ns if 0 < n <= N_MAX]
    return Progress(said.epoch, compared, ns, said.swept)

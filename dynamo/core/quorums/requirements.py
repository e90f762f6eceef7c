"""Expresses a quorum as requirements, each a number of replies from certain nodes or machines.

All replies are counted by `QuorumRequirement.count_acks`, whether for key requests (`tally.py`),
listings, queries or regions. `PreferenceList` builds the requirements for a partition.

While a partition moves from one replica set to another, a request needs its quorum in both. It
therefore shares a replica with every request that knows only one of the sets, and neither request
can miss the other's write (see the proof in `core/cluster/placement.py`).

    old A B C, new A B D, W=2        enough: A B, or A C D, or B C D

A node that is in both sets counts in both. A stand-in counts in the sets of the node that it
replaces. If a set has too few stand-ins, a sloppy quorum needs only as many replies from it as it
has reachable nodes and stand-ins, plus W nodes in total. Any W nodes can thus accept a sloppy
write, just as when the partition is not moving. A replica that fails and has no stand-in is treated
as unreachable (`Tally.record_no_stand_in`).

The sets differ in size when the cluster or the bucket's `n_val` grows or shrinks. A set of s nodes
then needs the same fraction of its nodes: R * s / N, rounded up. Since R + W > N, two such quorums
still intersect. A bare majority scales to a bare majority, which intersects any half of the set;
rounding up would turn 3 of 4 into 3 of 3, which tolerates no failure. A quorum of all N replicas
scales to the whole set, even when N is 1 or 2.

Where nodes share machines, `node_confirms` also counts machines, over both sets together. With
`quorum_unit = "machine"`, so does every requirement (Dynamo 4.3): k replies must come from k
machines, or from all of them if the key's replicas span fewer. These requirements are added to
those for nodes, so quorums overlap whether or not both coordinators count machines.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from functools import lru_cache
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum, majority

Sets = Sequence[Set[NodeId]]
"""The replica sets of a moving partition, with the old set first."""

Slots = Iterable[tuple[NodeId, NodeId | None]]
"""Nodes, each with the primary that it stands in for, or None."""

StandIns = Mapping[NodeId, NodeId | None]
"""For each stand-in, the primary that it replaces."""

_NO_STAND_INS: Final[StandIns] = {}


class QuorumRequirement(Struct, frozen=True, eq=False):
    """One requirement of a quorum, such as R or PW.

    Attributes:
        what: the requirement's name in error messages.
        count: the number of replies required.
        of_primaries: stand-ins do not count.
        among: only these primaries and their stand-ins count; None if all do.
        machines: the machine of each node, if distinct machines are counted.
        survives_handoff: the machines must also be distinct once stand-ins have delivered their
            hints.
        is_optional: the request waits for these replies while they can come, but never fails.
    """

    what: str
    count: int
    of_primaries: bool = False
    among: Set[NodeId] | None = None
    machines: Mapping[NodeId, str] | None = None
    is_optional: bool = False
    survives_handoff: bool = False

    def count_acks(self, nodes: Set[NodeId], stands_in_for: StandIns = _NO_STAND_INS) -> int:
        """How many replies from `nodes` count towards this requirement."""
        if self.among is not None:
            nodes = {node for node in nodes if (stands_in_for.get(node) or node) in self.among}
        if self.of_primaries:
            nodes = {node for node in nodes if stands_in_for.get(node) is None}
        if self.machines is None:
            return len(nodes)
        handoffs = stands_in_for if self.survives_handoff else _NO_STAND_INS
        return count_machines(nodes, self.machines, handoffs)


def count_machines(
    nodes: Collection[NodeId], machines: Mapping[NodeId, str], stands_in_for: StandIns
) -> int:
    """How many machines hold the copies on `nodes`, before or after handoff, whichever is fewer."""
    holders = {machines.get(node, node) for node in nodes}
    targets = {machines.get(stands_in_for.get(node) or node, node) for node in nodes}
    return min(len(holders), len(targets))


class Shortfall(NamedTuple):
    """The requirement that a request failed to meet, for use in the error message."""

    what: str
    needed: int
    got: int


def first_unmet_requirement(
    requirements: Iterable[QuorumRequirement],
    nodes: Set[NodeId],
    stands_in_for: StandIns = _NO_STAND_INS,
) -> Shortfall | None:
    """The first requirement that replies from `nodes` do not meet; None if they form a quorum."""
    for requirement in requirements:
        if (got := requirement.count_acks(nodes, stands_in_for)) < requirement.count:
            return Shortfall(requirement.what, requirement.count, got)
    return None


def choose_primaries(
    requirements: Iterable[QuorumRequirement], primaries: Sequence[NodeId]
) -> list[NodeId]:
    """Choose the primaries to ask: for each requirement, the first ones that satisfy it."""
    chosen: list[NodeId] = []
    for requirement in requirements:
        if requirement.machines is None:
            counted = [node for node in primaries if requirement.count_acks({node})]
            chosen += counted[: requirement.count]
            continue
        for node in primaries:
            spanned = requirement.count_acks(set(chosen))
            if spanned < requirement.count_acks({*chosen, node}) <= requirement.count:
                chosen.append(node)
    return list(dict.fromkeys(chosen))


def requirements_of(
    quorum: ReadQuorum | WriteQuorum,
    slots: Slots,
    sets: Sets,
    machines: Mapping[NodeId, str],
    machines_max: int,
) -> Sequence[QuorumRequirement]:
    """All quorum requirements of a request to the nodes in `slots`.

    During a rebalance, they apply in each replica set and to both sets together. `node_confirms`
    also counts distinct machines, and every other requirement does so up to `machines_max`.
    """
    requirements = node_requirements(quorum)
    if sets:
        is_sloppy = quorum.sloppy and not any(
            requirement.of_primaries for requirement in requirements
        )
        requirements = (
            *require_in_each_replica_set(requirements, quorum.n, sets, slots if is_sloppy else ()),
            *requirements,
        )
    if machines and quorum.node_confirms > 1:
        requirements = (
            *requirements,
            QuorumRequirement("node_confirms", quorum.node_confirms, machines=machines),
        )
    if machines_max > 1:
        requirements = (
            *requirements,
            *require_machines(node_requirements(quorum), machines, machines_max),
        )
    return requirements


def require_machines(
    requirements: Iterable[QuorumRequirement], machines: Mapping[NodeId, str], machines_max: int
) -> list[QuorumRequirement]:
    """The same requirements in distinct machines, of which there are only `machines_max`."""
    return [
        replace(requirement, count=count, machines=machines, survives_handoff=True)
        for requirement in requirements
        if (count := min(requirement.count, machines_max)) > 1
    ]


def require_in_each_replica_set(
    requirements: Sequence[QuorumRequirement], n: int, sets: Sets, sloppy_slots: Slots = ()
) -> list[QuorumRequirement]:
    """Scale requirements that are given for `n` replicas to each replica set.

    For a sloppy quorum, a set needs no more replies than it has nodes or stand-ins in
    `sloppy_slots`.
    """
    if not sets:
        return []
    return [
        replace(
            requirement,
            count=min(scaled_quorum(requirement.count, len(nodes), n), most),
            among=nodes,
        )
        for nodes, most in _counted(sets, sloppy_slots)
        for requirement in requirements
    ]


def majority_requirements(sets: Sets, w: int = 0, n: int = 1) -> list[QuorumRequirement]:
    """Require a majority of the primaries in each replica set, or `w` of `n` if that is more."""
    return [
        QuorumRequirement(
            "PW",
            max(majority(len(nodes)), scaled_quorum(w, len(nodes), n)),
            of_primaries=True,
            among=nodes,
        )
        for nodes in sets
    ]


def scaled_quorum(needed: int, nodes: int, n: int) -> int:
    """Scale a quorum of `needed` out of `n` to a replica set of size `nodes`."""
    if needed == majority(n) < n:
        return majority(nodes)
    return min(-(-needed * nodes // n), nodes)


@lru_cache
def node_requirements(quorum: ReadQuorum | WriteQuorum) -> tuple[QuorumRequirement, ...]:
    """A quorum's requirements in nodes alone, in the order in which Riak's errors name them."""
    confirms = QuorumRequirement("node_confirms", quorum.node_confirms)
    if isinstance(quorum, WriteQuorum):
        durable = QuorumRequirement("DW", max(quorum.dw, 1))
        requirements = [
            QuorumRequirement("PW", quorum.pw, of_primaries=True),
            confirms,
            QuorumRequirement("W", quorum.w),
            durable,
            QuorumRequirement("DW", quorum.preferred_acks, is_optional=True),
        ]
    else:
        primaries = QuorumRequirement("PR", quorum.pr, of_primaries=True)
        nodes = QuorumRequirement("R", max(quorum.r, 1))
        requirements = [primaries, nodes] if quorum.pr >= quorum.r else [nodes, primaries]
        requirements.append(confirms)
    return tuple(requirement for requirement in requirements if requirement.count > 0)


def _counted(sets: Sets, sloppy_slots: Slots) -> list[tuple[Set[NodeId], int]]:
    """The replica sets that need a quorum, each with the maximum number of replies it can give."""
    filled = {stands_in_for or node for node, stands_in_for in sloppy_slots}
    if not filled:
        return [(nodes, len(nodes)) for nodes in sets]
    reached: list[Set[NodeId]] = [nodes for nodes in sets if nodes & filled] or [filled]
    return [(nodes, len(nodes & filled)) for nodes in reached]

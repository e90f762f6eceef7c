"""Finds the highest quorums that the reachable nodes can meet, to advise a failed request."""

from collections.abc import Set
from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple

from dynamo.core.cluster.preference_list import PreferenceList
from dynamo.core.cluster.replica_counts import ReplicaCount
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.core.quorums.requirements import first_unmet_requirement, requirements_of


class AttainableQuorum(NamedTuple):
    """Upper bounds that can all be met together.

    Attributes:
        replicas: the bound for `r`, `w` and `dw`. If it is 0, no request can succeed.
        primaries: the bound for `pr` and `pw`.
        machines: the bound for `node_confirms`.
    """

    replicas: int
    primaries: int
    machines: int

    def bound_for(self, parameter: str) -> int:
        """The highest value of a quorum parameter."""
        if parameter in ("pr", "pw"):
            return self.primaries
        return self.machines if parameter == "node_confirms" else self.replicas


@lru_cache(maxsize=8)  # during an outage, every failed query needs the same result
def attainable_in_all_partitions(
    ring: Ring, count: ReplicaCount | None, reachable: frozenset[NodeId], n: int, *, sloppy: bool
) -> AttainableQuorum:
    """The quorum that every partition can meet. `count` is as in `Ring.preference_list`."""
    bounds = [
        attainable_quorum(ring.preference_list(partition, n, count), reachable, n, sloppy=sloppy)
        for partition in range(ring.partitions)
    ]
    return AttainableQuorum(*map(min, zip(*bounds, strict=True)))


def attainable_quorum(
    preference: PreferenceList, reachable: Set[NodeId], n: int, *, sloppy: bool
) -> AttainableQuorum:
    """The quorum that one partition can meet, by the rules that count a request's replies."""
    slots = {
        node: primary
        for node, primary in preference.sloppy_slots_among(reachable)
        if sloppy or primary is None
    }

    def is_met(quorum: WriteQuorum) -> bool:
        requirements = requirements_of(
            quorum,
            slots.items(),
            preference.joint_sets,
            preference.machines,
            preference.machines_max,
        )
        return first_unmet_requirement(requirements, slots.keys(), slots) is None

    counts = range(min(n, len(slots)), 0, -1)
    w = next((count for count in counts if is_met(WriteQuorum(n=n, w=count, sloppy=sloppy))), 0)
    base = WriteQuorum(n=n, w=w, sloppy=sloppy)
    pw = next((count for count in counts if is_met(replace(base, pw=count))), 0)
    machines = next((count for count in counts if is_met(replace(base, node_confirms=count))), 0)
    return AttainableQuorum(w, pw, machines)

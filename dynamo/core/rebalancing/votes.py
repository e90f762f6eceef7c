"""How much each voter's vote on the next placement counts.

Normally each node has one vote. If quorums count machines, each machine has one, which its voters
share equally. No machine then has a majority just because it runs more processes than the others.

Any two sets with more than half of the votes intersect, which is all that `paxos.py` requires. The
shares depend only on the current placement, so all proposers of an epoch use the same ones.
"""

from collections import Counter
from collections.abc import Mapping, Set
from fractions import Fraction

from dynamo.core.cluster.placement import Placement, QuorumUnit
from dynamo.core.ids import NodeId


def voting_machines(placement: Placement) -> Mapping[NodeId, str]:
    """The machine of each voter; empty if each node has its own vote."""
    if placement.quorum_unit is QuorumUnit.NODE or not placement.machines:
        return {}
    machines = {node: placement.machines[node] for node in placement.voters}
    return machines if len(set(machines.values())) > 1 else {}


def vote_shares(placement: Placement) -> Mapping[NodeId, Fraction]:
    """Each voter's share of its machine's vote; empty if each node has its own vote."""
    machines = voting_machines(placement)
    sizes = Counter(machines.values())
    return {node: Fraction(1, sizes[machine]) for node, machine in machines.items()}


def is_majority(nodes: Set[NodeId], voters: Set[NodeId], shares: Mapping[NodeId, Fraction]) -> bool:
    """Whether `nodes` have more than half of the votes. A node without a share counts as one."""
    if not shares:
        return 2 * len(nodes) > len(voters)
    return 2 * sum(shares.get(node, 1) for node in nodes) > sum(shares.values())


def voters_needed(placement: Placement, responding: Set[NodeId]) -> int:
    """The size of the smallest majority that uses the responding voters before any others."""
    shares = vote_shares(placement)
    ranked = sorted(placement.voters, key=lambda node: (node in responding, shares.get(node, 1)))
    chosen: set[NodeId] = set()
    while not is_majority(chosen, placement.voters, shares):
        chosen.add(ranked.pop())
    return len(chosen)

"""A quorum as a list of needs, each a number of answers from a set of nodes or machines.

While a partition moves from one replica set to another, a request needs its quorum in both. So it
has a replica in common with every request that knows only one of the sets, and none of them can
miss a write of the other (`core/cluster/placement.py` has the proof).

    old A B C, new A B D, W=2        enough: A B, or A C D, or B C D

A node in both sets counts in both. A stand-in counts where the node that it replaces does. If there
are too few stand-ins for a set, a sloppy quorum needs only as many answers as the set has filled
slots, and W nodes in all. So any W nodes take a sloppy write, as when nothing moves.

The sets can have different sizes: the cluster or the bucket's `n_val` grows or shrinks. Then a set
of s nodes needs the same fraction of them, R * s / N rounded up. Since R + W > N, two such quorums
still have a node in common.

Where nodes share machines, `node_confirms` also counts machines, over both sets together.
"""

from collections.abc import Iterable, Mapping, Sequence, Set
from functools import lru_cache

from msgspec import Struct
from msgspec.structs import replace

from dynamo.core.ids import NodeId
from dynamo.core.quorum import ReadQuorum, WriteQuorum

Sets = Sequence[Set[NodeId]]
"""The replica sets of a partition that moves, the old one first."""

Slots = Iterable[tuple[NodeId, NodeId | None]]
"""Nodes, each with the primary that it stands in for, or None."""


class Need(Struct, frozen=True, eq=False):
    """One requirement of a request.

    Attributes:
        what: its name in an error.
        count: how many must answer.
        of_primaries: stand-ins do not count.
        places: only these primaries and their stand-ins count; None if all do.
        machines: the machine of each node, if distinct machines are counted.
    """

    what: str
    count: int
    of_primaries: bool = False
    places: Set[NodeId] | None = None
    machines: Mapping[NodeId, str] | None = None


def needs_of(
    quorum: ReadQuorum | WriteQuorum, slots: Slots, sets: Sets, machines: Mapping[NodeId, str]
) -> Sequence[Need]:
    """All that a request to these slots needs: in each set, in all together, and of machines."""
    needs = _needs(quorum)
    if sets:
        is_sloppy = quorum.sloppy and not any(need.of_primaries for need in needs)
        shares = [
            replace(
                one, count=min(scaled_quorum(one.count, len(nodes), quorum.n), most), places=nodes
            )
            for nodes, most in _counted(sets, slots, is_sloppy=is_sloppy)
            for one in needs
        ]
        needs = (*shares, *needs)
    if machines and quorum.node_confirms > 1:
        needs = (*needs, Need("node_confirms", quorum.node_confirms, machines=machines))
    return needs


def fewest(needs: Iterable[Need]) -> tuple[int, Set[NodeId] | None] | None:
    """For batches: how many primaries meet all needs, and from which set (None: any).

    None if machines are counted, which takes a tally.
    """
    count, among = 0, None
    for need in needs:
        if need.machines is not None:
            return None
        if need.places is not None:
            among = need.places if among is None else among & need.places
        count = max(count, need.count)
    return count, among


def scaled_quorum(needed: int, nodes: int, n: int) -> int:
    """Scale a quorum of `needed` out of `n` to a set of `nodes`, rounding up."""
    return min(-(-needed * nodes // n), nodes)


@lru_cache
def _needs(quorum: ReadQuorum | WriteQuorum) -> tuple[Need, ...]:
    """The needs of a quorum, in the order in which Riak's errors name them."""
    confirms = Need("node_confirms", quorum.node_confirms)
    if isinstance(quorum, WriteQuorum):
        durable = Need("DW", max(quorum.dw, 1))
        needs = [Need("PW", quorum.pw, True), confirms, Need("W", quorum.w), durable]
    else:
        primaries, nodes = Need("PR", quorum.pr, True), Need("R", max(quorum.r, 1))
        needs = [primaries, nodes] if quorum.pr >= quorum.r else [nodes, primaries]
        needs.append(confirms)
    return tuple(need for need in needs if need.count > 0)


def _counted(sets: Sets, slots: Slots, *, is_sloppy: bool) -> list[tuple[Set[NodeId], int]]:
    """The sets that need a quorum, each with the most answers that it can ask for."""
    places = {stands_in_for or node for node, stands_in_for in slots}
    if not is_sloppy or not places:
        return [(nodes, len(nodes)) for nodes in sets]
    reached: list[Set[NodeId]] = [nodes for nodes in sets if nodes & places] or [places]
    return [(nodes, len(nodes & places)) for nodes in reached]

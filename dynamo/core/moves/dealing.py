"""Dealing partitions to nodes: who should hold each partition after any change of the members.

Every partition has an explicit list of replicas. A change of members moves as few copies as
possible, and the result depends only on the arguments, so all nodes compute the same one.

1. Each node has a fair share of the copies. Its load may be the whole number below or above.
2. A copy on a node that left, or that breaks the rules, leaves an empty place.
3. Nodes with too few copies take empty places, and places of nodes with too many.
4. Where no such step is left, a chain of them may help: A takes a place from B, which takes one
   from C. Breadth-first search finds the shortest chain, or that there is none.
5. The same search reorders the lists until the first k places are shared fairly too, for each k.

Each step and each chain brings a load closer to its bounds and none further away, so they end. The
result is stable: dealt again, all loads are within their bounds or beyond the reach of any chain.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from mmh3 import hash64

from dynamo.core.cluster.placement import Replicas
from dynamo.core.cluster.zones import spread_over_zones
from dynamo.core.ids import NodeId
from dynamo.core.moves.balance import Prefix

_CHOICES = 12
"""The places among which a node chooses. More of them spread the load of a lost node better."""


class Share(NamedTuple):
    """What a member takes of the load.

    Attributes:
        weight: relative to other members, at least 1.
        zone: nodes of one zone may fail together.
    """

    weight: int = 1
    zone: str = ""


def deal(now: Sequence[Replicas], members: Mapping[NodeId, Share], copies: int) -> list[Replicas]:
    """Who should hold each partition, given who holds it now.

    Every partition gets `copies` members, or all if there are fewer. They are in as many zones as
    possible, and so are the first k of them, for each k.

    Args:
        now: the replicas of each partition. They may be too few, too many, or members no more.
        members: the nodes that may hold partitions.
        copies: the number of replicas of each partition, at least 1.
    """
    ids = sorted(members)
    copies = min(copies, len(ids))
    if not copies:
        return [()] * len(now)
    weights = [members[node].weight for node in ids]
    zone_names = sorted({share.zone for share in members.values()})
    zones = [zone_names.index(members[node].zone) for node in ids]
    numbers = {node: number for number, node in enumerate(ids)}
    nobody = len(ids)
    rows = [[numbers.get(node, nobody) for node in dict.fromkeys(replicas)] for replicas in now]

    _vacate(rows, Prefix(rows, weights, zones, copies))
    table = Prefix(rows, weights, zones, copies)
    _hand_out(table)
    table.balance()
    assert not table.loads[nobody], "every place has a node"
    for row in rows:
        row[:] = spread_over_zones(row, zones.__getitem__)
    for k in range(copies - 1, 0, -1):
        Prefix(rows, weights, zones, k).balance()
    return [tuple([ids[node] for node in row]) for row in rows]


def _vacate(rows: list[list[int]], table: Prefix) -> None:
    """Make all rows k places long, and empty the places of nodes that may not stay.

    Where one of several nodes has to go, it is the most loaded one.
    """
    for row in rows:
        places = (row + [table.nobody] * table.k)[: table.k]
        nodes = [node for node in row if node != table.nobody]
        staying = _staying(nodes, table)
        if len(staying) < min(len(nodes), table.k):
            nodes.sort(key=lambda node: table.loads[node] / table.shares[node])
            staying = _staying(nodes, table)
        late = [node for node in staying if node not in places]
        row[:] = [
            node if node in staying else late.pop(0) if late else table.nobody for node in places
        ]
        for before, after in zip(places, row, strict=True):
            table.loads[before] -= 1
            table.loads[after] += 1


def _staying(nodes: Iterable[int], table: Prefix) -> list[int]:
    staying: list[int] = []
    for node in nodes:
        if table.fits(node, staying):
            staying.append(node)
    return staying


def _hand_out(table: Prefix) -> None:
    """Let nodes with too few places take them from nobody and from nodes with too many."""
    company = _Company(table)
    for above, below in (
        (table.most, table.least),
        (table.most, table.most),
        (table.least, table.least),
    ):
        # Who has the smallest part of its share is first.
        takers = sorted(
            ((load + more) / table.shares[node], node)
            for node, load in enumerate(table.loads[:-1])
            for more in range(below[node] - load)
        )
        if not takers:
            continue
        places = deque(
            sorted(
                (
                    (partition, place)
                    for partition, row in enumerate(table.rows)
                    for place, node in enumerate(row)
                    if table.loads[node] > above[node]
                ),
                key=lambda place: hash64(b"%d %d" % place),
            )
        )
        for _, taker in takers:
            found: list[tuple[int, int]] = []
            for _ in range(len(places)):
                partition, place = places.popleft()
                holder = table.rows[partition][place]
                if table.loads[holder] <= above[holder]:
                    continue
                if table.may_take(taker, partition, holder):
                    found.append((partition, place))
                    if len(found) == _CHOICES:
                        break
                else:
                    places.append((partition, place))
            if found:
                best = min(found, key=lambda place: company.cost(taker, *place))
                found.remove(best)
                places.extend(found)
                company.take(taker, *best)


class _Company:
    """Who shares how many partitions with whom, and who stands where."""

    def __init__(self, table: Prefix) -> None:
        size = table.nobody + 1
        self._table = table
        self._shared = [[0] * size for _ in range(size)]
        self._at = [[0] * size for _ in range(table.k)]
        for row in table.rows:
            for place, node in enumerate(row):
                self._at[place][node] += 1
                shared = self._shared[node]
                for other in row:
                    shared[other] += 1

    def cost(self, taker: int, partition: int, place: int) -> float:
        row = self._table.rows[partition]
        holder = row[place]
        at = self._at[place]
        cost = at[taker] - (at[holder] if holder != self._table.nobody else 0)
        shared = self._shared[taker]
        for node in row:
            if node not in (holder, self._table.nobody):
                cost += shared[node]
        return cost

    def take(self, taker: int, partition: int, place: int) -> None:
        row = self._table.rows[partition]
        holder = row[place]
        self._table.take(taker, partition, holder)
        self._at[place][holder] -= 1
        self._at[place][taker] += 1
        for node in row:
            if node != taker:
                self._shared[node][taker] += 1
                self._shared[taker][node] += 1
                self._shared[node][holder] -= 1
                self._shared[holder][node] -= 1

"""Assigns partitions to nodes after a membership change.

Every partition has an explicit list of replicas. A membership change moves few copies beyond those
that have to move. The result depends only on the arguments, so a plan is committed exactly as it
was previewed.

1. Each node has a fair share of the copies. Its load may be that share rounded up or down.
2. A copy on a node that left, or that breaks the spread over machines and zones, leaves an empty
   slot.
3. Nodes with too few copies take empty slots first, then slots of nodes with too many. Nodes that
   share a machine try the slots in their lanes first (`lanes.py`).
4. Where no single transfer of a slot helps, a chain of them may: A takes a slot from B, which takes
   one from C. Breadth-first search finds the shortest chain, or shows that there is none.
5. The same search reorders the lists until the first k slots are shared fairly too, for each k.

Each transfer and each chain brings a load closer to its bounds and none further away, so the
algorithm terminates. The result is stable: in a second run, all loads are within their bounds or
beyond the reach of any chain.

The work grows with the number of partitions. If there are far more partitions than the members
need, only the first ones are assigned, and the others repeat that pattern.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from operator import gt
from typing import NamedTuple

from mmh3 import hash64

from dynamo.core.cluster.placement import Replicas
from dynamo.core.cluster.zones import failure_domains_of, spread_over_domains
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.balance import ReplicaSlotTable
from dynamo.core.rebalancing.lanes import (
    Alignment,
    Lane,
    balance_successors,
    can_align,
    choose_lanes,
    mean_peer_count,
)

_CANDIDATE_SLOTS_MAX = 12
"""How many replica slots an underloaded node compares before it takes one.

With more choices, the load of a node that fails is spread over the others more evenly.
"""

_PERIOD_MIN = 1024
_OWNED_MIN = 32
"""The minimum size of an assignment that is repeated to cover a ring with many partitions.

It has at least `_PERIOD_MIN` partitions, and the node with the lowest weight owns at least
`_OWNED_MIN` of them. That node's load is then within 1% of its share with three replicas.
"""

_ALIGNED_PEERS_RATIO_MAX = 0.9
"""Aligning all copies is worth the transfers only if it leaves under this share of the peers."""

_LANE_ROUNDING_SLOTS = 1
"""The imbalance that is ignored for a lower `n_val`, because lanes round a load twice.

For example, two copies of a lane of 86 partitions give one of its three nodes 58, although a ninth
of two copies of 256 partitions rounds up to 57.
"""

_ReplicaSlot = tuple[int, int]
"""A replica slot: (partition, index in the partition's replica list)."""


class MemberWeightAndDomains(NamedTuple):
    """A member's weight and failure domains, which decide the partitions that it is assigned.

    Attributes:
        weight: relative to other members, at least 1.
        zone: nodes in the same zone may fail together.
        machine: nodes on the same machine always fail together.
    """

    weight: int = 1
    zone: str = ""
    machine: str = ""


def assign_partitions(
    now: Sequence[Replicas],
    members: Mapping[NodeId, MemberWeightAndDomains],
    copies: int,
    alignment: Alignment = Alignment.MOVING,
) -> list[Replicas]:
    """Compute the replicas of each partition, starting from the current assignment.

    Every partition gets `copies` members, or all if there are fewer. They are on as many machines
    and zones as possible, and so are the first k of them, for each k.

    Args:
        now: the current replicas of each partition. A list may be too short or too long, or include
            former members.
        members: the nodes that may hold partitions.
        copies: the number of replicas of each partition, at least 1.
        alignment: which copies to place in lanes. It has no effect with one node per machine.
    """
    sites = list(failure_domains_of(members).values())
    if alignment is Alignment.NONE or not can_align(sites, copies):
        return _assign(now, members, copies, Alignment.NONE).replicas
    best = _assign(now, members, copies, Alignment.MOVING)
    if any(best.imbalances):
        unaligned = _assign(now, members, copies, Alignment.NONE)
        if best.is_less_balanced_than(unaligned):
            best = unaligned
    # Repeat until there is no gain, so that aligning the result again moves nothing.
    while alignment is Alignment.ALL:
        aligned = _assign(best.replicas, members, copies, Alignment.ALL)
        peers_max = _ALIGNED_PEERS_RATIO_MAX * mean_peer_count(best.replicas)
        if aligned.is_less_balanced_than(best) or mean_peer_count(aligned.replicas) >= peers_max:
            break
        best = aligned
    return best.replicas


class _Assignment(NamedTuple):
    """The replicas of each partition, and the imbalance of their first k for each lower `n_val` k.

    Complete replica lists are always balanced.
    """

    replicas: list[Replicas]
    imbalances: list[int]

    def is_less_balanced_than(self, other: "_Assignment") -> bool:
        return any(map(gt, self.imbalances, other.imbalances))


def _assign(
    now: Sequence[Replicas],
    members: Mapping[NodeId, MemberWeightAndDomains],
    copies: int,
    alignment: Alignment,
) -> _Assignment:
    ids = sorted(members)
    copies = min(copies, len(ids))
    if not copies:
        return _Assignment([()] * len(now), [])
    weights = [members[node].weight for node in ids]
    sites = list(failure_domains_of(members).values())
    numbers = {node: number for number, node in enumerate(ids)}
    nobody = len(ids)
    period = _repeating_period(now, max(_PERIOD_MIN, _OWNED_MIN * sum(weights) // min(weights)))
    rows = [[numbers.get(node, nobody) for node in dict.fromkeys(nodes)] for nodes in period]

    lanes: Sequence[Lane] = ()
    if alignment is not Alignment.NONE:
        lanes = choose_lanes(ids, weights, sites, rows)
        for partition, row in enumerate(rows):
            machines = [sites[node] for node in row[:copies] if node != nobody]
            # Copies share a machine while a cluster forms, when there is little data to move.
            if alignment is Alignment.ALL or len(set(machines)) < len(machines):
                row[:] = [node if _is_in_lane(lanes, node, partition) else nobody for node in row]
    _vacate_slots(rows, ReplicaSlotTable(rows, weights, sites, copies))
    table = ReplicaSlotTable(rows, weights, sites, copies)
    _assign_slots(table, lanes)
    table.balance()
    assert not table.loads[nobody], "every slot has a node"
    for row in rows:
        row[:] = spread_over_domains(row, sites.__getitem__)
    imbalances = []
    for k in range(copies - 1, 0, -1):
        table = ReplicaSlotTable(rows, weights, sites, k)
        table.balance()
        imbalances.append(max(table.imbalance - _LANE_ROUNDING_SLOTS, 0))
    if lanes:
        moving = [
            row
            for row, before in zip(rows, period, strict=True)
            if any(ids[node] not in before for node in row)
        ]
        balance_successors(moving, sites)
    replicas = [tuple([ids[node] for node in row]) for row in rows] * (len(now) // len(period))
    return _Assignment(replicas, imbalances)


def _repeating_period(now: Sequence[Replicas], length_min: int) -> Sequence[Replicas]:
    """Halve the assignment while both halves are equal, down to `length_min` partitions."""
    while (half := len(now) // 2) >= length_min and now[:half] == now[half:]:
        now = now[:half]
    return now


def _vacate_slots(rows: list[list[int]], table: ReplicaSlotTable) -> None:
    """Give each partition k replica slots, and empty the slots of nodes that may not stay.

    If one of several nodes must give up its slot, the most loaded node does.
    """
    for row in rows:
        slots = (row + [table.nobody] * table.k)[: table.k]
        nodes = [node for node in row if node != table.nobody]
        staying = _staying_nodes(nodes, table)
        if len(staying) < min(len(nodes), table.k):
            nodes.sort(key=lambda node: table.loads[node] / table.fair_loads[node])
            staying = _staying_nodes(nodes, table)
        late = [node for node in staying if node not in slots]
        row[:] = [
            node if node in staying else late.pop(0) if late else table.nobody for node in slots
        ]
        for before, after in zip(slots, row, strict=True):
            table.loads[before] -= 1
            table.loads[after] += 1


def _staying_nodes(nodes: Iterable[int], table: ReplicaSlotTable) -> list[int]:
    staying: list[int] = []
    for node in nodes:
        if table.can_share_partition_with(node, staying):
            staying.append(node)
    return staying


def _is_in_lane(lanes: Sequence[Lane], holder: int, partition: int) -> bool:
    """Whether a slot is occupied by a node whose lane includes the partition."""
    return holder < len(lanes) and partition in lanes[holder]


def _assign_slots(table: ReplicaSlotTable, lanes: Sequence[Lane]) -> None:
    """Give underloaded nodes the empty slots, and then slots of overloaded nodes."""
    company = _PairCounts(table)
    only_nobody = [len(table.rows)] * table.nobody + [0]
    # In each round, nodes with a load over `above[node]` give slots to nodes with a load under
    # `below[node]`. The first round only fills empty slots.
    for above, below in (
        (only_nobody, table.least),
        (table.most, table.least),
        (table.most, table.most),
        (table.least, table.least),
    ):
        if lanes:
            _take_slots_in_lanes(table, company, lanes, above, below)
        takers = _underloaded_nodes(table, below)
        offered = _surplus_slots(table, above) if takers else deque()
        unserved: set[int] = set()
        for taker in takers:
            if taker not in unserved and (
                choices := _candidate_slots(table, taker, offered, above)
            ):
                best = min(choices, key=partial(company.cost, taker))
                offered.extend(slot for slot in choices if slot != best)
                company.give_slot(taker, best)
            else:
                unserved.add(taker)


def _take_slots_in_lanes(
    table: ReplicaSlotTable,
    company: "_PairCounts",
    lanes: Sequence[Lane],
    above: Sequence[int],
    below: Sequence[int],
) -> None:
    """Run a round of `_assign_slots` in which nodes take only slots in their own lanes.

    Slots that are empty or outside their holder's lane are offered first.
    """
    surplus = _surplus_slots(table, above)
    misplaced = [
        (partition, slot)
        for partition, slot in surplus
        if not _is_in_lane(lanes, table.rows[partition][slot], partition)
    ]
    for slots in (misplaced, surplus):
        takers = _underloaded_nodes(table, below)
        offered = {
            lane: deque(where for where in slots if where[0] in lane)
            for lane in {lanes[taker] for taker in takers}
        }
        unserved: set[int] = set()
        for taker in takers:
            if taker in unserved:
                continue
            if choices := _candidate_slots(table, taker, offered[lanes[taker]], above):
                company.give_slot(taker, min(choices, key=partial(company.cost, taker)))
                # The chosen slot may still be empty, since a row is filled from the front.
                offered[lanes[taker]].extend(choices)
            else:
                unserved.add(taker)


def _underloaded_nodes(table: ReplicaSlotTable, bounds: Sequence[int]) -> list[int]:
    """The nodes with fewer replica slots than `bounds` gives them, most underloaded first.

    A node is listed once for each slot that it lacks.
    """
    turns = sorted(
        (load / table.fair_loads[node], node)
        for node in range(table.nobody)
        for load in range(table.loads[node], bounds[node])
    )
    return [node for _, node in turns]


def _surplus_slots(table: ReplicaSlotTable, bounds: Sequence[int]) -> deque[_ReplicaSlot]:
    """The replica slots of nodes that hold more than `bounds`, in a fixed pseudo-random order."""
    slots = [
        (partition, slot)
        for partition, row in enumerate(table.rows)
        for slot, node in enumerate(row)
        if table.loads[node] > bounds[node]
    ]
    return deque(sorted(slots, key=lambda slot: hash64(b"%d %d" % slot)))


def _candidate_slots(
    table: ReplicaSlotTable, taker: int, offered: deque[_ReplicaSlot], bounds: Sequence[int]
) -> list[_ReplicaSlot]:
    """Remove from `offered`, and return, the next few slots that `taker` may take."""
    choices: list[_ReplicaSlot] = []
    for _ in range(len(offered)):
        partition, slot = where = offered.popleft()
        holder = table.rows[partition][slot]
        if table.loads[holder] > bounds[holder]:
            (choices if table.may_replace_holder(taker, partition, holder) else offered).append(
                where
            )
        if len(choices) == _CANDIDATE_SLOTS_MAX:
            break
    return choices


class _PairCounts:
    """Counts the partitions that each pair of nodes shares, and each node's replica positions."""

    def __init__(self, table: ReplicaSlotTable) -> None:
        size = table.nobody + 1
        self._table = table
        self._shared_partitions = [[0] * size for _ in range(size)]
        self._position_counts = [[0] * size for _ in range(table.k)]
        for row in table.rows:
            for slot, node in enumerate(row):
                self._position_counts[slot][node] += 1
                shared = self._shared_partitions[node]
                for other in row:
                    shared[other] += 1

    def cost(self, taker: int, where: _ReplicaSlot) -> int:
        """The cost of giving a slot to `taker`.

        It is lower if `taker` rarely has this position in a replica list, and shares few partitions
        with the other replicas.
        """
        partition, slot = where
        row = self._table.rows[partition]
        holder = row[slot]
        at = self._position_counts[slot]
        cost = at[taker] - (at[holder] if holder != self._table.nobody else 0)
        shared = self._shared_partitions[taker]
        for node in row:
            if node not in (holder, self._table.nobody):
                cost += shared[node]
        return cost

    def give_slot(self, taker: int, where: _ReplicaSlot) -> None:
        """Give the replica slot `where` to the node `taker`, and update the counts."""
        partition, slot = where
        row = self._table.rows[partition]
        holder = row[slot]
        self._table.replace_holder(taker, partition, holder)
        self._position_counts[slot][holder] -= 1
        self._position_counts[slot][taker] += 1
        for node in row:
            if node != taker:
                self._shared_partitions[node][taker] += 1
                self._shared_partitions[taker][node] += 1
                self._shared_partitions[node][holder] -= 1
                self._shared_partitions[holder][node] -= 1

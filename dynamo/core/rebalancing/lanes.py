"""Aligns the nodes of different machines, so that each node replicates with few peers.

A node divides each batch of requests among its peers, so fewer peers mean fewer, larger messages.
A machine with k nodes therefore divides the ring into k *lanes*, and each node prefers the
partitions of one lane. Machines with the same number of nodes and the same relative weights have
the same lanes, which gives a node one peer on each of them.

Lanes are not stored. A node gets the lane in which it already holds the most partitions, so a
replacement keeps its predecessor's lane whatever its name.
"""

import enum
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import permutations, product
from typing import Final

from dynamo.core.cluster.placement import Replicas
from dynamo.core.cluster.zones import FailureDomains, spread_over_domains
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.rebalance_progress import ClusterRebalanceProgress

Lane = frozenset[int]
"""The partitions that a node prefers."""

_FORMING_BYTES_MAX: Final = 64 * 2**20
"""The most data per node with which a cluster counts as new, and is aligned without a request."""


class Alignment(enum.Enum):
    """Which copies an assignment places in lanes."""

    NONE = enum.auto()
    """None: the assignment ignores lanes."""

    MOVING = enum.auto()
    """Those that have to move, and those of partitions that have two copies on one machine."""

    ALL = enum.auto()
    """All of them, even if most of the data has to move."""


def default_alignment(survey: ClusterRebalanceProgress) -> Alignment:
    """The alignment of a rebalance for which no operator has requested one.

    While copies share machines, aligning also moves data between existing nodes. That happens only
    if there is little data, and every machine has room for a second copy. Otherwise it would delay
    the copies that a new machine needs.
    """
    sites = survey.placement.failure_domains
    if all(len({sites[node] for node in row}) == len(row) for row in survey.placement.replicas):
        return Alignment.MOVING
    node_counts = Counter(sites.values())
    for node, progress in survey.progress_by_node.items():
        if progress.held_bytes > _FORMING_BYTES_MAX:
            return Alignment.NONE
        if node in sites and progress.room_bytes < progress.held_bytes * node_counts[sites[node]]:
            return Alignment.NONE
    return Alignment.MOVING


def can_align(sites: Sequence[FailureDomains], copies: int) -> bool:
    """Whether some nodes share a machine, and there is a machine for each copy."""
    return copies <= len(set(sites)) < len(sites)


def choose_lanes(
    ids: Sequence[NodeId],
    weights: Sequence[int],
    sites: Sequence[FailureDomains],
    rows: Sequence[Sequence[int]],
) -> list[Lane]:
    """The lane of each node. `rows` lists each partition's current nodes by index in `ids`."""
    held: dict[int, list[int]] = {}
    for partition, row in enumerate(rows):
        for node in row:
            held.setdefault(node, []).append(partition)
    machines: dict[FailureDomains, list[int]] = {}
    # Comparing lengths first puts n1-10 after n1-9.
    for node in sorted(range(len(ids)), key=lambda n: (-weights[n], len(ids[n]), ids[n])):
        machines.setdefault(sites[node], []).append(node)

    chosen: dict[int, Lane] = {}
    for nodes in machines.values():
        lane_weights = tuple(weights[node] for node in nodes)
        unused = dict(enumerate(_divide_ring(len(rows), lane_weights)))
        overlaps = {
            (node, number): len(unused[number].intersection(held.get(node, ())))
            for node, number in product(nodes, unused)
            if weights[node] == lane_weights[number]
        }
        for node, number in sorted(overlaps, key=overlaps.__getitem__, reverse=True):
            if node not in chosen and number in unused:
                chosen[node] = unused.pop(number)
    return [chosen[node] for node in range(len(ids))]


def balance_successors(rows: Iterable[list[int]], sites: Sequence[FailureDomains]) -> None:
    """Reorder replica lists in place, so that a failed node's few peers share its requests evenly.

    In ABC, BCA and CAB, only B takes over from A. Reversing all three lists makes C take over, and
    leaves each node in each position as often as before.
    """
    by_order: defaultdict[tuple[int, ...], list[list[int]]] = defaultdict(list)
    for row in rows:
        by_order[tuple(row)].append(row)
    for order in list(by_order):
        rotations = [order[start:] + order[:start] for start in range(len(order))]
        mirrors = [rotation[::-1] for rotation in rotations]
        forward_count = min(len(by_order[rotation]) for rotation in rotations)
        surplus = (forward_count - min(len(by_order[mirror]) for mirror in mirrors)) // 2
        if surplus > 0 and all(
            spread_over_domains(mirror, sites.__getitem__) == list(mirror) for mirror in mirrors
        ):
            for rotation in rotations * surplus:
                row = by_order[rotation].pop()
                row.reverse()
                by_order[tuple(row)].append(row)


def mean_peer_count(replicas: Iterable[Replicas]) -> float:
    """The effective number of peers per node, in which a rarely used peer counts for little.

    This is the inverse Simpson index of the partitions that nodes share.
    """
    shared = Counter(pair for nodes in replicas for pair in permutations(nodes, 2))
    totals = Counter[NodeId]()
    for (node, _), partitions in shared.items():
        totals[node] += partitions
    squares = sum(partitions**2 for partitions in shared.values())
    return sum(total**2 for total in totals.values()) / max(squares, 1)


@lru_cache(maxsize=16)
def _divide_ring(partitions: int, weights: tuple[int, ...]) -> Sequence[Lane]:
    """One lane for each weight.

    Each lane takes its share from the earlier ones, so adding a lane moves nothing between them.
    """
    lanes = [list(range(partitions))]
    for count, weight in enumerate(weights[1:], start=1):
        taken = []
        for _ in range(partitions * weight // sum(weights[: count + 1])):
            fullest = max(range(count), key=lambda number: len(lanes[number]) / weights[number])
            taken.append(lanes[fullest].pop())
        lanes.append(taken)
    return [frozenset(lane) for lane in lanes]

"""Calculates how evenly the partitioning strategies of section 6.2 spread load. Pure.

Nodes are numbered from 0, and positions on the ring run from 0 to 1.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from random import Random
from statistics import fmean
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.assignment import MemberWeightAndDomains, assign_partitions

NODES: Final = 30
REPLICAS: Final = 3
TOLERANCE: Final = 0.15
"""The paper counts a node as out of balance if its load is this far from the mean."""

ZIPF_EXPONENT: Final = 0.99
PARTITIONS_PER_TOKEN: Final = 8
"""Strategy 2 requires many more partitions than tokens."""

RANDOM_RANGES: Final = "1: random tokens"
RANDOM_TOKENS: Final = "2: random tokens, equal partitions"
EQUAL_SHARES: Final = "3: equal partitions per node"
THIS_STORE: Final = "this store"


def efficiency_percent(loads: Sequence[float]) -> float:
    """The paper's load balancing efficiency: the mean load relative to the highest."""
    return 100 * fmean(loads) / max(loads)


def imbalance_percent(loads: Sequence[float]) -> float:
    """The paper's imbalance ratio: the share of nodes that are out of balance."""
    mean = fmean(loads)
    return 100 * fmean(abs(load - mean) >= TOLERANCE * mean for load in loads)


def zipf_weights(keys: int) -> list[float]:
    """The relative popularity of each key."""
    return [rank**-ZIPF_EXPONENT for rank in range(1, keys + 1)]


def walk_ring(owners: Sequence[int]) -> list[set[int]]:
    """For each token, find the first `REPLICAS` distinct nodes clockwise from it."""
    placement = []
    for start in range(len(owners)):
        replicas: set[int] = set()
        for step in range(len(owners)):
            replicas.add(owners[(start + step) % len(owners)])
            if len(replicas) == REPLICAS:
                break
        placement.append(replicas)
    return placement


def place_like_store(partitions: int) -> list[set[int]]:
    """Assign the partitions with the store's own code."""
    members = {NodeId(str(node)): MemberWeightAndDomains() for node in range(NODES)}
    return [
        set(map(int, owners)) for owners in assign_partitions([()] * partitions, members, REPLICAS)
    ]


def sum_loads(shares: Iterable[tuple[set[int], float]]) -> list[float]:
    """Add up each node's load, given the replicas and the weight of each key or range."""
    loads = [0.0] * NODES
    for replicas, weight in shares:
        for node in replicas:
            loads[node] += weight
    return loads


def draw_strategy_loads(entries: int, rng: Random) -> dict[str, list[float]]:
    """Each node's share of the keys under each strategy, for a ring of about `entries` tokens."""
    tokens = sorted(
        (rng.random(), node) for node in range(NODES) for _ in range(round(entries / NODES))
    )
    positions = [position for position, _ in tokens]
    placement = walk_ring([node for _, node in tokens])
    partitions = PARTITIONS_PER_TOKEN * len(tokens)
    even_owners = [index % NODES for index in range(entries)]
    rng.shuffle(even_owners)
    return {
        RANDOM_RANGES: sum_loads(
            (replicas, (positions[index] - positions[index - 1]) % 1)
            for index, replicas in enumerate(placement)
        ),
        RANDOM_TOKENS: sum_loads(
            (placement[bisect_left(positions, end / partitions) % len(tokens)], 1 / partitions)
            for end in range(1, partitions + 1)
        ),
        EQUAL_SHARES: sum_loads((replicas, 1 / entries) for replicas in walk_ring(even_owners)),
    }

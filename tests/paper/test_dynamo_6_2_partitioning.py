"""Dynamo §4.2, §4.3 and §6.2, partitioning: one test for each statement in the sections.

The store follows strategy 3 of §6.2, but lists the replicas of each partition instead of finding
them by a clockwise walk. Only clusters with data of format 4 or earlier begin with that walk.
"""

from collections import Counter
from functools import cache

import pytest

from dynamo.core.cluster.placement import PlacementMember, PlacementRole, decode_placement
from dynamo.core.cluster.ring import Ring
from dynamo.core.cluster.token_ring import placement_of_tokens
from dynamo.core.rebalancing.transitions import begin_rebalance
from tests.unit.core.rebalancing.clusters import finished, initial_placement
from tests.unit.node.replicas import record

A, B, C, D, E, F, G = NODES = "ABCDEFG"

# Figure 2: seven nodes on a ring. Each node's token is the last of its four partitions.
FIGURE_2 = Ring(
    32, placement_of_tokens([record(node, tokens=(4 * i + 3,)) for i, node in enumerate(NODES)], 32)
)
K = 6
"""The partition of key K in Figure 2, which lies between A and B."""

Q = 256


@cache
def cluster(size):
    """A ring of equally weighted nodes that started together."""
    return Ring(Q, initial_placement(size, partitions=Q))


def with_seats(ring, **seats):
    """The ring after these members have been added or changed."""
    return Ring(Q, finished(begin_rebalance(ring.placement, ring.placement.members | seats)))


def without(ring, node):
    return with_seats(ring, **{node: PlacementMember(state=PlacementRole.GONE)})


# -- 4.2, partitioning -------------------------------------------------------------------------


def test_node_owns_range_back_to_its_predecessor() -> None:
    owners = FIGURE_2.owners()
    assert {partition for partition in range(32) if owners[partition] == B} == {4, 5, 6, 7}


def test_node_owns_multiple_ranges_on_the_ring():
    owners = cluster(8).owners()
    ranges = Counter(owners[p] for p in range(Q) if owners[p] != owners[p - 1])
    assert min(ranges.values()) >= 7


def test_removed_node_load_is_spread_evenly():
    for gone in cluster(8).nodes:
        assert set(without(cluster(8), gone).partition_counts(3).values()) == {109, 110}


def test_new_node_takes_equal_load_from_all_others():
    before = cluster(8).partition_counts(3)
    after = with_seats(cluster(8), t=PlacementMember()).partition_counts(3)
    assert {before[node] - after[node] for node in before} == {10, 11}


def test_load_is_proportional_to_weight():
    loads = with_seats(cluster(8), strong=PlacementMember(weight=4)).partition_counts(1)
    assert loads["strong"] == pytest.approx(4 * loads["n1"], rel=0.1)


# -- 4.3, replication --------------------------------------------------------------------------


def test_key_is_stored_on_owner_and_n_minus_1_successors() -> None:
    assert FIGURE_2.preference_list(K, 3).primaries == (B, C, D)


def test_node_stores_range_back_to_its_nth_predecessor() -> None:
    stored = {p for p in range(32) if D in FIGURE_2.preference_list(p, 3).primaries}
    assert stored == set(range(4, 16)), "(A, B], (B, C] and (C, D]"


def test_preference_list_contains_distinct_nodes() -> None:
    ring = cluster(5)
    for partition in range(Q):
        preference = ring.preference_list(partition, 3)
        assert len(set(preference.primaries)) == 3
        assert len({*preference.primaries, *preference.stand_ins}) == 5


def test_preference_list_includes_stand_ins_beyond_n() -> None:
    assert FIGURE_2.preference_list(K, 3).stand_ins == (E, F, G, A)


def test_all_nodes_compute_the_same_preference_list() -> None:
    ring = cluster(5)
    elsewhere = Ring(Q, decode_placement(cluster(5).placement.to_gossip_record()))
    for i in range(100):
        partition = ring.partition_of(b"key %d" % i)
        assert elsewhere.partition_of(b"key %d" % i) == partition
        assert elsewhere.preference_list(partition, 3) == ring.preference_list(partition, 3)


def test_preference_list_spans_data_centres() -> None:
    ring = Ring(Q, initial_placement(7, ("dc0", "dc1", "dc2"), Q))
    for partition in range(Q):
        primaries = ring.preference_list(partition, 3).primaries
        assert {ring.placement.members[node].zone for node in primaries} == {"dc0", "dc1", "dc2"}


def test_next_node_on_ring_stands_in_for_unreachable_primary() -> None:
    up = {A, C, D, E, F, G}
    slots = FIGURE_2.preference_list(K, 3).sloppy_slots_among(up)
    assert slots == ((E, B), (C, None), (D, None))


# -- 6.2, strategy 3: Q equal partitions -------------------------------------------------------


def test_key_partition_is_independent_of_membership() -> None:
    nobody = Ring(Q)
    few = cluster(3)
    many = cluster(12)
    for i in range(100):
        key = b"key %d" % i
        assert nobody.partition_of(key) == few.partition_of(key) == many.partition_of(key)


def test_keys_are_spread_evenly_over_partitions() -> None:
    ring = Ring(64)
    counts = Counter(ring.partition_of(b"key %d" % i) for i in range(64_000))
    assert min(counts.values()) > 850
    assert max(counts.values()) < 1150


@pytest.mark.parametrize("size", [4, 8, 16])
def test_each_node_owns_about_q_over_s_partitions(size: int) -> None:
    for owned in cluster(size).partition_counts(1).values():
        assert owned == pytest.approx(Q / size, rel=0.15)


@pytest.mark.parametrize("size", [4, 8, 16])
def test_load_balancing_efficiency_exceeds_90_percent(size: int) -> None:
    """Efficiency is mean load over maximum load. In Figure 8 (N=3), strategy 3 scores best."""
    loads = cluster(size).partition_counts(3)
    assert sum(loads.values()) / len(loads) / max(loads.values()) > 0.9


def test_join_moves_partitions_only_to_the_new_node():
    joined = with_seats(cluster(8), t=PlacementMember())
    for before, after in zip(cluster(8).placement.replicas, joined.placement.replicas, strict=True):
        assert set(after) <= {*before, "t"}
    assert joined.partition_counts(1)["t"] == pytest.approx(Q / 9, abs=1)


def test_leave_moves_only_the_leaving_nodes_partitions():
    for gone in cluster(8).nodes:
        left = without(cluster(8), gone).placement
        for before, after in zip(cluster(8).placement.replicas, left.replicas, strict=True):
            assert set(before) <= {*after, gone}

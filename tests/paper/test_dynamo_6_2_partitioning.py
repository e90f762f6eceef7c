"""Dynamo §4.2, §4.3 and §6.2, partitioning: what the sections say, one test for each statement.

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
from tests.unit.core.rebalancing.clusters import born, finished
from tests.unit.node.replicas import record

A, B, C, D, E, F, G = NODES = "ABCDEFG"

# Figure 2: seven nodes in a circle; here each has the last of four partitions for its token.
FIGURE_2 = Ring(
    32, placement_of_tokens([record(node, tokens=(4 * i + 3,)) for i, node in enumerate(NODES)], 32)
)
K = 6
"""The partition of the key k of Figure 2: it lies between A and B."""

Q = 256


@cache
def cluster(size):
    """Equal nodes that started together."""
    return Ring(Q, born(size, partitions=Q))


def with_seats(ring, **seats):
    """The ring after these nodes have come or changed."""
    return Ring(Q, finished(begin_rebalance(ring.placement, ring.placement.members | seats)))


def without(ring, node):
    return with_seats(ring, **{node: PlacementMember(state=PlacementRole.GONE)})


# -- 4.2, partitioning -------------------------------------------------------------------------


def test_a_node_is_responsible_for_the_region_between_it_and_its_predecessor() -> None:
    owners = FIGURE_2.owners()
    assert {partition for partition in range(32) if owners[partition] == B} == {4, 5, 6, 7}


def test_a_node_gets_several_points_on_the_ring():
    owners = cluster(8).owners()
    ranges = Counter(owners[p] for p in range(Q) if owners[p] != owners[p - 1])
    assert min(ranges.values()) >= 7


def test_the_load_of_a_node_that_is_gone_is_evenly_dispersed_over_those_that_remain():
    for gone in cluster(8).nodes:
        assert {*without(cluster(8), gone).partition_counts(3).values()} == {109, 110}


def test_a_new_node_accepts_a_roughly_equivalent_load_from_all_others():
    before, after = (
        cluster(8).partition_counts(3),
        with_seats(cluster(8), t=PlacementMember()).partition_counts(3),
    )
    assert {before[node] - after[node] for node in before} == {10, 11}


def test_a_node_of_more_capacity_gets_more_load():
    loads = with_seats(cluster(8), strong=PlacementMember(weight=4)).partition_counts(1)
    assert loads["strong"] == pytest.approx(4 * loads["n1"], rel=0.1)


# -- 4.3, replication --------------------------------------------------------------------------


def test_a_key_is_stored_at_the_owner_and_its_n_minus_1_clockwise_successors() -> None:
    assert FIGURE_2.preference_list(K, 3).primaries == (B, C, D)


def test_a_node_stores_the_region_between_it_and_its_nth_predecessor() -> None:
    stored = {p for p in range(32) if D in FIGURE_2.preference_list(p, 3).primaries}
    assert stored == set(range(4, 16)), "(A, B], (B, C] and (C, D]"


def test_the_list_skips_positions_so_that_it_holds_distinct_nodes() -> None:
    ring = cluster(5)
    for partition in range(Q):
        preference = ring.preference_list(partition, 3)
        assert len(set(preference.primaries)) == 3
        assert len({*preference.primaries, *preference.stand_ins}) == 5


def test_the_list_holds_more_than_n_nodes_to_account_for_failures() -> None:
    assert FIGURE_2.preference_list(K, 3).stand_ins == (E, F, G, A)


def test_every_node_can_tell_the_list_of_every_key() -> None:
    ring, elsewhere = cluster(5), Ring(Q, decode_placement(cluster(5).placement.to_fact()))
    for i in range(100):
        partition = ring.partition_of(b"key %d" % i)
        assert elsewhere.partition_of(b"key %d" % i) == partition
        assert elsewhere.preference_list(partition, 3) == ring.preference_list(partition, 3)


def test_the_list_is_spread_over_data_centres() -> None:
    ring = Ring(Q, born(7, ("dc0", "dc1", "dc2"), Q))
    for partition in range(Q):
        primaries = ring.preference_list(partition, 3).primaries
        assert {ring.placement.members[node].zone for node in primaries} == {"dc0", "dc1", "dc2"}


def test_with_b_unreachable_e_receives_what_b_should_have() -> None:
    up = {A, C, D, E, F, G}
    slots = FIGURE_2.preference_list(K, 3).sloppy_slots_among(up)
    assert slots == ((E, B), (C, None), (D, None))


# -- 6.2, strategy 3: Q equal partitions -------------------------------------------------------


def test_the_partition_of_a_key_has_nothing_to_do_with_who_is_there() -> None:
    nobody, few, many = Ring(Q), cluster(3), cluster(12)
    for i in range(100):
        key = b"key %d" % i
        assert nobody.partition_of(key) == few.partition_of(key) == many.partition_of(key)


def test_the_partitions_are_equally_large() -> None:
    ring = Ring(64)
    counts = Counter(ring.partition_of(b"key %d" % i) for i in range(64_000))
    assert min(counts.values()) > 850
    assert max(counts.values()) < 1150


@pytest.mark.parametrize("size", [4, 8, 16])
def test_each_node_owns_about_q_over_s_partitions(size: int) -> None:
    for owned in cluster(size).partition_counts(1).values():
        assert owned == pytest.approx(Q / size, rel=0.15)


@pytest.mark.parametrize("size", [4, 8, 16])
def test_load_balancing_efficiency_is_above_nine_tenths(size: int) -> None:
    """Average over maximum; Figure 8 shows it for N=3 and finds strategy 3 the best."""
    loads = cluster(size).partition_counts(3)
    assert sum(loads.values()) / len(loads) / max(loads.values()) > 0.9


def test_a_node_that_joins_takes_partitions_and_moves_no_other():
    joined = with_seats(cluster(8), t=PlacementMember())
    for before, after in zip(cluster(8).placement.replicas, joined.placement.replicas, strict=True):
        assert {*after} <= {*before, "t"}
    assert joined.partition_counts(1)["t"] == pytest.approx(Q / 9, abs=1)


def test_a_node_that_leaves_gives_back_its_partitions_and_moves_no_other():
    for gone in cluster(8).nodes:
        left = without(cluster(8), gone).placement
        for before, after in zip(cluster(8).placement.replicas, left.replicas, strict=True):
            assert {*before} <= {*after, gone}

"""The ring finds the partition of a key, its primaries, and their stand-ins."""

from collections import Counter
from dataclasses import replace
from functools import cache

import mmh3
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.core.cluster.placement import PlacementMember, PlacementRole
from dynamo.core.cluster.replica_counts import ReplicaCount
from dynamo.core.cluster.ring import PARTITIONS_MAX, Ring, Route
from dynamo.core.ids import Key, encode_key
from dynamo.errors import ConfigError
from tests.unit.core.cluster.rings import moving, ring_in_order
from tests.unit.core.rebalancing.clusters import initial_placement, seats

FOUR = ring_in_order("abcd", 4)


@cache
def dealt_ring(size, zones):
    return Ring(32, initial_placement(size, zones))


rings = st.builds(dealt_ring, st.integers(1, 8), st.sampled_from(["x", "xxy", "xyz", "wxyz"]))


# -- keys and partitions -----------------------------------------------------------------------


def test_partition_is_top_bits_of_key_hash() -> None:
    encoded = encode_key(Key(b"default", b"carts", b"alice"))
    first_half = int.from_bytes(mmh3.hash_bytes(encoded)[:8], "little")
    assert Ring(256).partition_of(encoded) == first_half >> 56
    assert Ring(65536).partition_of(encoded) == first_half >> 48
    assert Ring(1).partition_of(encoded) == 0


@pytest.mark.parametrize(("key", "partition"), [(b"", 0), (b"alice", 79), (b"bob", 181)])
def test_partition_of_known_keys_is_stable(key: bytes, partition: int) -> None:
    assert Ring(256).partition_of(key) == partition


def test_doubling_partition_count_splits_each_partition() -> None:
    few, many = Ring(128), Ring(256)
    for i in range(200):
        key = b"key %d" % i
        assert many.partition_of(key) // 2 == few.partition_of(key)


def test_keys_spread_evenly_over_partitions() -> None:
    ring = Ring(16)
    counts = Counter(ring.partition_of(b"key %d" % i) for i in range(16_000))
    assert len(counts) == 16
    assert max(counts.values()) < 1.15 * 1000


@pytest.mark.parametrize("partitions", [0, -8, 3, 100, 2 * PARTITIONS_MAX])
def test_invalid_partition_count_is_rejected(partitions: int) -> None:
    with pytest.raises(ConfigError):
        Ring(partitions)


# -- preference lists --------------------------------------------------------------------------


@given(rings)
def test_preference_list_orders_all_members_with_primaries_first(ring):
    for partition, replicas in enumerate(ring.placement.replicas):
        order = replicas + ring.preference_list(partition, 3).stand_ins
        assert tuple(sorted(order)) == ring.nodes
        for n in (1, 2, 3, 5):
            preference = ring.preference_list(partition, n)
            assert (preference.primaries, preference.stand_ins) == (order[:n], order[n:])


def test_first_stand_in_is_in_zone_without_replica():
    ring = dealt_ring(8, "wxyz")
    for partition in range(32):
        preference = ring.preference_list(partition, 3)
        nodes = *preference.primaries, preference.stand_ins[0]
        assert len({ring.placement.members[node].zone for node in nodes}) == 4


@pytest.mark.parametrize("state", [PlacementRole.WAITS, PlacementRole.LEAVES, PlacementRole.GONE])
def test_waiting_and_departing_members_are_not_stand_ins(state):
    members = {**FOUR.placement.members, "e": PlacementMember(state=state), "f": PlacementMember()}
    ring = Ring(4, replace(FOUR.placement, members=members))
    assert ring.preference_list(0, 4).stand_ins == ("f",)


def test_preference_lists_are_cached():
    assert FOUR.preference_list(1, 2) is FOUR.preference_list(1, 2)


def test_ring_without_placement_is_empty():
    ring = Ring(8)
    assert ring.preference_list(5, 3).sloppy_slots_among("a") == ring.owners() == ring.nodes == ()
    assert ring.partition_counts(3) == ring.common_partitions("a", 3) == {}


@given(rings, st.integers(1, 3))
def test_ring_accessors_are_consistent_with_preference_lists(ring, n):
    lists = [ring.preference_list(partition, n).primaries for partition in range(32)]
    assert ring.partition_counts(n) == Counter(node for nodes in lists for node in nodes)
    assert ring.owners() == tuple(nodes[0] for nodes in lists)
    for other in ring.nodes[1:]:
        common = [partition for partition in range(32) if {"n1", other} <= {*lists[partition]}]
        assert ring.common_partitions("n1", n).get(other, []) == common


@given(rings | st.just(moving(FOUR, "abe")), st.integers(1, 6))
def test_partitions_of_node_are_consistent_with_preference_lists(ring, n):
    lists = [ring.preference_list(partition, n).primaries for partition in range(ring.partitions)]
    for node in ring.nodes:
        assert ring.partitions_of(node, n) == {
            at for at, nodes in enumerate(lists) if node in nodes
        }


# -- moves -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("target", "n", "primaries", "joining_replicas", "sets"),
    [
        ("abd", 3, "abcd", "d", ["abc", "abd"]),
        ("abd", 2, "ab", "", []),
        ("cab", 3, "abc", "", []),
        ("cab", 1, "ac", "c", ["a", "c"]),
        ("ab", 3, "abc", "", ["abc", "ab"]),
        ("def", 3, "abcdef", "def", ["abc", "def"]),
    ],
)
def test_preference_list_has_two_replica_sets_while_primaries_change(
    target, n, primaries, joining_replicas, sets
):
    preference = moving(ring_in_order("abc", 1), target).preference_list(0, n)
    assert (preference.primaries, preference.joining_replicas) == (
        tuple(primaries),
        tuple(joining_replicas),
    )
    assert preference.joint_sets == tuple(map(set, sets))


def test_old_replica_set_keeps_previous_n_val_until_partition_is_transferred():
    assert FOUR.preference_list(0, 3, ReplicaCount(1, 1)).joint_sets == ({"a"}, {"a"})
    resizing = Ring(4, replace(moving(FOUR, "abcd").placement, resizing=frozenset([0])))
    assert resizing.preference_list(0, 3, ReplicaCount(3, 1)).joint_sets == ({"a"}, {*"abc"})
    assert FOUR.preference_list(0, 3, ReplicaCount(3, 1)).joint_sets == ()


def test_incoming_replicas_and_stand_ins_cannot_coordinate():
    preference = moving(FOUR, "abe").preference_list(0, 3)
    route = Route(preference.sloppy_slots_among("bcde"), preference, 2)
    assert [*filter(route.can_coordinate, "abcde")] == ["b", "c"]


# -- slots -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("n", "up", "slots"),
    [
        (2, "abcd", [("a", None), ("b", None)]),
        (2, "bcd", [("c", "a"), ("b", None)]),
        (2, "acd", [("a", None), ("c", "b")]),
        (2, "cd", [("c", "a"), ("d", "b")]),
        (2, "abd", [("a", None), ("b", None)]),
        (2, "bd", [("d", "a"), ("b", None)]),
        (2, "d", [("d", "a")]),
        (2, "b", [("b", None)]),
        (2, "", []),
        (3, "ad", [("a", None), ("d", "b")]),
        (4, "bd", [("b", None), ("d", None)]),
        (9, "abcd", [("a", None), ("b", None), ("c", None), ("d", None)]),
    ],
)
def test_stand_ins_replace_unreachable_primaries_in_order(
    n: int, up: str, slots: list[tuple[str, str | None]]
) -> None:
    assert [*FOUR.preference_list(0, n).sloppy_slots_among(up)] == slots


@given(rings, st.integers(1, 5), st.sets(st.sampled_from([*seats(8)])))
@settings(max_examples=60)
def test_sloppy_quorum_uses_first_n_reachable_nodes(ring, n, reachable):
    for partition in range(32):
        preference = ring.preference_list(partition, n)
        order = [*preference.primaries, *preference.stand_ins]
        slots = preference.sloppy_slots_among(reachable)
        first = [node for node in order if node in reachable][: len(preference.primaries)]
        assert {slot.node for slot in slots} == set(first)
        assert len(slots) == len(first)
        stood_in_for = [slot.stands_in_for for slot in slots if slot.stands_in_for is not None]
        missing = [node for node in preference.primaries if node not in reachable]
        assert stood_in_for == missing[: len(stood_in_for)]
        for slot in slots:
            assert (slot.stands_in_for is None) == (slot.node in preference.primaries)

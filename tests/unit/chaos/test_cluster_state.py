"""Descriptions of a cluster's faults and reachable quorums."""

import re
from itertools import combinations, permutations, product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chaos.clusters.cluster_state import ClusterState
from chaos.errors import SettingError
from chaos.faults import links
from chaos.faults.active import ActiveFaults
from chaos.faults.fault import Fault, parse_groups
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_rules import DEFAULTS
from tests.unit.chaos.directions import bridge, isolate

NODES = ["n1", "n2", "n3", "n4", "n5"]
PRIMARIES = list(combinations(NODES, 3))


def situation(ways=(), *words, **states):
    faults = ActiveFaults()
    for text in (*(f"cut {way[0]} {way[1]} --one-way" for way in ways), *words):
        faults.begin(text, Fault.parse(text), NODES)
    return ClusterState.of({name: ("", states.get(name, "serving")) for name in NODES}, faults)


def test_partition_reports_strict_quorum_availability_for_each_group():
    split = situation(links.split([NODES[:2], NODES[2:]]))
    assert split.split_sides == [NODES[:2], NODES[2:]]
    assert "30% at n1,n2 and 70% at n3,n4,n5" in split.describe_reachable_quorums(PRIMARIES)


def test_isolated_node_has_no_quorum():
    assert "no quorum is available at n1" in situation(
        isolate("n1", NODES)
    ).describe_reachable_quorums(PRIMARIES)


@pytest.mark.parametrize(("delay_ms", "is_promised"), [(400, True), (3000, False)])
def test_quorums_exclude_links_that_are_too_slow(delay_ms, is_promised):
    slow = situation((), f"delay n1 --ms {delay_ms}")
    assert ("all keys at n1" in slow.describe_reachable_quorums(PRIMARIES)) is is_promised


@pytest.mark.parametrize(
    ("faults", "is_promised"),
    [
        (["throttle n1 --kb-per-s 30"], True),
        (["throttle n1 --kb-per-s 29"], False),
        (["throttle n1 --kb-per-s 50", "tear n1"], False),
    ],
)
def test_throttled_links_count_as_working_at_a_supported_speed(faults, is_promised):
    text = situation((), *faults).describe_reachable_quorums(PRIMARIES)
    assert ("all keys at n1" in text) is is_promised
    assert ("large values may time out" in text) is is_promised


def test_quorums_exclude_nodes_with_full_disk():
    full = situation((), "fill-disk n1,n2")
    assert "strict quorums for 70% at n3,n4,n5" in full.describe_reachable_quorums(PRIMARIES)
    assert full.expects_up("n3", "n1") is None
    assert len(full.describe_faults()) == 2


def test_bridge_node_connects_groups_only_while_it_is_serving():
    ways = bridge(NODES[:2], "n3", NODES[3:])
    assert situation(ways).split_sides == [NODES]
    assert situation(ways, n3="paused").split_sides == [NODES[:2], NODES[3:]]


@given(st.sets(st.sampled_from(list(permutations(NODES, 2)))))
def test_fault_descriptions_match_cut_directions(ways):
    named = set()
    for fault in situation(ways).describe_faults():
        sources, targets = (group.split(",") for group in re.findall(r"n\d\S*", fault))
        named.update(product(sources, targets))
        if "cut off" in fault:
            named.update(product(targets, sources))
    assert named == ways


@pytest.mark.parametrize("groups", [["n1,"], [""], ["n9"], ["n1,n1"], ["n1,n2", "n2"], ["n1 n2"]])
def test_parse_groups_rejects_invalid_group(groups):
    with pytest.raises(SettingError):
        parse_groups(groups, NODES)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"w": "all"}, "writes .*10% at n3,n4,n5; no quorum is available at n1,n2"),
        ({"dw": 3}, "writes .*no quorum is available at n1,n2"),
        ({"r": 1, "w": 1}, "^Sloppy .* 90% at n1,n2 and 100% at n3,n4,n5"),
        ({"pr": 2, "pw": 2}, "^Sloppy quorums are available for 30% at n1,n2"),
        ({"w": 4}, "No node .* writes"),
        ({"sloppy_quorum": False}, "strict quorums by default"),
    ],
)
def test_description_uses_the_configured_quorums(changes, expected):
    properties = Properties.from_checked(
        {**DEFAULTS, **changes}, rw_is_set=False, dw_is_set="dw" in changes
    )
    split = situation(links.split([NODES[:2], NODES[2:]]))
    assert re.search(expected, split.describe_reachable_quorums(PRIMARIES, properties))

"""A placement derived from tokens keeps keys on the nodes where data format 4 stored them."""

from dataclasses import replace

import pytest

from dynamo.core.cluster.placement import decode_placement
from dynamo.core.cluster.token_ring import placement_of_tokens
from dynamo.core.quorums.quorum import N_MAX
from tests.unit.node.replicas import record

RECORDED = [
    ({"a": ("", (1, 7)), "b": ("", (4,))}, "ab ab ba ba ba ab ab ab"),
    (
        {"a": ("", (1, 2)), "b": ("", (4,)), "c": ("", (6,)), "d": ("", ())},
        "abc abc abc bca bca cab cab abc",
    ),
    ({"b": ("", (2, 5)), "a": ("", (5, 7)), "c": ("", (2,))}, "ba ba ba ab ab ab ab ab"),
    (
        {"a": ("x", (0,)), "b": ("x", (1,)), "c": ("x", (2,)), "d": ("y", (5,))},
        "adbc bdca cdab dabc dabc dabc adbc adbc",
    ),
    (
        {
            "a": ("x", (0, 5)),
            "b": ("x", (1,)),
            "c": ("y", (2, 6)),
            "d": ("y", (3,)),
            "e": ("", (4,)),
        },
        "acebd bceda ceadb deacb eacbd acebd caebd acebd",
    ),
]
"""The zone and tokens of each member, and the preference lists that format 4 computed."""


@pytest.mark.parametrize(("members", "lists"), RECORDED)
def test_placement_matches_legacy_ring_in_any_record_order(members, lists):
    records = [
        replace(record(node, tokens=tokens), zone=zone) for node, (zone, tokens) in members.items()
    ]
    placement = placement_of_tokens(records, 8)
    assert placement.replicas == [*map(tuple, lists.split())]
    assert (
        placement_of_tokens(reversed(records), 8).to_gossip_record() == placement.to_gossip_record()
    )


def test_removed_node_keeps_its_replica_slots():
    records = [record("a", tokens=(0,)), record("b", tokens=(1,)).as_removed()]
    assert placement_of_tokens(records, 2).replicas == [("a", "b"), ("b", "a")]


def test_replica_lists_are_capped_at_n_max_in_large_cluster():
    records = [record(f"n{token}", tokens=(token,)) for token in range(N_MAX + 1)]
    placement = decode_placement(placement_of_tokens(records, 128).to_gossip_record())
    assert (placement.is_from_token_ring, placement.n_max) == (True, N_MAX)


def test_placement_is_none_without_tokens():
    assert placement_of_tokens([record("a")], 8) is None

"""Keys of data format 4 are looked for on the nodes on which that format put them."""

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
"""Zone and tokens of each member, and the preference lists that the ring of format 4 gave."""


@pytest.mark.parametrize(("members", "lists"), RECORDED)
def test_the_replicas_are_those_of_the_old_ring_in_any_order_of_the_records(members, lists):
    records = [
        replace(record(node, tokens=tokens), zone=zone) for node, (zone, tokens) in members.items()
    ]
    placement = placement_of_tokens(records, 8)
    assert placement.replicas == [*map(tuple, lists.split())]
    assert placement_of_tokens(reversed(records), 8).to_fact() == placement.to_fact()


def test_a_node_that_is_removed_now_keeps_its_replica_slots_until_they_have_moved():
    records = [record("a", tokens=(0,)), record("b", tokens=(1,)).as_removed()]
    assert placement_of_tokens(records, 2).replicas == [("a", "b"), ("b", "a")]


def test_a_large_cluster_lists_as_many_replicas_as_a_bucket_can_have():
    records = [record(f"n{token}", tokens=(token,)) for token in range(N_MAX + 1)]
    placement = decode_placement(placement_of_tokens(records, 128).to_fact())
    assert (placement.is_from_token_ring, placement.n_max) == (True, N_MAX)


def test_members_without_tokens_make_no_placement():
    assert placement_of_tokens([record("a")], 8) is None

"""Handshakes between nodes that know more removals than a handshake can list."""

import pytest

from dynamo.core.cluster.peer_admission import (
    MembershipStatement,
    PeerRelation,
    encode_node_id_set,
    knows_peer_epoch_and_removals,
    relation_of,
    summarize_removals,
)

pytestmark = [
    pytest.mark.parametrize("retired", [0, 254, 255, 256, 260, 2000]),
    pytest.mark.parametrize("prefix", ["a", "z"]),
]


@pytest.fixture
def side(retired, prefix):
    def statement(reached, removed="", is_old=False):
        names = sorted([*removed.split(), *(f"{prefix}{number}" for number in range(retired))])
        return MembershipStatement(
            removed=encode_node_id_set(names),
            removal_summary=b"" if is_old else summarize_removals(names),
            reached=encode_node_id_set(reached.split()),
        )

    return statement


@pytest.mark.parametrize("is_old", [False, True])
def test_removal_on_one_side_is_not_a_split_brain(side, is_old):
    one, other = side("n1 n2 n3", "n5"), side("n4 n5", is_old=is_old)
    assert relation_of(one, other) is relation_of(other, one) is PeerRelation.PEERS


def test_mutual_removal_is_a_split_brain(side):
    one, other = side("n1 n2 n3", "n4 n5"), side("n4 n5", "n1")
    assert relation_of(one, other) is relation_of(other, one) is PeerRelation.RIVALS


def test_concurrent_removals_of_stopped_nodes_are_not_a_split_brain(side):
    assert relation_of(side("n1 n2", "n4"), side("n3", "n5")) is PeerRelation.PEERS


def test_unknown_removal_is_noticed(side):
    assert knows_peer_epoch_and_removals(side("n1", "n5"), side("n2"))
    assert not knows_peer_epoch_and_removals(side("n2"), side("n1", "n5"))


def in_group_of(node, count):
    def group(name):
        return encode_node_id_set([name])[-1] % 128

    return [name for number in range(2000) if group(name := f"m{number}") == group(node)][:count]


def test_stopped_nodes_in_the_group_of_a_running_node_are_not_a_split_brain(side):
    first, second = in_group_of("n3", 2)
    for mine, theirs in [(first, second), (f"{first} {second}", "n5")]:
        one, other = side("n1 n2", mine), side("n3", theirs)
        assert relation_of(one, other) is relation_of(other, one) is PeerRelation.PEERS


def test_running_nodes_removed_within_one_group_are_a_split_brain(side):
    first, second = in_group_of("n3", 2)
    for mine, theirs in [("n3", first), (f"n3 {second}", "n5"), (f"n3 {second}", first)]:
        one, other = side(f"n1 {first}", mine), side(f"n3 {second}", theirs)
        assert relation_of(one, other) is relation_of(other, one) is PeerRelation.RIVALS

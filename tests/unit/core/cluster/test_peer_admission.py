"""How two nodes derive their relation from their handshake statements."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.cluster.peer_admission import (
    MembershipStatement,
    PeerRelation,
    encode_node_id_set,
    is_own_disk_replaced,
    knows_peer_epoch_and_removals,
    must_stop_after_split,
    relation_of,
)


def standing(removed="", reached="", **fields):
    return MembershipStatement(
        removed=encode_node_id_set(removed),
        reached=encode_node_id_set(reached),
        **{"born_ms": 1, **fields},
    )


@pytest.mark.parametrize(
    ("one", "other", "relation"),
    [
        (standing(), standing(), PeerRelation.PEERS),
        (standing(level=2), standing(born_ms=None), PeerRelation.PEERS),
        (standing(), standing(born_ms=None, level=2), PeerRelation.STRANGERS),
        (standing(), standing(born_ms=2, you_are_removed=True), PeerRelation.STRANGERS),
        (
            standing(disk=b"a", your_disk=b"b"),
            standing(disk=b"x", your_disk=b"y"),
            PeerRelation.STRANGERS,
        ),
        (
            standing(disk=b"a", your_disk=b"b"),
            standing(disk=b"x", your_disk=b"a"),
            PeerRelation.PEERS,
        ),
        (standing("x", "a"), standing("y", "b"), PeerRelation.PEERS),
        (standing("x", "ay"), standing("xy", "b"), PeerRelation.PEERS),
        (standing("x", "ay"), standing("y", "b"), PeerRelation.RIVALS),
        (
            standing("b", "a", you_are_removed=True),
            standing("a", "b", you_are_removed=True),
            PeerRelation.RIVALS,
        ),
    ],
)
def test_both_ends_derive_the_same_relation(one, other, relation):
    assert relation_of(one, other) is relation_of(other, one) is relation


def test_peers_agree_on_which_one_removed_the_other():
    removed, remover = standing("x", "a"), standing("ax", "b", you_are_removed=True)
    assert relation_of(removed, remover) is PeerRelation.REMOVED
    assert relation_of(remover, removed) is PeerRelation.REMOVER


def test_removed_node_cannot_remove_its_remover():
    mine = standing("b", "a", you_are_removed=True)
    assert relation_of(mine, standing("ab", "b", you_are_removed=True)) is PeerRelation.REMOVER


@pytest.mark.parametrize(
    ("disk", "listed", "epoch", "is_past"),
    [(b"a", b"b", 6, True), (b"a", b"b", 4, False), (b"a", b"a", 6, False), (b"", b"b", 6, False)],
)
def test_disk_counts_as_replaced_only_if_peer_has_later_placement(disk, listed, epoch, is_past):
    theirs = standing(your_disk=listed, epoch=epoch)
    assert is_own_disk_replaced(standing(disk=disk, epoch=5), theirs) == is_past


@given(st.integers(1, 4), st.integers(1, 4))
def test_exactly_one_side_of_split_cluster_stops_and_never_the_larger(size, other_size):
    one = standing(side_size=size, side_lowest="n1")
    other = standing(side_size=other_size, side_lowest="n2")
    assert (
        must_stop_after_split(one, other)
        == (size < other_size)
        != must_stop_after_split(other, one)
    )


def test_node_is_caught_up_only_if_it_knows_peer_epoch_and_all_removals():
    theirs = standing("xy", epoch=3)
    assert knows_peer_epoch_and_removals(standing("xyz", epoch=3), theirs)
    assert not knows_peer_epoch_and_removals(standing("x", epoch=4), theirs)
    assert not knows_peer_epoch_and_removals(standing("xy", epoch=2), theirs)

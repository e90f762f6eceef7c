"""What an operator's changes move, and which are refused."""

import re
from dataclasses import replace

import pytest

from dynamo.core.cluster.placement import PlacementRole
from dynamo.core.cluster.replica_counts import unchanging_replica_counts
from dynamo.core.rebalancing.changes import MembershipChanges, planned_placement
from dynamo.core.rebalancing.transitions import abort_moves, begin_rebalance, finish_moves
from dynamo.errors import BadRequest
from tests.unit.core.rebalancing.clusters import (
    COPY_BYTES,
    SEAT,
    born,
    finished,
    held_by,
    incoming,
    seats,
    surveyed,
)

SIX = born(6)
GROWING = begin_rebalance(SIX, seats(7))


def refusal(survey, **changes):
    """The nodes and numbers that the refusal of some changes names."""
    with pytest.raises(BadRequest) as caught:
        planned_placement(MembershipChanges(**changes), survey)
    return re.findall(r"-?n?\d+", str(caught.value).replace(",", ""))


@pytest.mark.parametrize(
    ("silent", "state"), [([], PlacementRole.LEAVES), (["n2"], PlacementRole.GONE)]
)
def test_a_replacement_takes_the_replica_slots_of_the_old_node_and_nothing_else_moves(
    silent, state
):
    after = planned_placement(
        MembershipChanges(replace={"n2": "n7"}), surveyed(SIX, silent=silent, n7={})
    )
    assert after.members["n2"].state is state
    assert str(after.target_replicas) == str(SIX.replicas).replace("n2", "n7")


def test_a_replacement_that_has_begun_to_join_by_itself_gets_only_the_share_of_the_dead_node():
    after = planned_placement(
        MembershipChanges(replace={"n2": "n7"}), surveyed(GROWING, silent=["n2"])
    )
    assert str(after.target_replicas) == str(SIX.replicas).replace("n2", "n7")


def test_a_replacement_that_has_joined_already_moves_no_more_than_the_share_of_the_dead_node():
    seven = born(7, partitions=256)
    after = planned_placement(
        MembershipChanges(replace={"n2": "n7"}), surveyed(seven, silent=["n2"])
    )
    assert len(incoming(after)) == held_by(seven, "n2")


def test_the_replacement_of_a_dead_joiner_gets_what_that_was_to_get():
    after = planned_placement(
        MembershipChanges(replace={"n7": "n8"}), surveyed(GROWING, silent=["n7"], n8={})
    )
    assert str(after.target_replicas) == str(GROWING.target_replicas).replace("n7", "n8")


def test_a_replacement_in_another_zone_keeps_the_zones_apart():
    survey = surveyed(born(6, "abc"), n7={"seat": SEAT._replace(zone="a")})
    after = planned_placement(MembershipChanges(replace={"n2": "n7"}), survey)
    assert all(
        {after.members[node].zone for node in nodes} == {*"abc"} for nodes in after.target_replicas
    )


def test_changes_that_are_planned_together_move_no_copy_twice():
    changes = MembershipChanges(join=["n7"], leave=["n1"], weight={"n7": 2})
    after = planned_placement(changes, surveyed(SIX, n7={}))
    assert incoming(after) == ["n7"] * 27
    assert held_by(finished(after), "n1") == 0


def test_an_empty_plan_evens_out_a_move_that_was_given_up_half_way():
    assert not planned_placement(MembershipChanges(), surveyed(SIX)).targets
    uneven = abort_moves(finish_moves(GROWING, GROWING.members, [*GROWING.targets][:3]))
    assert held_by(finished(uneven), "n7") <= 3
    assert held_by(finished(planned_placement(MembershipChanges(), surveyed(uneven))), "n7") == 13


def test_giving_up_lets_leavers_stay_and_joiners_wait():
    after = abort_moves(
        planned_placement(MembershipChanges(replace={"n2": "n7"}), surveyed(SIX, n7={}))
    )
    assert (after.target_replicas, after.staying_members) == (SIX.replicas, SIX.staying_members)
    assert planned_placement(MembershipChanges(join=["n7"]), surveyed(after)).joining_members == {
        "n7"
    }


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({"join": ["n9"]}, ["n9"]),
        ({"leave": ["n9"]}, ["n9"]),
        ({"weight": {"n7": 2}}, ["n7"]),
        ({"leave": ["n6"]}, ["n6"]),
        ({"dead": ["n1"]}, ["n1"]),
        ({"replace": {"n1": "n1"}}, ["n1"]),
        ({"replace": {"n1": "n7", "n2": "n7"}}, ["n7"]),
        ({"join": ["n1"], "leave": ["n1"]}, ["n1"]),
        ({"weight": {"n1": -1}}, ["n1", "0", "1000", "-1"]),
        ({"weight": {"n1": 1001}}, ["n1", "0", "1000", "1001"]),
        ({"zone": {"n1": "z" * 65}}, ["64", "65"]),
        ({"leave": ["n1", "n2", "n3"], "dead": ["n6"]}, ["3", "3", "2"]),
    ],
)
def test_a_refusal_names_what_stands_in_the_way(changes, named):
    assert refusal(surveyed(SIX, silent=["n6"], n7={}), **changes) == named


def test_only_a_death_is_planned_while_partitions_move():
    survey = surveyed(GROWING, silent=["n6"])
    assert refusal(survey, leave=["n1"]) == [str(len(GROWING.targets))]
    assert planned_placement(MembershipChanges(dead=["n6"]), survey).departed_members == {"n6"}


def test_a_change_needs_a_majority_or_all_that_are_not_removed():
    half = ["n4", "n5", "n6"]
    assert refusal(surveyed(SIX, silent=half)) == ["4", "6", "3", *half]
    assert planned_placement(MembershipChanges(), surveyed(SIX, removed=half)).departed_members == {
        *half
    }


def test_a_member_that_lost_its_votes_is_not_among_those_that_a_refusal_counts():
    survey = surveyed(SIX, silent=["n5", "n6"], n1={"seat": SEAT._replace(voter=b"new")})
    assert refusal(survey) == ["4", "6", "3", "n1", "n5", "n6"]


def test_nothing_changes_before_the_ring_of_tokens_is_recorded():
    assert refusal(surveyed(replace(SIX, born_ms=0)), leave=["n1"]) == []


@pytest.mark.parametrize("accepted", [0, 7, 9])
def test_keys_are_given_up_only_for_the_exact_number_of_their_partitions(accepted):
    survey = surveyed(born(4, n=1), silent=["n4"])
    assert refusal(survey, dead=["n4"], accept_loss=accepted) == ["8", "1", "8"]
    assert planned_placement(
        MembershipChanges(dead=["n4"], accept_loss=8), survey
    ).departed_members == {"n4"}


@pytest.mark.parametrize(
    "held_bytes", [16 * COPY_BYTES, 0, 10**12], ids=["even", "wiped", "leftovers"]
)
def test_a_node_needs_space_for_its_share_whatever_one_other_node_holds(held_bytes):
    needed = 16 * COPY_BYTES
    survey = surveyed(SIX, n1={"held_bytes": held_bytes}, n7={"room_bytes": needed - 1})
    assert refusal(survey, replace={"n2": "n7"}) == ["n7", str(needed), str(needed - 1)]


def test_keys_that_went_with_a_disk_do_not_hide_the_loss_of_keys_with_more_replicas():
    placement = replace(SIX, counts=unchanging_replica_counts({b"one": 1, b"two": 2, b"three": 3}))
    wiped, dead, _ = placement.replicas[0]
    lost = sum(dead == nodes[0] or [*nodes[:2]] == [wiped, dead] for nodes in placement.replicas)
    survey = surveyed(placement, silent=[dead], **{wiped: {"refills": True}})
    assert refusal(survey, dead=[dead])[0] == str(lost)

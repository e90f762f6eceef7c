"""Which copies an operator's membership changes move, and which changes are rejected."""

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
    finished,
    held_by,
    incoming,
    initial_placement,
    seats,
    surveyed,
)

SIX = initial_placement(6)
GROWING = begin_rebalance(SIX, seats(7))


def refusal(survey, **changes):
    """The node names and numbers in the error with which `changes` are rejected."""
    with pytest.raises(BadRequest) as caught:
        planned_placement(MembershipChanges(**changes), survey)
    return re.findall(r"-?n?\d+", str(caught.value).replace(",", ""))


@pytest.mark.parametrize(
    ("silent", "state"), [([], PlacementRole.LEAVES), (["n2"], PlacementRole.GONE)]
)
def test_replacement_takes_only_the_old_nodes_replica_slots(silent, state):
    after = planned_placement(
        MembershipChanges(replace={"n2": "n7"}), surveyed(SIX, silent=silent, n7={})
    )
    assert after.members["n2"].state is state
    assert str(after.target_replicas) == str(SIX.replicas).replace("n2", "n7")


def test_joining_replacement_gets_only_partitions_of_dead_node():
    after = planned_placement(
        MembershipChanges(replace={"n2": "n7"}), surveyed(GROWING, silent=["n2"])
    )
    assert str(after.target_replicas) == str(SIX.replicas).replace("n2", "n7")


def test_replacing_with_existing_member_transfers_only_partitions_of_dead_node():
    seven = initial_placement(7, partitions=256)
    after = planned_placement(
        MembershipChanges(replace={"n2": "n7"}), surveyed(seven, silent=["n2"])
    )
    assert len(incoming(after)) == held_by(seven, "n2")


def test_replacement_of_dead_joining_node_inherits_its_target_partitions():
    after = planned_placement(
        MembershipChanges(replace={"n7": "n8"}), surveyed(GROWING, silent=["n7"], n8={})
    )
    assert str(after.target_replicas) == str(GROWING.target_replicas).replace("n7", "n8")


def test_a_replacement_in_another_zone_keeps_the_zones_apart():
    survey = surveyed(initial_placement(6, "abc"), n7={"seat": SEAT._replace(zone="a")})
    after = planned_placement(MembershipChanges(replace={"n2": "n7"}), survey)
    assert all(
        {after.members[node].zone for node in nodes} == {*"abc"} for nodes in after.target_replicas
    )


def test_combined_changes_do_not_move_a_copy_twice():
    changes = MembershipChanges(join=["n7"], leave=["n1"], weight={"n7": 2})
    after = planned_placement(changes, surveyed(SIX, n7={}))
    assert incoming(after) == ["n7"] * 27
    assert held_by(finished(after), "n1") == 0


def test_empty_plan_restores_balance_after_aborted_rebalance():
    assert not planned_placement(MembershipChanges(), surveyed(SIX)).targets
    uneven = abort_moves(finish_moves(GROWING, GROWING.members, [*GROWING.targets][:3]))
    assert held_by(finished(uneven), "n7") <= 3
    assert held_by(finished(planned_placement(MembershipChanges(), surveyed(uneven))), "n7") == 13


def test_abort_keeps_leaving_nodes_and_puts_joining_nodes_on_hold():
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
def test_error_names_offending_node_and_limits(changes, named):
    assert refusal(surveyed(SIX, silent=["n6"], n7={}), **changes) == named


def test_plan_during_rebalance_may_only_declare_nodes_dead():
    survey = surveyed(GROWING, silent=["n6"])
    assert refusal(survey, leave=["n1"]) == [str(len(GROWING.targets))]
    assert planned_placement(MembershipChanges(dead=["n6"]), survey).departed_members == {"n6"}


def test_change_needs_majority_or_all_remaining_voters():
    half = ["n4", "n5", "n6"]
    assert refusal(surveyed(SIX, silent=half)) == ["4", "6", "3", *half]
    assert planned_placement(MembershipChanges(), surveyed(SIX, removed=half)).departed_members == {
        *half
    }


def test_quorum_error_does_not_count_voter_with_lost_disk():
    survey = surveyed(SIX, silent=["n5", "n6"], n1={"seat": SEAT._replace(voter=b"new")})
    assert refusal(survey) == ["4", "6", "3", "n1", "n5", "n6"]


def test_changes_are_rejected_until_token_ring_is_converted():
    assert refusal(surveyed(replace(SIX, born_ms=0)), leave=["n1"]) == []


@pytest.mark.parametrize("accepted", [0, 7, 9])
def test_accept_loss_must_equal_number_of_lost_partitions(accepted):
    survey = surveyed(initial_placement(4, n=1), silent=["n4"])
    assert refusal(survey, dead=["n4"], accept_loss=accepted) == ["8", "1", "8"]
    assert planned_placement(
        MembershipChanges(dead=["n4"], accept_loss=8), survey
    ).departed_members == {"n4"}


@pytest.mark.parametrize(
    "held_bytes", [16 * COPY_BYTES, 0, 10**12], ids=["even", "wiped", "leftovers"]
)
def test_free_space_check_ignores_one_outlier_node(held_bytes):
    needed = 16 * COPY_BYTES
    survey = surveyed(SIX, n1={"held_bytes": held_bytes}, n7={"room_bytes": needed - 1})
    assert refusal(survey, replace={"n2": "n7"}) == ["n7", str(needed), str(needed - 1)]


def test_data_loss_check_accounts_for_wiped_node_at_each_n_val():
    placement = replace(SIX, counts=unchanging_replica_counts({b"one": 1, b"two": 2, b"three": 3}))
    wiped, dead, _ = placement.replicas[0]
    lost = sum(dead == nodes[0] or [*nodes[:2]] == [wiped, dead] for nodes in placement.replicas)
    survey = surveyed(placement, silent=[dead], **{wiped: {"refills": True}})
    assert refusal(survey, dead=[dead])[0] == str(lost)

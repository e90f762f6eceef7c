"""The rules for changing the quorum unit, and for counting absent machines."""

from dataclasses import replace

import msgspec
import pytest

from dynamo.core.cluster.placement import PlacementMember, QuorumUnit
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.core.rebalancing.quorum_unit import (
    have_all_reached,
    is_due_to_count_machines,
    with_justified_unit,
)
from dynamo.core.rebalancing.rebalance_progress import (
    ClusterRebalanceProgress,
    RebalanceProgress,
    SpreadStage,
)
from dynamo.core.rebalancing.transitions import founding_placement


def placement_on(machines):
    """One node per letter, named n0, n1, ... A capital letter is a gateway."""
    members = {
        f"n{number}": PlacementMember(weight=int(machine.islower()), machine=machine.lower())
        for number, machine in enumerate(machines)
    }
    return replace(founding_placement(members, 8, {b"": 3}, 1), quorum_unit=QuorumUnit.MACHINE)


@pytest.mark.parametrize(
    ("machines", "absent", "expected"),
    [
        ("aabbcc", 2, 1),
        ("aabbcc", 4, 2),
        ("aabb", 2, 1),
        ("aabb", 3, 3),
        ("aaa", 2, 2),
        ("aaaB", 2, 2),
        ("Aabc", 2, 1),
        ("Dabbc", 2, 2),
    ],
)
def test_largest_quorum_counts_machines_only_as_far_as_writes_do(machines, absent, expected):
    placement = placement_on(machines)
    nodes = sorted(placement.members)[:absent]
    assert placement.largest_quorum_among(nodes) == expected
    pending = replace(placement, quorum_unit=QuorumUnit.MACHINE_PENDING)
    assert pending.largest_quorum_among(nodes) == absent


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("aabb", "aabbc", QuorumUnit.MACHINE_PENDING),
        ("abcd", "abca", QuorumUnit.MACHINE_PENDING),
        ("abc", "abcabc", QuorumUnit.MACHINE),
        ("aaa", "aaab", QuorumUnit.MACHINE_PENDING),
        ("a", "abc", QuorumUnit.MACHINE),
        ("ab", "abcc", QuorumUnit.MACHINE),
        ("abc", "aaa", QuorumUnit.MACHINE),
        ("aabc", "aabcd", QuorumUnit.MACHINE),
        ("aabbc", "aabb", QuorumUnit.MACHINE),
    ],
)
def test_unit_returns_to_pending_when_writes_may_span_too_few_machines(before, after, expected):
    assert with_justified_unit(placement_on(before), placement_on(after)).quorum_unit is expected


@pytest.mark.parametrize(
    "lag", [None, {"epoch": 0}, {"refills": True}, {"spread_stage": SpreadStage.WRITES_ENDED}]
)
def test_stage_needs_every_member_including_gateways(lag):
    placement = placement_on("Aabc")
    done = RebalanceProgress(epoch=1, seat=PlacementMember(), spread_stage=SpreadStage.COMPARED)
    reports = dict.fromkeys(placement.members, done)
    assert have_all_reached(ClusterRebalanceProgress(placement, reports), SpreadStage.COMPARED)
    del reports["n0"]
    if lag:
        reports["n0"] = replace(done, **lag)
    assert not have_all_reached(ClusterRebalanceProgress(placement, reports), SpreadStage.COMPARED)


def test_plan_omits_unset_quorum_unit_for_older_nodes():
    assert b"quorum_unit" not in msgspec.json.encode(MembershipChanges(leave=["n1"]))


@pytest.mark.parametrize("last", ["machine", "node", "silent"])
def test_changeover_needs_the_setting_of_every_member(last):
    placement = replace(placement_on("aabc"), quorum_unit=QuorumUnit.NODE)
    default = RebalanceProgress(epoch=1, seat=PlacementMember(), wants_machine_quorums=True)
    reports = dict.fromkeys(["n0", "n1", "n2"], default)
    if last != "silent":
        reports["n3"] = replace(default, wants_machine_quorums=last == "machine")
    assert is_due_to_count_machines(ClusterRebalanceProgress(placement, reports)) == (
        last == "machine"
    )

"""Which placement changes a cluster makes automatically, and when."""

from dataclasses import replace

import pytest

from dynamo.core.cluster.placement import PlacementRole
from dynamo.core.cluster.replica_counts import NVals
from dynamo.core.rebalancing.changes import MembershipChanges, planned_placement
from dynamo.core.rebalancing.next_placement import next_automatic_placement
from dynamo.core.rebalancing.transitions import abort_moves, begin_rebalance
from tests.unit.core.rebalancing.clusters import (
    BUCKET,
    N_IS_3,
    SEAT,
    TYPE,
    finished,
    held_by,
    incoming,
    initial_placement,
    seats,
    surveyed,
)

FOUR = initial_placement(4)
GROWING = begin_rebalance(FOUR, seats(5))
ALL = range(32)


def next_of(survey, n_vals=N_IS_3, **how):
    return next_automatic_placement(
        survey, n_vals, **{"may_admit": True, "may_switch_some": True} | how
    )


def test_down_node_and_changed_settings_do_not_trigger_rebalance():
    restarted = {"seat": SEAT._replace(weight=5, zone="new")}
    assert next_of(surveyed(FOUR, silent=["n2"], n3=restarted)) is None


def test_ready_new_nodes_are_admitted_together():
    asks, unready = SEAT._replace(state=PlacementRole.WAITS), SEAT._replace(voter=b"")
    survey = surveyed(FOUR, n5={}, n6={}, n7={"seat": asks}, n8={"seat": unready})
    assert next_of(survey, may_admit=False) is None
    assert next_of(survey).joining_members == {"n5", "n6"}


def test_copied_partitions_cut_over_and_final_cutover_is_immediate():
    first, *others = GROWING.targets
    assert next_of(surveyed(GROWING, copied=[first]), may_switch_some=False) is None
    assert [*next_of(surveyed(GROWING, copied=[first])).targets] == others
    assert (
        next_of(surveyed(GROWING, copied=ALL), may_switch_some=False).replicas
        == GROWING.target_replicas
    )


@pytest.mark.parametrize("node", ["n1", "n5"])
@pytest.mark.parametrize("says", [{"copied": frozenset()}, {"epoch": 1}, {"epoch": 3}])
def test_cutover_needs_current_report_from_every_new_replica(node, says):
    after = next_of(surveyed(GROWING, copied=ALL, **{node: says})) or GROWING
    assert after.targets == {p: nodes for p, nodes in GROWING.targets.items() if node in nodes}


def test_overdue_joining_node_is_put_on_hold():
    after = next_of(surveyed(GROWING, silent=["n5"]), overdue=["n5"])
    assert (after.target_replicas, after.members["n5"].state) == (
        FOUR.replicas,
        PlacementRole.WAITS,
    )
    assert next_of(surveyed(after)) is None


def test_removed_node_is_dropped_after_its_partitions_are_copied():
    after = next_of(surveyed(FOUR, removed=["n4"]))
    assert len(incoming(after)) == held_by(FOUR, "n4")
    assert next_of(surveyed(finished(after))).members == seats(3)


def test_leaving_node_departs_once_it_reports_empty_in_current_epoch():
    dismissed = finished(planned_placement(MembershipChanges(leave=["n4"]), surveyed(FOUR)))
    assert next_of(surveyed(dismissed)) is None
    assert next_of(surveyed(dismissed, n4={"is_empty": True, "epoch": 2})) is None
    assert next_of(surveyed(dismissed, n4={"is_empty": True})).departed_members == {"n4"}


def test_leave_is_cancelled_if_removal_leaves_too_few_nodes():
    leaving = planned_placement(MembershipChanges(leave=["n4"]), surveyed(FOUR))
    assert next_of(surveyed(leaving, removed=["n1"])).staying_members == {"n2", "n3", "n4"}


def test_new_disk_is_listed_once_its_node_reaches_current_epoch():
    wiped = SEAT._replace(voter=b"new")
    assert next_of(surveyed(FOUR, n2={"seat": wiped, "epoch": 0})) is None
    assert next_of(surveyed(FOUR, n2={"seat": wiped})).members["n2"] == wiped


def test_abandoned_proposal_triggers_new_epoch():
    assert next_of(surveyed(FOUR, n2={"is_undecided": True})).epoch == 2


def test_undecided_node_on_old_epoch_does_not_trigger_new_epochs():
    assert next_of(surveyed(GROWING, n2={"is_undecided": True, "epoch": 1})) is None


def test_n_val_change_starts_once_gossip_has_converged():
    raised = NVals({TYPE: 3, BUCKET: 4}, {TYPE: 3})
    assert next_of(surveyed(FOUR, n2={"facts": b"others"}), raised) is None
    after = next_of(surveyed(FOUR), raised)
    assert (after.counts[BUCKET], after.resizing, len(incoming(after))) == ((4, 3), {*ALL}, 32)


def test_abort_does_not_keep_replicas_beyond_lowered_n_val():
    lowering = next_of(surveyed(FOUR), NVals({TYPE: 2}, {TYPE: 3}))
    assert abort_moves(lowering).target_replicas == [nodes[:2] for nodes in FOUR.replicas]


def test_token_ring_is_converted_unchanged_once_gossip_has_converged():
    old = replace(initial_placement(5, n=5), born_ms=0, counts={})
    assert next_of(surveyed(old, n2={"facts": b"others"})) is None
    after = next_of(surveyed(old))
    assert after.target_replicas == after.replicas == [nodes[:3] for nodes in old.replicas]
    assert next_of(surveyed(after)) is None

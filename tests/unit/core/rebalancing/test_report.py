"""The counts and estimates in plan previews and move status reports."""

from dataclasses import replace

from msgspec.structs import astuple

from dynamo.core.cluster.placement import PlacementRole
from dynamo.core.rebalancing.changes import MembershipChanges, planned_placement
from dynamo.core.rebalancing.report import ASSUMED_BYTES_PER_S, preview_of, rebalance_status_of
from dynamo.core.rebalancing.transitions import begin_rebalance, finish_moves
from tests.unit.core.rebalancing.clusters import (
    COPY_BYTES,
    SEAT,
    finished,
    initial_placement,
    seats,
    surveyed,
)

FOUR = initial_placement(4)
REPLACING = planned_placement(MembershipChanges(replace={"n4": "n5"}), surveyed(FOUR, n5={}))
MOVING = [*REPLACING.targets]


def states(report):
    return {share.node: share.state for share in report.nodes if share.state != "member"}


def test_preview_estimates_transfer_size_and_duration():
    preview = preview_of("p", REPLACING, surveyed(FOUR, n5={}).progress_by_node)
    assert (preview.copies, preview.copies_moving, preview.risks) == (96, 24, [])
    assert preview.moving_bytes == preview.nodes[4].bytes_then == 24 * COPY_BYTES
    assert preview.duration_s == 24 * COPY_BYTES / ASSUMED_BYTES_PER_S
    assert states(preview) == {"n4": "leaving", "n5": "joining"}
    assert [(one.copies_now, one.copies_then) for one in preview.nodes[2:]] == [
        (24, 24),
        (24, 0),
        (0, 24),
    ]


def test_preview_lists_risks():
    survey = surveyed(initial_placement(6, "ab"), silent=["n5", "n6"])
    after = planned_placement(MembershipChanges(dead=["n6"]), survey)
    risks = preview_of("p", after, survey.progress_by_node).risks
    for risk, fact in zip(risks, ["16 partitions", "n6", "n5", "2 zones"], strict=True):
        assert fact in risk


def test_finished_copies_count_as_done_before_and_after_cutover():
    for placement in REPLACING, finish_moves(REPLACING, REPLACING.members, MOVING[:4]):
        status = rebalance_status_of(surveyed(placement, copied=MOVING[:10], n5={"copy_s": 2.0}))
        assert (status.copies_done, status.copies_moving) == (10, 14)
        assert (status.bytes_left, status.left_s, status.waits) == (14 * COPY_BYTES, 28.0, [])
        assert astuple(status.moves[0])[1:] == (["n4"], ["n5"], 1.0, False)
        assert status.moves[-1].done == 0


def test_there_is_no_estimate_before_the_first_copy():
    assert rebalance_status_of(surveyed(REPLACING)).left_s is None


def test_measured_copy_rate_replaces_assumed_rate():
    paces = {f"n{number}": {"copy_bytes_per_s": number * COPY_BYTES} for number in (1, 2, 3)}
    survey = surveyed(REPLACING, **paces)
    preview = preview_of("p", REPLACING, survey.progress_by_node)
    assert (preview.duration_s, preview.is_pace_measured) == (24 / 2, True)
    assert rebalance_status_of(survey).left_s == 24 / 2
    assert rebalance_status_of(surveyed(REPLACING, **paces, n5={"copy_s": 2.0})).left_s == 24 * 2


def test_blocked_rebalance_reports_cause_instead_of_estimate():
    stuck = {"copy_s": 2.0, "obstacle": "is full"}
    for silent, wait in ([], ("n5", 24, "is full")), (["n4"], ("n4", 24, "does not answer")):
        status = rebalance_status_of(surveyed(REPLACING, silent=silent, n5=stuck))
        assert ([*map(astuple, status.waits)], status.left_s) == ([wait], None)


def test_removed_node_is_reported_dead_and_does_not_block_rebalance():
    status = rebalance_status_of(surveyed(REPLACING, removed=["n4"]))
    assert (states(status)["n4"], status.waits) == ("dead", [])


def test_auto_admitted_node_is_reported_as_joining():
    status = rebalance_status_of(
        surveyed(FOUR, n5={}, n6={"seat": SEAT._replace(state=PlacementRole.WAITS)})
    )
    assert (status.waiting, states(status)) == (["n5", "n6"], {"n5": "joining"})


def test_status_reports_needed_and_reachable_voters():
    wiped = {"seat": SEAT._replace(voter=b"new")}
    for survey, needed_and_reached in [
        (surveyed(FOUR), (3, 4)),
        (surveyed(FOUR, silent=["n3", "n4"]), (3, 2)),
        (surveyed(FOUR, removed=["n3", "n4"]), (2, 2)),
        (surveyed(FOUR, silent=["n4"], n1=wiped), (4, 3)),
    ]:
        assert astuple(rebalance_status_of(survey).majority) == needed_and_reached


def test_partitions_that_lack_a_zone_are_listed_until_they_have_moved():
    zoned = replace(FOUR, members=seats(4, "abc"))
    both = [p for p, nodes in enumerate(FOUR.replicas) if {"n1", "n4"} <= {*nodes}]
    assert rebalance_status_of(surveyed(zoned)).zones_shared == both != []
    assert (
        rebalance_status_of(surveyed(finished(begin_rebalance(zoned, zoned.members)))).zones_shared
        == []
    )

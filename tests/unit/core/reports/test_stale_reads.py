"""Whether pending hints can cause stale reads, with the reason and the remedy."""

import pytest

from dynamo.core.reports.local_copies import EarlyDelivery, KeptHints
from dynamo.core.reports.stale_reads import judge_stale_reads
from tests.unit.core.reports.situations import situation

OBSTACLES = {
    "unreachable": ("n2 cannot reach n3", "connection to n3"),
    "unconfirmed": ("acknowledged by n3", "network of n3"),
    "handoff_disabled": ("disabled on n2", "`hinted_handoff` on n2"),
    "disabled": ("disabled on n2", "`hints_before_reads` on n2"),
    "disabled_on_target": ("hints for n3", "`hints_before_reads`"),
}
HEALTHY = situation().nodes


def for_n3(state, count=5):
    return [KeptHints(target="n3", hints=count, early_delivery=state)]


def test_nothing_is_claimed_without_pending_hints():
    assert (
        judge_stale_reads({"n1": [], "n2": for_n3("unconfirmed", 0), "n3": None}, HEALTHY) is None
    )


def test_active_early_delivery_protects_reads():
    judged = judge_stale_reads({"n1": for_n3("active"), "n3": []}, HEALTHY)
    assert (judged.possible, judged.to_do) == (False, "")
    assert "do not cause stale reads" in judged.sentence


@pytest.mark.parametrize("state", sorted({*EarlyDelivery} - {EarlyDelivery.ACTIVE}))
def test_one_obstacle_makes_stale_reads_possible(state):
    judged = judge_stale_reads(
        {"n1": for_n3("active"), "n2": for_n3(state.value), "n4": None}, HEALTHY
    )
    reason, remedy = OBSTACLES[state]
    assert judged.possible is True
    assert reason in judged.sentence
    assert remedy in judged.to_do


def test_target_that_cannot_store_its_hints_is_an_obstacle():
    full = situation(n3={"room_bytes": 0}).nodes
    assert judge_stale_reads({"n1": for_n3("active")}, full).possible is True


@pytest.mark.parametrize("report", [None, for_n3(None), for_n3("from_a_later_release")])
def test_answer_is_unknown_if_a_node_does_not_report(report):
    judged = judge_stale_reads({"n1": for_n3("active"), "n2": report}, HEALTHY)
    assert judged.possible is None
    assert "n2" in judged.sentence


def test_answer_is_unknown_without_the_health_of_the_target():
    assert judge_stale_reads({"n1": for_n3("active"), "n3": []}, ()).possible is None

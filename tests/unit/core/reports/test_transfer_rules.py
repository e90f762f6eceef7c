"""Slow links and stalled deliveries are listed, and never change the health status."""

import pytest

from dynamo.core.reports.local_copies import KeptHints, StallCause
from dynamo.core.reports.node_health import MoveSummary
from dynamo.core.reports.slow_links import SlowLink
from dynamo.core.reports.verdict import judge_health
from tests.unit.core.reports.situations import situation

HINTS = [KeptHints(target="n3", hints=5, stalled_s=0)]
LINK = SlowLink(peer="n3", bytes_per_s=50_000, is_full=True, left_bytes=2 * 10**6, left_s=40)
FULL = SlowLink(peer="n3", bytes_per_s=2 * 10**6, is_full=True)


def text_of(verdict):
    return " ".join(finding.sentence for finding in (verdict, *verdict.also))


@pytest.mark.parametrize(
    ("link", "n1", "others", "expected"),
    [
        (LINK, {"hints": HINTS}, {}, "50.0 kB/s; about 40 s left."),
        (LINK, {}, {}, "about 40 s, but the total time is unknown"),
        (LINK, {"hints": HINTS}, {"n3": {"stalled_s": 60}}, "because n3 cannot store"),
        (FULL, {}, {}, "2.0 MB/s; the time left is unknown"),
        (LINK, {}, {"n3": {"refills": True, "refill_left_s": 600}}, "10 min left for the rebuild"),
        (LINK, {}, {"n3": {"refills": True}}, "the rebuild of n3 is unknown"),
        (LINK, {}, {"moving": MoveSummary(partitions=4, left_s=600)}, "10 min left for rebalanc"),
        (LINK, {}, {"moving": MoveSummary(partitions=4)}, "rebalancing is unknown"),
        (SlowLink(peer="n3", bytes_per_s=50_000), {}, {}, "was slow"),
    ],
)
def test_slow_link_is_named_with_the_best_known_estimate(link, n1, others, expected):
    verdict = judge_health(situation(n1=n1 | {"slow_links": [link]}, **others))
    assert "link between n1 and n3" in text_of(verdict)
    assert expected in text_of(verdict)
    usual = judge_health(situation(n1=n1, **others))
    for field in ("tone", "meaning", "sentence", "condition", "presses"):
        assert getattr(verdict, field) == getattr(usual, field)


def test_links_to_one_node_share_a_finding():
    verdict = judge_health(situation(n1={"slow_links": [LINK]}, n2={"slow_links": [FULL]}))
    [finding] = verdict.also
    assert "between n3 and its peers" in finding.sentence
    assert "50.0 kB/s to 2.0 MB/s" in finding.sentence


@pytest.mark.parametrize("cause", [*StallCause, "added in a later release"])
def test_one_stalled_holder_keeps_a_target_from_being_called_delivered(cause):
    stalled = [KeptHints(target="n3", hints=2, stalled_s=45, stall_cause=cause)]
    verdict = judge_health(situation(n1={"hints": HINTS}, n2={"hints": stalled}))
    assert (verdict.tone, verdict.presses) == ("ok", False)
    assert "from n2 to n3 has stalled for 45 s" in text_of(verdict)
    assert "being delivered" not in text_of(verdict)


def test_note_on_stale_reads_mentions_that_hints_can_be_late_on_a_slow_link():
    hints = [KeptHints(target="n3", hints=2, early_delivery="active", slow_link=LINK)]
    verdict = judge_health(situation(n1={"hints": hints}))
    assert verdict.stale_reads.possible is None
    assert "may not reach n3 in time" in verdict.stale_reads.sentence


def test_hints_are_called_delivered_if_their_holder_reports_progress():
    hints = [KeptHints(target="n3", hints=2, stalled_s=0)]
    verdict = judge_health(situation(n1={"hints": hints}))
    assert (verdict.tone, verdict.also) == ("ok", [])
    assert "being delivered" in verdict.sentence

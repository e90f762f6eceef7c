"""Measurements of trials with a membership change."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, ReplicaState, TimeBounds
from chaos.experiments.measurements.moves import (
    check_all_answered,
    check_rebalancing_ended,
    measure_requests_by_phase,
    split_into_phases,
)
from tests.unit.chaos.checkers.histories import marks, sample
from tests.unit.chaos.experiments.findings import observed
from tests.unit.chaos.experiments.recordings import Cut


def trial(*, fails_at_s=11.0, has_moved=True, digest="1"):
    """Cut from 10 to 20 s; the move lasts from 13 to 25 s."""
    cut = Cut(mode=ConsistencyMode(r=2, w=2, sloppy=False))
    cut.asks("A", Action.GET, [5.0, 11.5, 15.0, 22.0, 26.0])
    cut.asks("A", Action.GET, [fails_at_s], answered=False)
    made = cut.trial()
    moments = marks(ordered=13.0, **({"moved": 25.0} if has_moved else {}))
    held = ReplicaState(node="n6", bucket="b", key="k", primary=True, digest=digest)
    return replace(
        made,
        head=replace(made.head, marks=moments, duration_s=30.0),
        final=(held,),
        samples=(sample(29.0),),
    )


def test_requests_are_counted_by_phase():
    findings = check_rebalancing_ended([trial()])
    assert [row["answered_percent"] for row in findings.tables[0].records] == [
        100,
        50,
        100,
        100,
        100,
    ]
    assert findings.measurements[0].measured == 12.0
    assert findings.rules[0].verdict is LabVerdict.PASS


def test_phase_before_fault_ends_when_injection_begins():
    made = trial()
    slow = replace(made.head.faults[0], began=TimeBounds(from_s=9.0, until_s=10.0))
    assert (
        split_into_phases(replace(made, head=replace(made.head, faults=(slow,))))["before"].until_s
        == 9.0
    )


def test_summary_and_fault_phase_count_same_requests():
    cut = Cut(mode=ConsistencyMode(r=2, w=2, sloppy=False))
    cut.asks("A", Action.GET, [5.0, 9.5, 15.0, 20.5, 26.0])
    made = cut.trial()
    edges = {
        "began": TimeBounds(from_s=9.0, until_s=10.0),
        "ended": TimeBounds(from_s=20.0, until_s=21.0),
    }
    slow = replace(made.head.faults[0], **edges)
    findings = measure_requests_by_phase([replace(made, head=replace(made.head, faults=(slow,)))])
    [row] = [row for row in findings.tables[0].records if row["phase"] == "fault"]
    assert (row["time_s"], row["requests"]) == ((10, 19.7), 1)
    phases = [row["phase"] for row in findings.tables[0].records]
    assert phases == ["before", "fault starting", "fault", "fault ending", "after"]
    assert observed(findings, "from_s", "until_s") == [(10, 19.7)]
    assert observed(findings, "answered", "sent") == [(1, 1)]


def test_rebalance_may_span_whole_fault():
    made = trial()
    parts = split_into_phases(
        replace(made, head=replace(made.head, marks=marks(ordered=8.0, moved=25.0)))
    )
    assert [part.from_s for part in parts.values()] == [0, 8, 10, 19.7, 20, 25]


@pytest.mark.parametrize("flaw", [{"has_moved": False}, {"digest": None}])
@pytest.mark.violates("moves.REBALANCING_COMPLETES")
def test_rebalance_fails_if_unfinished_or_new_node_is_empty(flaw):
    assert check_rebalancing_ended([trial(**flaw)]).rules[0].verdict is LabVerdict.FAIL


@pytest.mark.parametrize(
    ("at_s", "verdict"),
    [
        (12.0, LabVerdict.PASS),
        pytest.param(
            14.0, LabVerdict.FAIL, marks=pytest.mark.violates("moves.EVERY_REQUEST_SUCCEEDS")
        ),
    ],
)
def test_failed_requests_count_only_after_rebalance_starts(at_s, verdict):
    assert check_all_answered([trial(fails_at_s=at_s)]).rules[0].verdict is verdict


@pytest.mark.parametrize(("at_s", "verdict"), [(9.0, LabVerdict.PASS), (11.0, LabVerdict.FAIL)])
def test_failed_requests_count_from_fault_start_if_there_is_no_rebalance(at_s, verdict):
    made = trial(fails_at_s=at_s)
    made = replace(made, head=replace(made.head, marks=marks(broken=10.0)))
    assert check_all_answered([made]).rules[0].verdict is verdict

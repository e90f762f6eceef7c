"""Measured and predicted availability, by side and time window."""

import msgspec
import pytest

from chaos.checkers.findings import Availability, Proportion
from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.checkers.predictions.availability import reachability_with_cuts
from chaos.checkers.recordings.modes import CONSISTENT, ConsistencyMode
from chaos.checkers.recordings.recording import OVERFULL, Action, RequestOutcome, Trial
from chaos.checkers.recordings.windows import TAIL_S
from chaos.experiments.measurements.availability import (
    check_all_sides_had_requests,
    check_predicted_availability,
    latency_quantile_ms,
    measure_availability,
)
from chaos.experiments.measurements.impact import measure_impact
from chaos.report.times import percent_answered
from chaos.report.words import count_failures
from tests.unit.chaos.checkers.histories import HistoryBuilder, is_unknown_for
from tests.unit.chaos.experiments.recordings import Cut

GET, PUT, DELETE = Action.GET, Action.PUT, Action.DELETE
STRICT = ConsistencyMode(r=2, w=2, sloppy=False)
SLOPPY = ConsistencyMode(r=2, w=2, sloppy=True)

KNOWN = [12.0 + 0.5 * i for i in range(10)]


def rows(cut: Cut) -> dict[tuple[str, str], Availability]:
    return {(row.side, row.action): row for row in measure_availability([cut.trial()])}


def test_sides_are_measured_separately() -> None:
    cut = Cut(mode=STRICT)
    cut.asks("A", GET, KNOWN)
    cut.asks("B", GET, KNOWN[:6])
    cut.asks("B", GET, KNOWN[6:], answered=False)
    cut.asks("B", PUT, KNOWN, answered=False)
    found = rows(cut)
    assert found.keys() == {("A", "read"), ("B", "read"), ("B", "write")}
    measured = {which: (row.measured, row.requests) for which, row in found.items()}
    assert measured == {
        ("A", "read"): (100.0, 10),
        ("B", "read"): (60.0, 10),
        ("B", "write"): (0.0, 10),
    }


def test_delete_counts_as_write() -> None:
    cut = Cut(mode=STRICT)
    cut.asks("A", PUT, KNOWN[:5])
    cut.asks("A", DELETE, KNOWN[5:], answered=False)
    assert rows(cut)["A", "write"].measured == 50.0


def test_requests_before_detection_are_measured_separately() -> None:
    cut = Cut(mode=STRICT)
    cut.asks("A", GET, [9.0])  # nothing is broken yet
    cut.asks("A", GET, [10.5, 11.0, 11.5], answered=False)
    cut.asks("A", GET, [11.9])
    cut.asks("A", GET, KNOWN)
    cut.asks("A", GET, [20.0, 25.0], answered=False)  # nothing is broken any more
    row = rows(cut)["A", "read"]
    assert (row.measured_before, row.measured, row.requests) == (25.0, 100.0, 10)
    assert row.headline_percent == 100 * 11 / 14


def test_requests_near_end_of_fault_are_excluded() -> None:
    cut = Cut(mode=STRICT)
    cut.asks("A", GET, KNOWN)
    cut.asks("A", GET, [20.0 - TAIL_S + 0.01], answered=False)
    assert rows(cut)["A", "read"].requests == len(KNOWN)


def test_unsent_requests_are_excluded() -> None:
    cut = Cut(mode=STRICT)
    cut.asks("A", GET, KNOWN)
    cut.asks("A", GET, KNOWN, answered=False, error=OVERFULL)
    assert rows(cut)["A", "read"].measured == 100.0


def test_prediction_uses_placement_of_requested_keys() -> None:
    cut = Cut(mode=STRICT)  # two of three primaries are on side A
    for side in ("A", "B"):
        cut.asks(side, GET, KNOWN)
    found = rows(cut)
    assert (found["A", "read"].predicted, found["B", "read"].predicted) == (100.0, 0.0)
    sloppy = Cut(mode=SLOPPY)
    sloppy.asks("B", GET, KNOWN)
    assert rows(sloppy)["B", "read"].predicted == 100.0


def test_roaming_clients_form_separate_side() -> None:
    cut = Cut(mode=STRICT)
    cut.asks("roaming", GET, KNOWN)
    assert rows(cut).keys() == {("roaming", "read")}


def test_prediction_accepts_custom_reachability() -> None:
    cut = Cut(mode=STRICT)
    cut.asks("A", GET, KNOWN)
    lonely = reachability_with_cuts({("n1", other) for other in ("n2", "n3", "n4", "n5")})
    [row] = measure_availability([cut.trial()], lonely)
    assert row.predicted == 0.0


def test_no_rows_without_detected_fault() -> None:
    history = HistoryBuilder()
    history.read()
    assert measure_availability([history.trial()]) == ()


def test_statistics_are_none_without_requests() -> None:
    assert (percent_answered([]), latency_quantile_ms([], 0.5)) == (None, None)


@pytest.mark.parametrize(("share", "ms"), [(0.0, 10), (0.5, 60), (0.99, 100), (1.0, 100)])
def test_latency_quantile_uses_only_successful_requests(share: float, ms: float) -> None:
    history = HistoryBuilder()
    for tenth in range(1, 11):
        history.read(at=(1.0, 1.0 + tenth / 100))
    history.read(at=(1.0, 99.0), outcome=RequestOutcome.INFO)
    assert latency_quantile_ms(history.operations, share) == pytest.approx(ms)


# What nobody asked


def everywhere(trial: Trial) -> RuleOutcome:
    return check_all_sides_had_requests(trial, measure_availability([trial]))


def on_both_sides() -> Cut:
    cut = Cut(mode=STRICT)
    cut.asks("A", GET, [9.0, *KNOWN])
    cut.asks("B", GET, [9.0, *KNOWN[:7]])
    return cut


def test_requests_on_every_side_pass() -> None:
    outcome = everywhere(on_both_sides().trial())
    assert outcome.verdict is LabVerdict.PASS
    assert outcome.checked == 2
    assert outcome.numbers == {"fewest_requests": 7}


@pytest.mark.violates("availability.ALL_SIDES_HAD_REQUESTS")
def test_side_without_requests_during_fault_is_invalid() -> None:
    cut = on_both_sides()
    cut.asks("A", PUT, [9.0, *KNOWN])
    cut.asks("B", PUT, [9.0])
    outcome = everywhere(cut.trial())
    assert outcome.verdict is LabVerdict.INVALID
    assert is_unknown_for(outcome, "write", "strict 3/2/2", "B")


def test_undetected_fault_makes_trial_invalid() -> None:
    trial = on_both_sides().trial()
    head = msgspec.structs.replace(trial.head, marks=())
    assert everywhere(msgspec.structs.replace(trial, head=head)).verdict is LabVerdict.INVALID


def test_missing_placements_are_invalid() -> None:
    trial = on_both_sides().trial()
    head = msgspec.structs.replace(trial.head, placements=())
    outcome = everywhere(msgspec.structs.replace(trial, head=head))
    assert outcome.verdict is LabVerdict.INVALID
    assert is_unknown_for(outcome, "2")


def test_chart_and_table_count_the_same_requests_in_every_mode() -> None:
    """A slow request of any mode ends the period "during the fault" early, for all modes."""
    cut = Cut(mode=STRICT)
    cut.asks("A", GET, [*KNOWN, 19.0], answered=False)
    cut.asks("A", GET, [12.1], answered=False, error=OVERFULL)
    cut.mode = CONSISTENT
    cut.asks("B", GET, KNOWN)
    cut.asks("B", GET, [18.5], took_s=2.0)
    cut.operations[-11:] = [msgspec.structs.replace(op, bucket="c") for op in cut.operations[-11:]]
    trial = cut.trial()
    trial = msgspec.structs.replace(
        trial, head=msgspec.structs.replace(trial.head, modes=(STRICT, CONSISTENT))
    )
    findings = check_predicted_availability([trial])
    chart = {row.mode: count_failures(row.headline_count) for row in findings.availability}
    table = {row.mode: row.during.failed for row in measure_impact(trial)}
    assert chart == table
    assert chart == {STRICT.name: Proportion(10, 10), CONSISTENT.name: Proportion(0, 10)}
    assert [outcome.verdict for outcome in findings.rules] == [LabVerdict.PASS]

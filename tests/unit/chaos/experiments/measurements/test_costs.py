"""The costs that an experiment file reports, their baseline, and the examples for violations."""

import pytest
from msgspec.structs import replace

from chaos.checkers.findings import collect_findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import RecoveryOutcome
from chaos.checkers.recordings.windows import steady_fault_window
from chaos.experiments.file_format import Limits, Quorum
from chaos.experiments.measurements.costs import measure_costs
from chaos.report.sentences import describe_findings
from tests.unit.chaos.checkers.histories import FAIL, HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.recoveries import make_recovery

QUORUM = Quorum(r=2, w=2, sloppy=False)
OLD, LOST, STALE, FAILED, KEPT, FRESH = range(6)


def trial_with_every_cost():
    history = HistoryBuilder(head={"faults": (fault("cut", 0.5, 5.0, "n1->n3"),)})
    old = history.write("old")
    history.write("lost", after=old)
    history.read(old)
    history.write("failed", outcome=FAIL)
    history.ends(old)
    kept = history.write("kept", key="other")
    history.read(kept, key="other")
    history.ends(kept, key="other")
    return history.trial()


def findings_for(limits, baseline=None):
    quorums = [replace(QUORUM, expect=limits)]
    return collect_findings(measure_costs(trial_with_every_cost(), quorums, baseline))


@pytest.mark.parametrize(
    ("limit", "percent", "example"),
    [
        ("refused_max", 0, (FAILED,)),
        ("stale_max", 0, (LOST, STALE)),
        ("lost_max", 0, (LOST,)),
        ("refused_min", 90, (FRESH,)),
        ("stale_min", 90, (FRESH,)),
        ("lost_min", 90, (KEPT,)),
    ],
)
@pytest.mark.violates("costs._check_expectation")
def test_violated_expectation_has_example(limit, percent, example):
    [outcome] = findings_for(Limits(**{limit: percent})).rules
    assert outcome.verdict is LabVerdict.FAIL
    assert [breach.operations for breach in outcome.breaches] == [example]


def test_costs_within_limits_are_not_violations():
    outcomes = findings_for(Limits(refused_max=50, stale_max=50, lost_min=10, lost_max=50)).rules
    assert [(one.verdict, one.breaches) for one in outcomes] == [(LabVerdict.PASS, ())] * 3


def verdict_for(limits, trial):
    [outcome] = collect_findings(measure_costs(trial, [replace(QUORUM, expect=limits)], None)).rules
    return outcome.verdict


@pytest.mark.parametrize(
    ("limits", "verdict"),
    [
        pytest.param(
            Limits(siblings_max=2),
            LabVerdict.FAIL,
            marks=pytest.mark.violates("costs._check_amount"),
        ),
        (Limits(siblings_max=3), LabVerdict.PASS),
        (Limits(siblings_min=4), LabVerdict.FAIL),
        (Limits(conflicts_max=40), LabVerdict.FAIL),
        (Limits(conflicts_max=50), LabVerdict.PASS),
    ],
)
def test_conflicts_can_be_limited_even_if_no_client_read_them_all(limits, verdict):
    history = HistoryBuilder(head={"faults": (fault("cut", 0.5, 5.0, "n1->n3"),)})
    writes = [history.write(text) for text in "abc"]
    history.read(writes[0])
    history.read(*writes[:2], at=(6, 6.1))
    history.ends(*writes)
    assert verdict_for(limits, history.trial()) is verdict


@pytest.mark.parametrize(
    ("limits", "verdict"),
    [
        (Limits(median_ms_max=25), LabVerdict.PASS),
        (Limits(median_ms_max=15), LabVerdict.FAIL),
        (Limits(median_ms_min=25), LabVerdict.FAIL),
        (Limits(p99_ms_max=250), LabVerdict.FAIL),
        (Limits(p99_ms_min=250, p99_ms_max=350), LabVerdict.PASS),
    ],
)
def test_latency_limit_applies_to_the_slower_of_reads_and_writes_during_the_fault(limits, verdict):
    history = HistoryBuilder(head={"faults": (fault("delay", 1.0, 5.0, "n1->n3"),)})
    written = history.write("before the fault", at=(0.1, 0.9))
    for at_s in 2, 3, 4:
        history.write("slow", key="other", at=(at_s, at_s + 0.02))
        history.read(written, at=(at_s, at_s + (0.3 if at_s == 4 else 0.001)))
    assert verdict_for(limits, history.trial()) is verdict


def test_latency_limit_is_not_met_by_failed_requests():
    history = HistoryBuilder(head={"faults": (fault("cut", 0.5, 5.0, "n1->n3"),)})
    history.write("failed", outcome=FAIL)
    assert verdict_for(Limits(p99_ms_max=1000), history.trial()) is LabVerdict.INVALID


@pytest.mark.parametrize(
    ("outcome", "seconds", "verdict"),
    [
        (RecoveryOutcome.CONVERGED, 1, LabVerdict.PASS),
        (RecoveryOutcome.CONVERGED, 3, LabVerdict.FAIL),
        (RecoveryOutcome.NOT_CONVERGED, 1, LabVerdict.FAIL),
        (RecoveryOutcome.INTERRUPTED, 1, LabVerdict.INVALID),
        (RecoveryOutcome.INTERRUPTED, 3, LabVerdict.FAIL),
    ],
)
def test_time_limit_is_met_only_by_replicas_that_converged(outcome, seconds, verdict):
    trial = trial_with_every_cost()
    recovery = make_recovery(QUORUM.mode, outcome, seconds=seconds)
    trial = replace(trial, head=replace(trial.head, recoveries=(recovery,)))
    assert verdict_for(Limits(convergence_s_max=2), trial) is verdict


@pytest.mark.parametrize(
    "limit", ["stale_max", "lost_max", "conflicts_max", "siblings_max", "convergence_s_max"]
)
def test_limit_that_was_not_measured_does_not_pass(limit):
    history = HistoryBuilder(head={"faults": (fault("cut", 0.5, 5.0, "n1->n3"),)})
    history.write("unverified")
    assert (
        verdict_for(Limits(**{limit: 1}), replace(history.trial(), final=())) is LabVerdict.INVALID
    )


def test_costs_are_reported_next_to_baseline():
    history = HistoryBuilder()
    history.write("lost")
    history.ends(kept := history.write("kept"))
    history.read(kept)
    found = findings_for(Limits(), history.trial())
    [record] = found.tables[0].records
    assert (record["lost"], record["lost_without_faults"]) == ((100 / 3, 3), (50, 2))
    assert "are lost (1/2 without faults)" in describe_findings(found)


def test_recording_without_baseline_has_no_baseline_columns():
    [record] = findings_for(Limits()).tables[0].records
    assert list(record) == ["mode", "refused", "stale", "lost", "conflicts"]


def test_stale_reads_after_fault_are_reported_without_changing_verdict():
    history = HistoryBuilder(head={"faults": (fault("kill", 0.5, 5.0, "n1"),), "duration_s": 9})
    old = history.write("old")
    history.ends(new := history.write("new", after=history.read(old)))
    history.read(new)
    history.read(old, at=(6, 6.1))
    quorums = [replace(QUORUM, expect=Limits(stale_max=1))]
    found = collect_findings(measure_costs(history.trial(), quorums, None))
    assert [one.verdict for one in found.rules] == [LabVerdict.PASS]
    [prominent] = [one for one in found.observations if not one.is_detail]
    assert prominent.values["after_fault_stale_percent"] == 100


def trial_with_stale_read_after_slow_request():
    head = {"faults": (fault("cut", 1.0, 11.0, "n1->n3"),), "marks": marks(settled=2.0)}
    history = HistoryBuilder(head=head)
    history.ends(new := history.write("new", at=(4, 4.1)))
    history.read(new, at=(5, 5.1))
    history.read(new, at=(7, 11.5))
    history.read(at=(9, 9.1))
    return history.trial()


def test_request_that_outlasts_the_fault_does_not_hide_a_later_violation():
    quorums = [replace(QUORUM, expect=Limits(stale_max=0))]
    findings = measure_costs(trial_with_stale_read_after_slow_request(), quorums, None)
    [outcome] = collect_findings(findings).rules
    assert (outcome.verdict, outcome.checked, len(outcome.breaches)) == (LabVerdict.FAIL, 3, 1)


def test_request_that_outlasts_the_fault_does_not_shorten_the_predicted_period():
    assert steady_fault_window(trial_with_stale_read_after_slow_request()) == (2.0, 10.7)


@pytest.mark.parametrize("limits", [Limits(convergence_s_max=2), Limits(convergence_s_min=2)])
def test_upper_bound_on_the_time_decides_no_limit_below_it(limits):
    trial = trial_with_every_cost()
    recovery = make_recovery(QUORUM.mode, RecoveryOutcome.CONVERGED, seconds=3)
    head = replace(trial.head, recoveries=(replace(recovery, behind_s=recovery.healed_s),))
    assert verdict_for(limits, replace(trial, head=head)) is LabVerdict.INVALID


@pytest.mark.parametrize(
    ("stale_at_s", "fresh_at_s", "verdict", "counts"),
    [(5, 1.5, LabVerdict.FAIL, ("1/1", "1/2")), (1.5, 5, LabVerdict.PASS, ("0/1", "1/2"))],
)
def test_report_explains_a_verdict_that_the_whole_fault_would_reverse(
    stale_at_s, fresh_at_s, verdict, counts
):
    head = {"faults": (fault("cut", 1.0, 11.0, "n1->n3"),), "marks": marks(settled=2.0)}
    history = HistoryBuilder(head=head)
    history.ends(new := history.write("new", at=(0.1, 0.2)))
    history.read(new, at=(fresh_at_s, fresh_at_s + 0.1))
    history.read(at=(stale_at_s, stale_at_s + 0.1))
    limits = Limits(stale_max=60 if verdict is LabVerdict.FAIL else 40)
    found = collect_findings(measure_costs(history.trial(), [replace(QUORUM, expect=limits)], None))
    assert [one.verdict for one in found.rules] == [verdict]
    assert len([one for one in found.observations if not one.is_detail]) == 1
    expected = "{} reads are stale after the fault is detected, and {} during the whole fault"
    assert expected.format(*counts) in describe_findings(found)

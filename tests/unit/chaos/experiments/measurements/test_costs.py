"""The costs that an experiment file reports, their baseline, and the examples for violations."""

import pytest
from msgspec.structs import replace

from chaos.checkers.findings import collect_findings
from chaos.checkers.outcomes import Verdict
from chaos.checkers.recordings.windows import steady_fault_window
from chaos.experiments.file_format import Limits, Quorum
from chaos.experiments.measurements.costs import measure_costs
from chaos.report.sentences import describe_findings
from tests.unit.chaos.checkers.histories import FAIL, HistoryBuilder, fault, marks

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
    assert outcome.verdict is Verdict.FAIL
    assert [breach.operations for breach in outcome.breaches] == [example]


def test_costs_within_limits_are_not_violations():
    outcomes = findings_for(Limits(refused_max=50, stale_max=50, lost_min=10, lost_max=50)).rules
    assert [(one.verdict, one.breaches) for one in outcomes] == [(Verdict.PASS, ())] * 3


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
    assert list(record) == ["mode", "refused", "stale", "lost"]


def test_stale_reads_after_fault_are_reported_without_changing_verdict():
    history = HistoryBuilder(head={"faults": (fault("kill", 0.5, 5.0, "n1"),), "duration_s": 9})
    old = history.write("old")
    history.ends(new := history.write("new", after=history.read(old)))
    history.read(new)
    history.read(old, at=(6, 6.1))
    quorums = [replace(QUORUM, expect=Limits(stale_max=1))]
    found = collect_findings(measure_costs(history.trial(), quorums, None))
    assert [one.verdict for one in found.rules] == [Verdict.PASS]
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
    assert (outcome.verdict, outcome.checked, len(outcome.breaches)) == (Verdict.FAIL, 3, 1)


def test_request_that_outlasts_the_fault_does_not_shorten_the_predicted_period():
    assert steady_fault_window(trial_with_stale_read_after_slow_request()) == (2.0, 10.7)

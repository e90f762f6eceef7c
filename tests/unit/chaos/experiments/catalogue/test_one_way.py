"""The one-way cut experiment: the effect of unacknowledged writes."""

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import RequestOutcome, StoredSibling, Trial
from chaos.experiments.catalogue.one_way import ALL, REPLIES, REQUESTS, OneWay, check_applied_once
from chaos.experiments.runner.judging import MEASUREMENTS_MATCH_PREDICTIONS, judge_run
from tests.unit.chaos.checkers.histories import INFO, HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.findings import rows
from tests.unit.chaos.experiments.recordings import named, recording

DONE = "unknown_writes_stored_anyway_percent"


def trial(name: str, *, kept: bool = True, twice: bool = False, shown: bool = False) -> Trial:
    """One write to another node is acknowledged, and of one it is not known what became."""
    history = HistoryBuilder()
    history.write("before", at=(1.0, 1.1), key="a")
    history.write("acked", at=(11.0, 11.1), node="n2")
    lost = history.write("unheard of", at=(11.2, 12.1), node="n2", outcome=INFO)
    history.write("refused", at=(11.3, 11.4), node="n1", outcome=RequestOutcome.FAIL)
    if shown:
        history.read(lost, at=(13.0, 13.1))
    again = StoredSibling(text=lost.written or "")
    history.ends(*[again] * (kept + twice))
    history.head = {
        "cut": "drop",
        "faults": (fault("cut", 10.0, 20.0, "n1->n2"),),
        "marks": marks(broken=10.0, settled=12.5, healed=20.0),
    }
    return named(history.trial(), name)


def findings_for(replies: Trial) -> Findings:
    return OneWay().conclude(recording(trial(ALL), replies, trial(REQUESTS)))


def done_percent(findings: Findings) -> float | None:
    [found] = [f.measured for f in findings.measurements if (f.name, f.trial) == (DONE, REPLIES)]
    return found


def test_stored_unacknowledged_write_counts_as_applied() -> None:
    findings = findings_for(trial(REPLIES))
    assert done_percent(findings) == 100


def test_write_that_was_read_and_later_overwritten_counts_as_applied() -> None:
    assert done_percent(findings_for(trial(REPLIES, kept=False, shown=True))) == 100


def test_delivered_but_missing_write_violates_prediction() -> None:
    run = recording(trial(ALL), trial(REPLIES, kept=False), trial(REQUESTS), experiment="one-way")
    [outcome] = [
        r
        for r in judge_run(OneWay(), run).findings.rules
        if r.rule == MEASUREMENTS_MATCH_PREDICTIONS.name
    ]
    assert outcome.verdict is LabVerdict.FAIL
    assert (len(outcome.breaches), done_percent(OneWay().conclude(run))) == (1, 0)


@pytest.mark.violates("one_way.NO_WRITE_IS_STORED_TWICE")
def test_write_applied_twice_fails() -> None:
    outcome = check_applied_once(trial(REPLIES, twice=True))
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.evidence == (2,)
    assert check_applied_once(trial(ALL)).verdict is LabVerdict.PASS


def test_write_outcomes_are_tabulated_by_coordinator() -> None:
    [table] = findings_for(trial(REPLIES)).tables
    assert rows(table)[2:4] == [(REPLIES, "mute", 1, 1, 0, 0), (REPLIES, "others", 2, 0, 1, 1)]

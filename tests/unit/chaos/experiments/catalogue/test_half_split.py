"""The half split experiment: predicted and measured availability on each side."""

import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action
from chaos.experiments.catalogue import index
from chaos.experiments.catalogue.halves import MODES, SIDES
from chaos.experiments.runner.judging import MEASUREMENTS_MATCH_PREDICTIONS, judge_run
from tests.unit.chaos.experiments.recordings import Cut, recording

[HALF_SPLIT] = index.find_experiments("half-split")
STRICT, SLOPPY = MODES[:2]
AT_S = [12.0 + 0.1 * i for i in range(70)]


def cut(mode: ConsistencyMode, *, a_percent: int, b_percent: int) -> Cut:
    """Keys with two primaries on side A; so many percent of each side's reads are answered."""
    made = Cut(mode=mode, sides=SIDES)
    for side, percent in (("A", a_percent), ("B", b_percent)):
        answered = len(AT_S) * percent // 100
        made.asks(side, Action.GET, AT_S[:answered])
        made.asks(side, Action.GET, AT_S[answered:], answered=False)
    return made


def verdict_on_predictions(made: Cut) -> tuple[LabVerdict, int, list[tuple]]:
    judgement = judge_run(HALF_SPLIT, recording(made.trial(), experiment="half-split"))
    [outcome] = [
        rule
        for rule in judgement.findings.rules
        if rule.rule == MEASUREMENTS_MATCH_PREDICTIONS.name
    ]
    missed = [row for row in judgement.findings.availability if not row.is_as_predicted]
    assert len(outcome.breaches) == len(missed)
    return outcome.verdict, outcome.checked, [(m.side, m.measured, m.predicted) for m in missed]


@pytest.mark.parametrize(("mode", "b_percent"), [(STRICT, 0), (SLOPPY, 100)])
def test_availability_matching_prediction_passes(mode: ConsistencyMode, b_percent: int) -> None:
    verdict, compared, missed = verdict_on_predictions(
        cut(mode, a_percent=100, b_percent=b_percent)
    )
    assert (verdict, compared, missed) == (LabVerdict.PASS, 2, [])


def test_strict_quorum_success_in_minority_partition_fails() -> None:
    verdict, compared, missed = verdict_on_predictions(cut(STRICT, a_percent=100, b_percent=100))
    assert verdict is LabVerdict.FAIL
    assert (compared, missed) == (2, [("B", 100, 0)])


def test_sloppy_quorum_below_full_availability_fails() -> None:
    verdict, compared, missed = verdict_on_predictions(cut(SLOPPY, a_percent=100, b_percent=90))
    assert verdict is LabVerdict.FAIL
    assert (compared, missed) == (2, [("B", 90, 100)])


def test_one_trial_is_planned_per_kind_of_link_fault() -> None:
    trials = HALF_SPLIT.plan_trials(("refuse", "stall"), 1)
    assert (
        [trial.name for trial in trials] == [trial.cut for trial in trials] == ["refuse", "stall"]
    )

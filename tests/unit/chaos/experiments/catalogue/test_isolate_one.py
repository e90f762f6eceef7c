"""The isolated node experiment: availability of that node and of the majority."""

from chaos.checkers.findings import RunJudgement
from chaos.checkers.outcomes import LabVerdict, Rule
from chaos.checkers.recordings.recording import Action
from chaos.checkers.rules import quorum_intersection
from chaos.experiments.catalogue.halves import MODES
from chaos.experiments.catalogue.isolate_one import SIDES, IsolateOne
from chaos.experiments.runner.judging import MEASUREMENTS_MATCH_PREDICTIONS, judge_run
from tests.unit.chaos.experiments.recordings import Cut, recording

STRICT = MODES[0]
AT_S = [12.5 + 0.1 * i for i in range(60)]


def judged(*, alone: bool = False, others: bool = True) -> RunJudgement:
    """Reads with R=2 on both sides, answered or not; two of the three primaries are there."""
    made = Cut(mode=STRICT, sides=SIDES)
    made.asks("alone", Action.GET, AT_S, answered=alone)
    made.asks("others", Action.GET, AT_S, answered=others)
    return judge_run(IsolateOne(), recording(made.trial(), experiment="isolate-one"))


def outcome(judgement: RunJudgement, rule: Rule) -> tuple[LabVerdict, list[tuple]]:
    """Its verdict, and the shares that are not as predicted."""
    [found] = [one for one in judgement.findings.rules if one.rule == rule.name]
    missed = [row for row in judgement.findings.availability if not row.is_as_predicted]
    return found.verdict, [(row.side, row.measured, row.predicted) for row in missed]


def test_only_isolated_node_loses_quorum() -> None:
    judgement = judged()
    assert outcome(judgement, MEASUREMENTS_MATCH_PREDICTIONS)[0] is LabVerdict.PASS
    assert quorum_intersection.RULE.name in {one.rule for one in judgement.findings.skipped_rules}


def test_quorum_success_on_isolated_node_fails() -> None:
    verdict, missed = outcome(judged(alone=True), MEASUREMENTS_MATCH_PREDICTIONS)
    assert verdict is LabVerdict.FAIL
    assert missed == [("alone", 100, 0)]


def test_unavailable_majority_fails() -> None:
    verdict, missed = outcome(judged(others=False), MEASUREMENTS_MATCH_PREDICTIONS)
    assert verdict is LabVerdict.FAIL
    assert missed == [("others", 0, 100)]

"""PR and PW are met by primaries only."""

import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action
from chaos.checkers.rules import primaries
from chaos.checkers.rules.standard import check_standard_rules
from tests.unit.chaos.experiments.recordings import Cut

MODE = ConsistencyMode(r=2, w=2, sloppy=True, pr=2, pw=2)


@pytest.mark.parametrize("action", [Action.GET, Action.PUT])
@pytest.mark.parametrize(
    ("side", "at_s", "answered", "verdict"),
    [
        pytest.param(
            "B", 15.0, True, LabVerdict.FAIL, marks=pytest.mark.violates("primaries.RULE")
        ),
        ("B", 15.0, False, LabVerdict.PASS),
        ("A", 15.0, True, LabVerdict.PASS),
        ("B", 9.995, True, LabVerdict.PASS),
        ("B", 19.995, True, LabVerdict.PASS),
    ],
)
def test_requests_may_succeed_only_where_a_primary_quorum_is_reachable(
    action, side, at_s, answered, verdict
):
    made = Cut(mode=MODE)
    made.asks(side, action, [at_s], answered=answered)
    outcome = primaries.check(made.trial())
    assert (outcome.verdict, outcome.is_safety) == (verdict, True)


@pytest.mark.parametrize(
    ("mode", "applies"), [(MODE, True), (ConsistencyMode(r=2, w=2, sloppy=True), False)]
)
def test_rule_applies_only_to_modes_with_pr_or_pw(mode, applies):
    made = Cut(mode=mode)
    made.asks("A", Action.GET, [15.0])
    assert (
        primaries.RULE.name in {one.rule for one in check_standard_rules(made.trial())}
    ) is applies


@pytest.mark.parametrize(("pr", "pw", "overlaps"), [(2, 2, True), (1, 2, False), (0, 3, False)])
def test_sloppy_quorums_overlap_only_if_primary_quorums_do(pr, pw, overlaps):
    assert ConsistencyMode(r=2, w=3, sloppy=True, pr=pr, pw=pw).has_overlapping_quorums is overlaps

"""Fixtures for the lab's unit tests."""

import inspect
from unittest.mock import patch

import pytest

from chaos.checkers.outcomes import LabVerdict, Rule
from tests.unit.chaos.rule_inventory import PRECONDITIONS, find_rules


@pytest.fixture
def instant_retries(monkeypatch):
    """The lab retries its own requests twice, without pausing."""
    monkeypatch.setattr("chaos.clusters.local.retries.PAUSES_S", (0.0, 0.0))


@pytest.fixture(autouse=True)
def verify_violates_markers(request):
    """Fail a test with a `violates` marker unless it really violates that rule."""
    if not (names := [marker.args[0] for marker in request.node.iter_markers("violates")]):
        yield
        return
    judge, judged = Rule.judge, []

    def record(*arguments, **options):
        outcome = judge(*arguments, **options)
        judged.append((outcome, inspect.currentframe().f_back.f_code))
        return outcome

    with patch.object(Rule, "judge", record):
        yield
    for name in names:
        rule = find_rules()[name]
        if isinstance(rule, Rule):  # an experiment may append a qualifier to the name
            verdicts = {
                one.verdict
                for one, _ in judged
                if one.statement.startswith(rule.statement or rule.name)
            }
        else:
            verdicts = {one.verdict for one, caller in judged if caller is rule.__code__}
        expected = LabVerdict.INVALID if name in PRECONDITIONS else LabVerdict.FAIL
        assert expected in verdicts, f"the test did not violate {name}"

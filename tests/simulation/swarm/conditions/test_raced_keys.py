"""A race in an ordinary bucket has one winner under any faults."""

from dataclasses import replace

import pytest

from tests.planted import condition_bugs as bugs
from tests.simulation.swarm.conditions.trial import ConditionsPlan, run_plan
from tests.simulation.swarm.ordering.messages import MessageFaults
from tests.simulation.swarm.ordering.plans import EVENTS

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

HOSTILE = ConditionsPlan(
    is_raced=True,
    nodes=4,
    pause_s=0.005,
    faults=MessageFaults(stranded=0.2, lost=0.1, slow=0.1, unforwarded=0.5),
)


@pytest.mark.parametrize("event", EVENTS)
def test_race_has_at_most_one_winner_under_faults(event):
    result = run_plan(0, replace(HOSTILE, events=[event] * 3))
    assert not result.violations, "\n".join([result.trace, *map(str, result.violations)])
    assert result.seen[f"event {event}"]
    assert result.seen["raced 200"]
    assert result.seen["raced 412"]


@pytest.mark.parametrize("bug", [bugs.conditions_are_sloppy, bugs.conditions_are_not_fenced])
def test_planted_bug_gives_two_winners(bug):
    plan = replace(HOSTILE, events=["cut", "freeze"] * 2)
    with bug():
        rules = (one.rule for seed in range(30) for one in run_plan(seed, plan).violations)
        assert "winners" in rules

"""Restarts never reuse a dot, and the checks detect each wrong rule for resuming an actor."""

import pytest

from tests.planted import actor_bugs
from tests.search import SEARCH
from tests.simulation.swarm.actors.events import EVENTS
from tests.simulation.swarm.actors.trial import ActorPlan, run_plan

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


def test_no_event_reuses_a_dot():
    result = run_plan(SEARCH.seed, ActorPlan(events=EVENTS))
    assert not result.violations, str(result)


@pytest.mark.parametrize(
    ("bug", "event", "rule"),
    [
        (actor_bugs.trusts_the_disk_alone, "snapshot", "reused dot"),
        (actor_bugs.confirms_a_token_twice, "snapshot", "reused dot"),
        (actor_bugs.does_not_compare_tokens, "old_ticket", "reused dot"),
        (actor_bugs.stores_tokens_on_disk, "cluster_rollback", "reused dot"),
        (actor_bugs.writes_the_ticket_before_commits_end, "failed_commit", "unsafe actor"),
        (actor_bugs.forgets_dropped_objects, "drop", "unsafe actor"),
        (actor_bugs.ignores_the_lineage, "downgrade", "unsafe actor"),
    ],
)
def test_wrong_rule_is_detected(bug, event, rule):
    with bug():
        results = (run_plan(seed, ActorPlan(events=(event,))) for seed in range(15))
        assert any(found.rule == rule for result in results for found in result.violations)

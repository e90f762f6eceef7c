"""Brief stalls cause no wrong results, and the checks detect a missing grace period."""

import pytest

from tests.search import SEARCH
from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.grace.clients import find_wrong_result
from tests.simulation.swarm.grace.plans import GracePlan
from tests.simulation.swarm.grace.trial import run_plan
from tests.simulation.swarm.onset.history import Request

pytestmark = pytest.mark.simulation

PLANS = {
    "default quorums": GracePlan(),
    "five replicas": GracePlan(nodes=8, n=5, r=3, w=3),
    "shared machines": GracePlan(nodes=6, machines=3),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_sequential_clients_get_correct_results_during_brief_stalls(name):
    result = run_plan(SEARCH.seed, PLANS[name])
    assert not result.violations, str(result)


@pytest.mark.slow
def test_large_write_does_not_wait_indefinitely_for_the_seats_of_an_earlier_one():
    plan = GracePlan(
        nodes=7, machines=6, n=5, r=3, w=3, stalls=("random_links",), value_bytes=2**20 + 1
    )
    result = run_plan(1798946006028, plan)
    assert not result.violations, str(result)


@pytest.mark.slow
def test_brief_stalls_lose_data_without_a_grace_period():
    result = run_plan(1, GracePlan(stalls=("partition",) * 6, has_grace=False))
    rules = {violation.rule.partition(" in ")[0] for violation in result.violations}
    assert rules >= {"stale read", "lost delete"}, str(result)


@pytest.mark.parametrize(
    ("verbs", "values", "outcome", "expected"),
    [
        ("put put get", (1,), Outcome.ACKNOWLEDGED, None),
        ("put put get", (0,), Outcome.ACKNOWLEDGED, "lost update"),
        ("put get get", (), Outcome.ACKNOWLEDGED, "stale read"),
        ("put delete get", (), Outcome.ACKNOWLEDGED, None),
        ("put delete get", (0,), Outcome.ACKNOWLEDGED, "lost delete"),
        ("put get", (0,), Outcome.UNKNOWN, "failed request"),
    ],
)
def test_checker_classifies_wrong_results(verbs, values, outcome, expected):
    requests = [
        Request(number=number, verb=verb, node="n1", began_s=number, outcome=outcome, values=values)
        for number, verb in enumerate(verbs.split())
    ]
    found = find_wrong_result(requests)
    assert (found and found[0]) == expected

"""Brief stalls cause no wrong results, and the checks detect a missing grace period."""

from unittest.mock import patch

import pytest

from chaos.simulation.admission_beats import AdmissionBeats
from tests.search import SEARCH
from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.engine.plan import plan_of
from tests.simulation.swarm.engine.trial import run_plan
from tests.simulation.swarm.grace.clients import find_wrong_result
from tests.simulation.swarm.grace.profile import PARTITION, RANDOM_LINKS, STALLS, SequentialClients
from tests.simulation.swarm.onset.history import Request

pytestmark = pytest.mark.simulation

CLIENTS = SequentialClients.using(
    n=3, machines=0, extra_reads=0, extra_writes=0, value_bytes=20_000
)
PLANS = {
    "default quorums": plan_of(CLIENTS, *STALLS),
    "five replicas": plan_of(CLIENTS.using(n=5), *STALLS, nodes=8),
    "shared machines": plan_of(CLIENTS.using(machines=3), *STALLS, nodes=6),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_sequential_clients_get_correct_results_during_brief_stalls(name):
    result = run_plan(SEARCH.seed, PLANS[name])
    assert not result.violations, str(result)


@pytest.mark.slow
def test_large_write_does_not_wait_indefinitely_for_the_seats_of_an_earlier_one():
    plan = plan_of(CLIENTS.using(n=5, machines=6, value_bytes=2**20 + 1), RANDOM_LINKS, nodes=7)
    with patch.object(AdmissionBeats, "schedule", lambda _: None):
        seed = next(seed for seed in range(6, 40) if run_plan(seed, plan).violations)
    result = run_plan(seed, plan)
    assert not result.violations, str(result)


@pytest.mark.slow
def test_brief_stalls_lose_data_without_a_grace_period():
    clients = CLIENTS.using(node_settings={"primary_grace_s": 0})
    result = run_plan(1, plan_of(clients, *[PARTITION] * 6))
    rules = {rule.partition(" in ")[0] for rule in result.broken_rules}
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

"""Availability from the first moment of each fault, and the checks' ability to detect failures."""

import pytest

from tests.search import SEARCH, sized
from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.engine.plan import plan_of
from tests.simulation.swarm.engine.trial import run_plan
from tests.simulation.swarm.onset.history import History, Request
from tests.simulation.swarm.onset.profile import FAULTS, TimedRequests
from tests.simulation.swarm.onset.workloads import WORKLOADS

pytestmark = pytest.mark.simulation


def run(name, *, seed=None, nodes=5, skew_ms=0, settings=None, **attributes):
    usual = {"victims": ("n3",), "duration_s": 1.5} | ({"delay_s": 0.5} if "slow" in name else {})
    workload = TimedRequests.using(skew_ms=skew_ms, node_settings=settings or {})
    plan = plan_of(workload, FAULTS[name].using(**usual | attributes), nodes=nodes)
    return run_plan(SEARCH.seed if seed is None else seed, plan)


@pytest.mark.slow
@pytest.mark.parametrize("skew_ms", sized([500], thorough=[0, 500]))
@pytest.mark.parametrize("fault", FAULTS)
def test_requests_succeed_from_the_first_moment_of_a_fault(fault, skew_ms):
    result = run(fault, skew_ms=skew_ms, victims=("n1", "n2") if fault == "partition" else ("n3",))
    assert not result.violations, str(result)
    assert all(result.seen[f"guaranteed {kind.__name__}"] for kind in WORKLOADS)


@pytest.mark.slow
def test_disabling_hedging_violates_availability_but_not_safety():
    result = run("pause", seed=1, settings={"hedge_delay_s": 0})
    rules = result.broken_rules
    assert {rule.split()[-1] for rule in rules} & {"Siblings", "LastWriteWins", "Bulk"}
    assert all(rule.startswith(("late ", "unavailable ")) for rule in rules), str(result)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "options"),
    [
        pytest.param("two-slow-links", {"nodes": 4}, id="slow links to both other primaries"),
        pytest.param(
            "partition", {"nodes": 4, "duration_s": 0.7}, id="a coordinator is briefly cut off"
        ),
        pytest.param(
            "two-slow-links",
            {"nodes": 7, "delay_s": 1.2, "skew_ms": 5000},
            id="a reply arrives while other primaries are silent",
        ),
    ],
)
def test_requests_succeed_in_a_plan_that_has_found_a_bug(fault, options):
    result = run(fault, **options)
    assert not result.violations, str(result)


@pytest.mark.thorough
def test_default_bucket_refuses_a_delete_without_a_context_or_a_primary():
    for seed in range(40):
        result = run("partition", seed=seed, victims=("n1", "n2"), skew_ms=500, duration_s=3.0)
        assert not result.violations, str(result)
        if result.seen["exempt: values to delete are unreachable"]:
            return
    pytest.fail("no delete was sent to a side without a primary")


@pytest.mark.thorough
@pytest.mark.parametrize("delay_s", [0.2, 0.5])
def test_session_read_waits_for_slow_primaries(delay_s):
    result = run("slow-node", victims=("n2", "n4"), delay_s=delay_s)
    assert not result.violations, str(result)
    assert not result.seen["exempt: session's version is unreachable"]


@pytest.mark.parametrize(
    ("verbs", "values", "merges", "expected"),
    [
        ("put put", (0, 1), True, set()),
        ("put put", (1,), True, {"lost"}),
        ("put put", (1,), False, set()),
        ("put put", (0,), False, {"lost"}),
        ("put", (0, 0), True, {"duplicated"}),
        ("put", (0, 7), True, {"failed write is visible"}),
        ("put delete", (), True, set()),
        ("put delete", (0,), True, {"resurrected"}),
        ("delete put", (), False, {"lost"}),
    ],
)
def test_history_checker_validates_a_read_after_sequential_writes(verbs, values, merges, expected):
    common = {"node": "n1", "outcome": Outcome.ACKNOWLEDGED}
    requests = [
        Request(number=number, verb=verb, began_s=number, ended_s=number + 0.1, **common)
        for number, verb in enumerate([*verbs.split(), "get"])
    ]
    history, read = History("k", frozenset(), requests), requests[-1]
    read.values = values
    freshness = history.check_freshness(read, merges=merges, skew_s=0, deletes_see_all=True)
    assert {*history.check_values(read), *freshness} == expected

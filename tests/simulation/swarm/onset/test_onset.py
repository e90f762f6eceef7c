"""Availability from the first moment of each fault, and the checks' ability to detect failures."""

import pytest

from tests.search import SEARCH, sized
from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.onset.history import History, Request
from tests.simulation.swarm.onset.plans import FAULTS, OnsetPlan, draw
from tests.simulation.swarm.onset.trial import run_plan
from tests.simulation.swarm.onset.workloads import WORKLOADS
from tests.simulation.swarm.runner import ONSET, kind_of

pytestmark = pytest.mark.simulation


@pytest.mark.slow
@pytest.mark.parametrize("skew_ms", sized([500], thorough=[0, 500]))
@pytest.mark.parametrize("fault", FAULTS)
def test_requests_succeed_from_the_first_moment_of_a_fault(fault, skew_ms):
    victims = ("n1", "n2") if fault == "partition" else ("n3",)
    result = run_plan(SEARCH.seed, OnsetPlan(fault=fault, victims=victims, skew_ms=skew_ms))
    assert not result.violations, str(result)
    assert all(result.seen[f"guaranteed {kind.__name__}"] for kind in WORKLOADS)


@pytest.mark.slow
def test_disabling_hedging_violates_availability_but_not_safety():
    result = run_plan(1, OnsetPlan(fault="pause", hedges=False))
    rules = {violation.rule for violation in result.violations}
    assert {rule.split()[-1] for rule in rules} & {"Siblings", "LastWriteWins", "Bulk"}
    assert all(rule.startswith(("late ", "unavailable ")) for rule in rules), str(result)


@pytest.mark.slow
def test_strict_write_meets_deadline_with_slow_links_to_both_primaries():
    result = run_plan(6, OnsetPlan(fault="delay_links", nodes=4))
    assert not result.violations, str(result)


@pytest.mark.slow
def test_consistent_read_is_retried_if_its_coordinator_becomes_unreachable():
    result = run_plan(
        61000,
        OnsetPlan(
            fault="partition", nodes=4, victims=("n3",), duration_s=0.7, delay_s=0.2, skew_ms=0
        ),
    )
    assert not result.violations, str(result)


@pytest.mark.slow
def test_replacing_a_coordinator_with_slow_links_is_safe():
    result = run_plan(1798775844000, OnsetPlan(fault="delay_links"))
    assert not result.violations, str(result)


@pytest.mark.slow
def test_session_read_uses_a_reply_that_arrives_while_other_primaries_are_silent():
    result = run_plan(49, OnsetPlan(fault="delay_links", nodes=7, delay_s=1.2, skew_ms=5000))
    assert not result.violations, str(result)


@pytest.mark.thorough
def test_default_bucket_refuses_a_delete_without_a_context_or_a_primary():
    plan = OnsetPlan(fault="partition", victims=("n1", "n2"), skew_ms=500)
    result = run_plan(1799524704000, plan)
    assert not result.violations, str(result)
    assert result.seen["exempt: values to delete are unreachable"]


@pytest.mark.thorough
@pytest.mark.parametrize("delay_s", [0.2, 0.5])
def test_session_read_waits_for_slow_primaries(delay_s):
    result = run_plan(920104, OnsetPlan(fault="delay_nodes", victims=("n2", "n4"), delay_s=delay_s))
    assert not result.violations, str(result)
    assert not result.seen["exempt: session's version is unreachable"]


def test_seeds_cover_every_fault_with_and_without_clock_skew():
    seeds = [seed for seed in range(6000) if kind_of(seed) == ONSET]
    assert len({(plan.fault, plan.skew_ms > 0) for plan in map(draw, seeds)}) == 2 * len(FAULTS)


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

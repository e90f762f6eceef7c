"""Updates lose nothing beside other writes and under faults, and planted bugs violate a rule."""

import pytest

from tests.planted import update_bugs as bugs
from tests.search import SEARCH, sized
from tests.simulation.swarm import runner
from tests.simulation.swarm.causal.plans import Round
from tests.simulation.swarm.updates.plans import (
    CONSISTENT_MIXES,
    EVENTS,
    FAULTS,
    MIXES,
    SEQUENCES,
    UpdatePlan,
    draw,
)
from tests.simulation.swarm.updates.trial import run_plan

pytestmark = pytest.mark.simulation

PLANS = {
    "partition": UpdatePlan(
        nodes=5, rounds=(Round("split"),), sequences=SEQUENCES, consistent_mixes=CONSISTENT_MIXES
    ),
    "upgrade": UpdatePlan(
        rounds=(Round("latency"), Round("broken_link", "upgrade")), keys=30, starts_at_level_13=True
    ),
}


def plan_for(fault, steps, **options):
    """A plan with one fault, and one mix or sequence for all keys."""
    kinds = {"mixes": (), "sequences": (steps,)} if "," in steps else {"mixes": (steps,)}
    return UpdatePlan(rounds=(Round(fault),), **kinds, **options)


DETECTIONS = {
    bugs.update_needs_no_majority: ("minority", 0, plan_for("split", "update", nodes=5, keys=12)),
    bugs.merging_update_needs_majority: (
        "unavailable",
        0,
        plan_for("split", "merging_update", nodes=5, keys=12),
    ),
    bugs.overwrite_spares_concurrent_update: (
        "sibling",
        0,
        plan_for("latency", "update put", keys=30),
    ),
    bugs.overwrite_has_no_deadline: ("lost", 1, plan_for("isolate_and_kill", "put, update")),
    bugs.cut_off_overwrite_is_not_marked: (
        "lost",
        0,
        plan_for("split", "put, update", nodes=5, keys=100),
    ),
    bugs.update_of_earlier_term_survives: (
        "sibling",
        1,
        plan_for("isolate", "update, update", keys=100),
    ),
    bugs.links_are_not_kept: ("attributes", 0, plan_for("none", "update", keys=4)),
    bugs.kept_expiry_moves: ("expiry", 0, plan_for("none", "update", keys=4)),
    bugs.touch_misses_concurrent_update: (
        "lost touch",
        0,
        plan_for("latency", "update touch", keys=30),
    ),
    bugs.kept_touch_misses_siblings: (
        "lost touch",
        0,
        plan_for("split", "merging_update merging_update touch", nodes=5),
    ),
    bugs.abandoned_overwrite_carries_on: ("lost", 0, plan_for("pause", "abandoned_put, put")),
}
"""For each bug, the rule that it violates, and a seed and plan that are known to detect it."""

SEEDS_MAX = 30
"""Any change to the nodes changes what happens in a seed, so a later one may detect the bug."""


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_updates_lose_nothing(name):
    result = run_plan(SEARCH.seed, PLANS[name])
    assert not result.violations, str(result)
    for step in ("update", "merging_update", "put", "delete", "touch"):
        assert result.seen[f"updates: {step} ok"]


@pytest.mark.slow
@pytest.mark.parametrize("offset", range(sized(1, thorough=40)))
def test_updates_lose_nothing_in_a_random_plan(offset):
    seed = SEARCH.seed + offset
    result = run_plan(seed, draw(seed))
    assert not result.violations, str(result)


@pytest.mark.slow
@pytest.mark.parametrize("bug", DETECTIONS, ids=lambda bug: bug.__name__)
def test_planted_bug_is_detected(bug):
    rule, first_seed, plan = DETECTIONS[bug]
    with bug():
        results = (run_plan(seed, plan) for seed in range(first_seed, first_seed + SEEDS_MAX))
        assert any(found.rule == rule for result in results for found in result.violations)


def test_seeds_cover_every_fault_event_mix_and_sequence():
    plans = [draw(seed) for seed in range(200)]
    rounds = [planned for plan in plans for planned in plan.rounds]
    assert {planned.fault for planned in rounds} == {*FAULTS}
    assert {planned.event for planned in rounds} == {None, *EVENTS}
    assert {mix for plan in plans for mix in plan.mixes} == {*MIXES}
    assert {mix for plan in plans for mix in plan.consistent_mixes} == {*CONSISTENT_MIXES}
    assert {steps for plan in plans for steps in plan.sequences} == {*SEQUENCES}


@pytest.mark.slow
def test_overwrite_that_waited_at_a_frozen_coordinator_supersedes_no_update():
    result = runner.run(3015, only="updates")
    assert not result.violations, str(result)

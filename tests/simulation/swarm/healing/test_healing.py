"""Stale reads end with the fault, and the checks detect planted bugs."""

import pytest

from tests.planted import healing_bugs
from tests.search import SEARCH
from tests.simulation.swarm.healing.plans import EVENTS, FAULTS, RELEASES, HealingPlan, Round, draw
from tests.simulation.swarm.healing.trial import run_plan
from tests.simulation.swarm.runner import HEALING, run

pytestmark = pytest.mark.simulation

PLANS = {
    "partition": HealingPlan(),
    "restarted targets": HealingPlan(rounds=(Round(fault="pause", event="restart_target"),)),
    "reachable holders": HealingPlan(rounds=(Round(fault="one_node_cut_off"),)),
    "moved partitions": HealingPlan(
        nodes=6,
        rounds=(Round(fault="kill", hits_all_primaries=True, event="leave", moved_nodes=2),),
    ),
    "frozen holder": HealingPlan(rounds=(Round(event="freeze_holder"),), has_tiny_filter=True),
    "slow holder": HealingPlan(rounds=(Round(event="slow_holder"),)),
    "isolated target": HealingPlan(rounds=(Round(event="isolate_target"),)),
    "stalled holders": HealingPlan(rounds=(Round(hits_all_primaries=True, event="stall_holders"),)),
    "mixed releases": HealingPlan(releases="mixed"),
    "full disks": HealingPlan(ends_with_full_disks=True),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_reads_are_fresh_while_hints_are_pending(name):
    result = run_plan(SEARCH.seed, PLANS[name])
    assert not result.violations, str(result)


@pytest.mark.slow
def test_new_primary_asks_for_hints_again_when_a_move_ends():
    result = run(72008, only=HEALING)
    assert not result.violations, str(result)


@pytest.mark.slow
def test_pending_hints_cause_stale_reads_and_lost_writes_with_the_switch_off():
    plan = HealingPlan(rounds=(Round(fault="kill"),), hints_before_reads=False)
    found = ({one.rule for one in run_plan(seed, plan).violations} for seed in range(10))
    assert any(rules >= {"stale read", "wrong value after handoff"} for rules in found)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "name"),
    [
        (healing_bugs.does_not_repeat_announcements, "restarted targets"),
        (healing_bugs.does_not_announce_later_hints, "reachable holders"),
        (healing_bugs.does_not_announce_moved_partitions, "moved partitions"),
        (healing_bugs.waits_only_for_the_coordinators_copy, "partition"),
    ],
)
def test_planted_bug_causes_a_stale_read(bug, name):
    with bug():
        results = (run_plan(seed, PLANS[name]) for seed in range(10))
        assert any(found.rule == "stale read" for result in results for found in result.violations)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "name", "rule"),
    [
        (healing_bugs.trusts_probes_alone, "slow holder", "hints delay a request"),
        (healing_bugs.gives_every_read_the_grace_period, "frozen holder", "hints delay a request"),
        (healing_bugs.gives_holders_no_grace_period, "stalled holders", "stale read"),
    ],
)
def test_planted_bug_in_the_wait_for_a_holder_is_detected(bug, name, rule):
    with bug():
        results = (run_plan(seed, PLANS[name]) for seed in range(10))
        assert any(found.rule == rule for result in results for found in result.violations)


@pytest.mark.slow
def test_planted_bug_causes_an_incomplete_listing():
    with healing_bugs.lists_despite_pending_hints():
        found = (one for seed in range(10) for one in run_plan(seed, HealingPlan()).violations)
        assert any(violation.rule == "incomplete listing" for violation in found)


def test_seeds_cover_every_fault_event_and_mix_of_releases():
    plans = [draw(seed) for seed in range(200)]
    rounds = [planned for plan in plans for planned in plan.rounds]
    assert {planned.fault for planned in rounds} == {*FAULTS}
    assert {planned.event for planned in rounds} == {None, *EVENTS}
    assert {plan.releases for plan in plans} == {*RELEASES}


@pytest.mark.slow
def test_condition_waits_for_the_stalled_holders_of_its_key():
    result = run_plan(13, draw(13))
    assert not result.violations, str(result)

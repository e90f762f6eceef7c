"""Stale reads end with the fault, and the checks detect planted bugs."""

import pytest

from tests.planted import healing_bugs
from tests.search import SEARCH
from tests.simulation.swarm.engine.plan import plan_of
from tests.simulation.swarm.engine.trial import assert_detected, run_plan
from tests.simulation.swarm.healing.faults import KILL, PARTITION, PAUSE, OneNodeCutOff
from tests.simulation.swarm.healing.profile import PendingHints

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

USUAL = PendingHints.using(
    n=3,
    machines=0,
    event=None,
    finishes_move=True,
    releases="current",
    value_bytes=20_000,
    has_tiny_filter=False,
    ends_with_full_disks=False,
)


def plan(fault=PARTITION, *, nodes=5, hits_all_primaries=False, **attributes):
    fault = fault.using(duration_s=3.0, hits_all_primaries=hits_all_primaries)
    return plan_of(USUAL.using(**attributes), fault, nodes=nodes)


PLANS = {
    "partition": plan(),
    "restarted targets": plan(PAUSE, event="restart_target"),
    "reachable holders": plan(OneNodeCutOff),
    "moved partitions": plan(KILL, nodes=6, hits_all_primaries=True, event="leave", moved_nodes=2),
    "frozen holder": plan(event="freeze_holder", has_tiny_filter=True),
    "slow holder": plan(event="slow_holder"),
    "isolated target": plan(event="isolate_target"),
    "stalled holders": plan(hits_all_primaries=True, event="stall_holders"),
    "mixed releases": plan(releases="mixed"),
    "full disks": plan(ends_with_full_disks=True),
}


@pytest.mark.parametrize("name", PLANS)
def test_reads_are_fresh_while_hints_are_pending(name):
    result = run_plan(SEARCH.seed, PLANS[name])
    assert not result.violations, str(result)


def test_pending_hints_cause_stale_reads_and_lost_writes_with_the_switch_off():
    found = (run_plan(seed, plan(KILL, hints_before_reads=False)) for seed in range(10))
    assert any(each.broken_rules >= {"stale read", "wrong value after handoff"} for each in found)


@pytest.mark.parametrize(
    ("bug", "name", "rule"),
    [
        (healing_bugs.does_not_repeat_announcements, "restarted targets", "stale read"),
        (healing_bugs.does_not_announce_later_hints, "reachable holders", "stale read"),
        (healing_bugs.does_not_announce_moved_partitions, "moved partitions", "stale read"),
        (healing_bugs.waits_only_for_the_coordinators_copy, "partition", "stale read"),
        (healing_bugs.trusts_probes_alone, "slow holder", "hints delay a request"),
        (healing_bugs.gives_every_read_the_grace_period, "frozen holder", "hints delay a request"),
        (healing_bugs.gives_holders_no_grace_period, "stalled holders", "stale read"),
        (healing_bugs.lists_despite_pending_hints, "partition", "incomplete listing"),
    ],
)
def test_planted_bug_is_detected(bug, name, rule):
    with bug():
        assert any(rule in run_plan(seed, PLANS[name]).broken_rules for seed in range(10))


def test_condition_waits_for_the_stalled_holders_of_its_key():
    bug = healing_bugs.gives_holders_no_grace_period
    assert_detected(bug, "wrong result of create", PLANS["stalled holders"])

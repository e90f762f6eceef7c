"""Quorums span machines, and the checks detect the removal of each rule that ensures it."""

import pytest

from tests.planted import machine_bugs
from tests.simulation.swarm.machines.plans import FAULTS, MOVES, SCOPES, MachinePlan, Round, draw
from tests.simulation.swarm.machines.trial import run_plan

pytestmark = pytest.mark.simulation

PLANS = {
    "fewer machines than N": MachinePlan(layout=(2, 2)),
    "stand-ins": MachinePlan(n=2, rounds=(Round(fault="kill", scope="node_of_each_machine"),)),
    "switch during a fault": MachinePlan(quorum_unit="node", rounds=(Round(switch_after_s=4),)),
    "move within a machine": MachinePlan(gateway="m1", rounds=(Round(move="replace_node"),)),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_writes_span_machines_and_are_dumped(name):
    result = run_plan(0, PLANS[name])
    assert not result.violations, str(result)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "name", "rule"),
    [
        (machine_bugs.requires_only_nodes, "fewer machines than N", "too few machines"),
        (machine_bugs.warns_by_counting_nodes, "fewer machines than N", "too few machines"),
        (machine_bugs.accepts_any_stand_in, "stand-ins", "one machine hides two copies"),
        (machine_bugs.skips_the_pending_state, "switch during a fault", "dump lacks a write"),
    ],
)
def test_wrong_rule_is_detected(bug, name, rule):
    with bug():
        results = (run_plan(seed, PLANS[name]) for seed in range(10))
        assert any(found.rule == rule for result in results for found in result.violations)


def test_seeds_cover_every_fault_and_switch_during_every_move():
    rounds = [planned for seed in range(200) for planned in draw(seed).rounds]
    faults = {(planned.fault, planned.scope) for planned in rounds}
    assert faults == {(fault, scope) for fault in FAULTS for scope in SCOPES}
    assert {planned.move for planned in rounds if planned.switch_after_s} >= {*MOVES}

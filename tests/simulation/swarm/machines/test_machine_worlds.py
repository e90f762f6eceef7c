"""Quorums span machines, and the checks detect the removal of each rule that ensures it."""

import pytest

from tests.planted import machine_bugs
from tests.simulation.swarm.engine.plan import plan_of
from tests.simulation.swarm.engine.trial import run_plan
from tests.simulation.swarm.machines.profile import ISOLATE, KILL, MachineQuorums

pytestmark = pytest.mark.simulation

USUAL = MachineQuorums.using(
    layouts=((2, 2), (2, 2, 2)),
    gateway=None,
    n=3,
    quorum_unit="machine",
    moves=(None,),
    switch_share=0,
)
ONE_MACHINE = ISOLATE.using(scopes=("machine",))
PLANS = {
    "fewer machines than N": plan_of(USUAL, ONE_MACHINE, nodes=4),
    "stand-ins": plan_of(USUAL.using(n=2), KILL.using(scopes=("node of each machine",)), nodes=6),
    "switch during a fault": plan_of(
        USUAL.using(quorum_unit="node", switch_delays_s=(4,)), ONE_MACHINE, nodes=6
    ),
    "move within a machine": plan_of(
        USUAL.using(gateway="m1", moves=("replace_node",)), ONE_MACHINE, nodes=6
    ),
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

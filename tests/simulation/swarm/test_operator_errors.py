"""The swarm generates each operator error, and detects when nodes fail to reject it."""

import traceback
from dataclasses import replace

import pytest

from dynamo.node.membership.gate import MembershipGate
from tests.simulation.support.accidents import ROLLBACKS, STRANGER
from tests.simulation.support.sides import BOTH_SIDES
from tests.simulation.swarm.cluster.plans import draw
from tests.simulation.swarm.cluster.profile import run_plan

pytestmark = pytest.mark.simulation

KINDS = (*ROLLBACKS, STRANGER, BOTH_SIDES)
FAILURES_WITHOUT_GATE = {
    "snapshot": "serves on a snapshot",
    STRANGER: "has run on a different disk",  # the real member is shut out
    BOTH_SIDES: "timeout in remove_on_both_sides",  # the smaller side never stops
}


def test_seeds_cover_every_operator_error_and_strict_reads_after_wipes():
    plans = [draw(seed) for seed in range(200)]
    assert {kind for plan in plans for kind in plan.accidents} == set(KINDS)
    assert any("wipe" in plan.troubles.kinds and plan.losses_are_noticed for plan in plans)


def describe_failures(seed, plan):
    try:
        return "\n".join(map(str, run_plan(seed, plan).violations))
    except (AssertionError, ExceptionGroup) as error:
        return describe_error(error)


def describe_error(error):
    """The runner's task groups wrap an error that a part raises."""
    if isinstance(error, ExceptionGroup):
        return "\n".join(map(describe_error, error.exceptions))
    if isinstance(error, TimeoutError):
        *_, caller, _until = traceback.extract_tb(error.__traceback__)
        return f"timeout in {caller.name}"
    if isinstance(error, AssertionError):
        return str(error)
    raise error


@pytest.mark.thorough
@pytest.mark.parametrize("kind", FAILURES_WITHOUT_GATE)
def test_operator_error_is_harmful_only_without_membership_gate(kind, monkeypatch):
    for seed in range(1000):
        plan = draw(seed)
        if kind not in plan.accidents or plan.options.nodes > 4:
            continue
        plan = replace(plan, accidents=[kind])
        with monkeypatch.context() as planted:
            planted.setattr(MembershipGate, "why_refused", lambda *_, **__: "")
            planted.setattr(MembershipGate, "must_disconnect", lambda *_: False)
            if FAILURES_WITHOUT_GATE[kind] not in describe_failures(seed, plan):
                continue
        result = run_plan(seed, plan)
        assert not result.violations
        assert result.seen[f"accident {kind}"]
        return
    pytest.fail("the swarm never noticed")

"""The swarm generates each operator error, and detects when nodes fail to reject it."""

from dataclasses import replace

import pytest

from dynamo.node.membership.gate import MembershipGate
from tests.simulation.support.accidents import ROLLBACKS, STRANGER
from tests.simulation.support.sides import BOTH_SIDES
from tests.simulation.swarm.cluster.plans import draw
from tests.simulation.swarm.cluster.trial import follow

pytestmark = pytest.mark.simulation

KINDS = (*ROLLBACKS, STRANGER, BOTH_SIDES)


def test_seeds_cover_every_operator_error_and_strict_reads_after_wipes():
    plans = [draw(seed) for seed in range(200)]
    assert {kind for plan in plans for kind in plan.accidents} == set(KINDS)
    assert any("wipe" in plan.troubles.kinds and plan.losses_are_noticed for plan in plans)


def goes_wrong(seed, plan):
    try:
        return bool(follow(seed, plan).violations)
    except (AssertionError, TimeoutError):
        return True


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["snapshot", STRANGER, BOTH_SIDES])
def test_operator_error_is_harmful_only_without_membership_gate(kind, monkeypatch):
    for seed in range(1000):
        plan = draw(seed)
        if kind not in plan.accidents or plan.options.nodes > 4:
            continue
        plan = replace(plan, accidents=[kind])
        with monkeypatch.context() as planted:
            planted.setattr(MembershipGate, "why_refused", lambda *_, **__: "")
            planted.setattr(MembershipGate, "must_disconnect", lambda *_: False)
            if not goes_wrong(seed, plan):
                continue
        result = follow(seed, plan)
        assert not result.violations
        assert result.seen[f"accident {kind}"]
        return
    pytest.fail("the swarm never noticed")

"""Transactions on objects are strictly serializable, and take effect once, under every hazard."""

from dataclasses import replace

import pytest

from tests.search import SEARCH
from tests.simulation.swarm.object_transactions.clients import MIXES
from tests.simulation.swarm.object_transactions.plans import EVENTS, ObjectPlan, draw
from tests.simulation.swarm.object_transactions.trial import run_plan
from tests.simulation.swarm.ordering.messages import MessageFaults
from tests.simulation.swarm.runner import OBJECT_TRANSACTIONS, Campaign

pytestmark = pytest.mark.simulation

CALM = ObjectPlan(mixes=MIXES[-1:], ttls_ms=(20, 500))
HOSTILE = replace(
    CALM,
    mishap_share=0.4,
    stalled=("commit", "release"),
    faults=MessageFaults(stranded=0.05, lost=0.03, slow=0.1, unforwarded=0.3),
)

WORLDS = {
    "no faults": CALM,
    "driver faults": replace(HOSTILE, events=("crash", "stutter")),
    "network faults": replace(HOSTILE, nodes=5, events=("split", "cut")),
    "housekeeping": replace(HOSTILE, events=("flush", "dump")),
    "cluster changes": replace(HOSTILE, past="upgrade", events=("move",)),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", WORLDS)
def test_transactions_on_objects_are_strictly_serializable(name):
    result = run_plan(0, WORLDS[name])
    assert not result.violations, f"{result.trace}\n{result}"
    assert result.seen["objects: transaction 200"]
    assert result.seen["objects: transaction 412"]
    assert not result.seen["transaction histories without a verdict"]


def test_seeds_cover_every_event_and_mix():
    plans = [draw(seed) for seed in range(100)]
    assert {event for plan in plans for event in plan.events} == {None, *EVENTS}
    assert {mix for plan in plans for mix in plan.mixes} == set(MIXES)


@pytest.mark.thorough
@pytest.mark.timeout(1200)
def test_invariants_hold_for_fresh_seeds():
    campaign = Campaign(first_seed=SEARCH.seed, only=OBJECT_TRANSACTIONS)
    campaign.run(120.0, trace=True)
    assert not campaign.failures, "\n\n".join(campaign.failures)

"""Transactions are strictly serializable, and leave no key locked, under every hazard."""

from dataclasses import replace

import pytest

from tests.search import SEARCH
from tests.simulation.support.chunks import small_chunks
from tests.simulation.swarm.ordering.messages import MessageFaults
from tests.simulation.swarm.runner import TRANSACTIONS, Campaign
from tests.simulation.swarm.transactions.clients import MIXES
from tests.simulation.swarm.transactions.plans import EVENTS, PASTS, TransactionPlan, draw
from tests.simulation.swarm.transactions.trial import run_plan

pytestmark = pytest.mark.simulation

CALM = TransactionPlan(mixes=MIXES[-1:], collection_types=("list", "set"), ttls_ms=(20, 500))
HOSTILE = replace(
    CALM,
    stalled=("commit", "release"),
    faults=MessageFaults(stranded=0.05, lost=0.03, slow=0.1, unforwarded=0.3),
)

WORLDS = {
    "no faults": CALM,
    "driver faults": replace(HOSTILE, events=("crash", "stutter", "abandon")),
    "network faults": replace(HOSTILE, nodes=5, events=("split", "slow_node", "cut")),
    "full disks": replace(HOSTILE, events=("fill", "evict"), padding_bytes=600),
    "housekeeping": replace(HOSTILE, events=("flush", "dump", "collect")),
    "cluster changes": replace(HOSTILE, past="upgrade", events=("move", "clock")),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", WORLDS)
def test_transactions_are_strictly_serializable(name):
    with small_chunks(24):
        result = run_plan(0, WORLDS[name])
    assert not result.violations, f"{result.trace}\n{result}"
    assert result.seen["transactions: MULTI ok"]
    assert not result.seen["transaction histories without a verdict"]


def test_seeds_cover_every_event_past_and_mix():
    plans = [draw(seed) for seed in range(100)]
    assert {event for plan in plans for event in plan.events} == {None, *EVENTS}
    assert {plan.past for plan in plans} == {None, *PASTS}
    assert {mix for plan in plans for mix in plan.mixes} == set(MIXES)


@pytest.mark.thorough
@pytest.mark.timeout(1200)
def test_invariants_hold_for_fresh_seeds():
    campaign = Campaign(first_seed=SEARCH.seed, only=TRANSACTIONS)
    campaign.run(120.0, trace=True)
    assert not campaign.failures, "\n\n".join(campaign.failures)

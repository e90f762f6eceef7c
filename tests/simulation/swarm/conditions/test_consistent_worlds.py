"""Invariants of consistent buckets hold under faults, and each planted bug violates one."""

from dataclasses import replace

import pytest

from tests.planted import condition_bugs as bugs
from tests.search import SEARCH
from tests.simulation.swarm.conditions.trial import ConditionsPlan, run_plan
from tests.simulation.swarm.ordering.messages import MessageFaults
from tests.simulation.swarm.ordering.plans import EVENTS
from tests.simulation.swarm.runner import CONDITIONS, Campaign, run

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

HOSTILE = ConditionsPlan(
    pause_s=0.005, faults=MessageFaults(stranded=0.2, lost=0.1, slow=0.1, unforwarded=0.5)
)

WORLDS = {
    **{f"event {event}": replace(HOSTILE, events=[event] * 3) for event in EVENTS},
    "past upgrade": replace(HOSTILE, past="upgrade"),
    "tombstones_collected": replace(
        HOSTILE, mixes=["create swap stale delete delete"], collects=1.0
    ),
    "consistent restore 204": replace(HOSTILE, mixes=["create restore delete get"], pause_s=0.05),
}
"""By what must have happened in them."""


def world_with(mix, **changes):
    return replace(HOSTILE, mixes=[mix], **changes)


RESTORES = world_with("create dump restore delete get")
RACING_RESTORES = world_with(
    "create restore restore delete", pause_s=0.02, commands=12, faults=MessageFaults(slow=0.3)
)
"""No message is lost, so most dumps succeed, and restores often race with creates."""

RACING_TOUCHES = replace(RACING_RESTORES, mixes=["lease touch touch get"])
STRANDED = world_with(
    "create create get",
    repairs=False,
    pause_s=0.02,
    commands=10,
    faults=MessageFaults(stranded=0.5, lost=0.15, slow=0.05, unforwarded=0.7),
)

CONVICTIONS = [
    (bugs.forwarder_tries_again, world_with("swap swap get"), 0, "linearizable"),
    (bugs.version_follows_stamp, world_with("swap stale get"), 0, "unstable"),
    (
        bugs.versions_count_writes,
        world_with("create create delete get", collects=1.0),
        1,
        "returned",
    ),
    (bugs.versions_count_writes, world_with("create swap get flush"), 0, "returned"),
    (bugs.restore_keeps_version, RESTORES, 2, "linearizable"),
    (bugs.refusal_is_not_final, STRANDED, 7, "linearizable"),
    (bugs.reads_are_not_ordered, replace(STRANDED, mixes=["swap get get"]), 0, "linearizable"),
    (bugs.bulk_puts_are_not_ordered, world_with("get bulk_put"), 0, "linearizable"),
    (bugs.bulk_deletes_are_not_ordered, world_with("swap bulk_delete"), 0, "linearizable"),
    (bugs.touches_are_not_ordered, RACING_TOUCHES, 3, "linearizable"),
    (bugs.restores_are_not_ordered, RACING_RESTORES, 1, "linearizable"),
]
"""A bug, a world, the seed that has convicted it, and the rule that it breaks."""

FURTHER_SEEDS_MAX = 30
"""Any change to the nodes changes what happens in a seed, so the next ones may stand in."""


@pytest.mark.parametrize("name", WORLDS)
def test_requests_are_linearizable_under_faults(name):
    result = run_plan(0, WORLDS[name])
    assert not result.violations, "\n".join([result.trace, *map(str, result.violations)])
    assert result.seen[name]
    assert result.seen["consistent ok"] > result.seen["consistent info"]
    assert not result.seen["consistent histories without a verdict"]


@pytest.mark.parametrize(
    ("bug", "plan", "first_seed", "rule"), CONVICTIONS, ids=[row[0].__name__ for row in CONVICTIONS]
)
def test_planted_bug_is_detected(bug, plan, first_seed, rule):
    for seed in range(first_seed, first_seed + FURTHER_SEEDS_MAX):
        with bug():
            if any(one.rule == rule for one in run_plan(seed, plan).violations):
                break
    else:
        pytest.fail(f"no world breaks the rule {rule!r}")
    assert not run_plan(seed, plan).violations


@pytest.mark.parametrize("seed", range(8))
def test_invariants_hold_under_cluster_faults(seed):
    result = run(seed, only="consistent")
    assert not result.violations, str(result)
    assert result.seen["consistent histories judged"]


@pytest.mark.thorough
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("only", [CONDITIONS, "consistent", "races"])
def test_invariants_hold_for_fresh_seeds(only):
    campaign = Campaign(first_seed=SEARCH.seed, only=only)
    campaign.run(120.0, trace=True)
    assert not campaign.failures, "\n\n".join(campaign.failures)

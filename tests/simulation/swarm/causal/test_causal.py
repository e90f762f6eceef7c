"""The default policy keeps every write under faults, and each planted bug violates a rule."""

from dataclasses import replace

import pytest

from tests.planted import causal_bugs as bugs
from tests.search import SEARCH, sized
from tests.simulation.swarm.causal.plans import (
    EVENTS,
    FAULTS,
    MIXES,
    CausalPlan,
    Round,
    draw,
)
from tests.simulation.swarm.causal.trial import run_plan

pytestmark = pytest.mark.simulation

HEALTHY = CausalPlan(nodes=3, keys=20)
SLOW_LINKS = CausalPlan(rounds=(Round("slow_links"),), quorums=("", "w=1&dw=1"))
PARTITION = CausalPlan(rounds=(Round("split"),), keys=40)
REGIONS = CausalPlan(nodes=3, rounds=(Round("region_cut"),), keys=20, has_regions=True)

PLANS = {
    "slow links": SLOW_LINKS,
    "partition": PARTITION,
    "regions": REGIONS,
    "upgrade and join": CausalPlan(
        nodes=3, rounds=(Round("kill", "upgrade"), Round("pause", "join")), keys=30
    ),
}

DETECTIONS = [
    (bugs.update_replaces_unseen_values, HEALTHY, "update", "lost"),
    (bugs.update_competes_by_time, HEALTHY, "update", "lost"),
    (bugs.missing_key_has_no_context, HEALTHY, "update", "lost"),
    (bugs.conditional_write_competes_by_time, PARTITION, "create", "lost"),
    (bugs.overwrite_ignores_its_read, SLOW_LINKS, "overwrite", "lost"),
    (bugs.overwrites_never_compete, HEALTHY, "overwrite", "conflict"),
    (bugs.overwrite_competes_in_shared_bucket, REGIONS, "overwrite", "lost"),
    (bugs.put_without_majority_competes_by_time, PARTITION, "overwrite", "lost"),
    (bugs.delete_without_majority_competes_by_time, PARTITION, "overwrite delete", "lost"),
]
"""A bug, a plan, the only mix of its keys, and the rule that the bug violates.

`test_scenarios.py` has the bugs that random plans seldom detect.
"""

SEEDS_MAX = 20
"""Any change to the nodes changes what happens in a seed, so a later one may detect the bug."""


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_default_policy_keeps_every_write(name):
    result = run_plan(SEARCH.seed, PLANS[name])
    assert not result.violations, str(result)
    assert result.seen["causal: overwrite ok"]
    assert result.seen["causal: update ok"]


@pytest.mark.slow
@pytest.mark.parametrize("offset", range(sized(1, thorough=40)))
def test_default_policy_keeps_every_write_in_a_random_plan(offset):
    seed = SEARCH.seed + offset
    result = run_plan(seed, draw(seed))
    assert not result.violations, str(result)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "plan", "mix", "rule"), DETECTIONS, ids=[row[0].__name__ for row in DETECTIONS]
)
def test_planted_bug_is_detected(bug, plan, mix, rule):
    plan = replace(plan, mixes=(mix,), session_share=0, retry_share=0)
    with bug():
        results = (run_plan(seed, plan) for seed in range(SEEDS_MAX))
        assert any(found.rule == rule for result in results for found in result.violations)


def test_seeds_cover_every_fault_event_and_mix():
    plans = [draw(seed) for seed in range(200)]
    rounds = [planned for plan in plans for planned in plan.rounds]
    assert {planned.fault for planned in rounds} == {*FAULTS}
    assert {planned.event for planned in rounds} == {None, *EVENTS}
    assert {mix for plan in plans for mix in plan.mixes} == {*MIXES}

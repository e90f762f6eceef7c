"""The default policy keeps every write under faults, and each planted bug violates a rule."""

from dataclasses import replace

import pytest

from tests.planted import causal_bugs as bugs
from tests.search import SEARCH
from tests.simulation.swarm.causal.clients import MIXES
from tests.simulation.swarm.causal.faults import FAULTS
from tests.simulation.swarm.causal.profile import QUORUMS, ROUTES, DefaultPolicy
from tests.simulation.swarm.engine.plan import Round, plan_of
from tests.simulation.swarm.engine.trial import run_plan
from tests.simulation.swarm.parts.configurations import Regions
from tests.simulation.swarm.parts.operations import Join, Upgrade

pytestmark = pytest.mark.simulation

USUAL = DefaultPolicy.using(
    mixes=MIXES,
    quorums=QUORUMS,
    routes=ROUTES,
    n_val=3,
    skew_ms=1500,
    session_share=0.2,
    retry_share=0.2,
    long_type_share=0.2,
)
HEALTHY = plan_of(USUAL.using(keys=20), nodes=3)
SLOW_LINKS = plan_of(USUAL.using(quorums=("", "w=1&dw=1")), FAULTS["slow_links"])
PARTITION = plan_of(USUAL.using(keys=40), FAULTS["split"])
REGIONS = plan_of(USUAL.using(keys=20), FAULTS["region_cut"], nodes=3, configurations=(Regions,))
SLOW_REGIONS = plan_of(USUAL.using(keys=40), FAULTS["stalls"], nodes=3, configurations=(Regions,))

PLANS = {
    "slow links": SLOW_LINKS,
    "partition": PARTITION,
    "regions": REGIONS,
    "stalls in a region": SLOW_REGIONS,
    "upgrade and join": plan_of(
        USUAL.using(keys=30),
        Round((FAULTS["kill"],), (Upgrade,)),
        Round((FAULTS["pause"],), (Join,)),
        nodes=3,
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
    (bugs.overwrite_does_not_compete_within_its_region, SLOW_REGIONS, "overwrite", "conflict"),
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
@pytest.mark.parametrize(
    ("bug", "plan", "mix", "rule"), DETECTIONS, ids=[row[0].__name__ for row in DETECTIONS]
)
def test_planted_bug_is_detected(bug, plan, mix, rule):
    workload = plan.workloads[0].using(mixes=(mix,), session_share=0, retry_share=0)
    plan = replace(plan, workloads=(workload,))
    with bug():
        results = (run_plan(seed, plan) for seed in range(SEEDS_MAX))
        assert any(found.rule == rule for result in results for found in result.violations)

"""Watches keep their guarantees through faults, and the checks detect planted bugs."""

import pytest

from tests.planted import watch_bugs
from tests.search import SEARCH, sized
from tests.simulation.support.crossing import Combination
from tests.simulation.swarm.engine.plan import Plan, Round
from tests.simulation.swarm.engine.site import Site
from tests.simulation.swarm.engine.trial import run_plan
from tests.simulation.swarm.watches import operations
from tests.simulation.swarm.watches.hardship import Hardship
from tests.simulation.swarm.watches.keys import KINDS
from tests.simulation.swarm.watches.profile import FAULTS, PROFILE, REGIONS
from tests.simulation.swarm.watches.workload import WatchedKeys

pytestmark = pytest.mark.simulation

PLAIN_WATCHES = WatchedKeys.using(
    kinds=("siblings",),
    openings=("before",),
    lengths=("usual",),
    has_backlog=False,
    has_expiry=False,
    has_slow_readers=False,
    reports_overflow=False,
    has_short_sessions=True,
    hardship=False,
    settings=Combination(),
    kind_properties={},
)

ABSENT_NODE = Hardship.using(
    has_absent_node=True,
    link_bytes_per_s=0,
    round_trip_s=0.0,
    heavy_readers=0,
    has_little_memory=False,
    has_suspend=False,
)


def during(fault, *actions):
    return Round((FAULTS[fault],) if fault else (), actions)


def plan(*rounds, nodes=5, configurations=(), **attributes):
    workloads = (PLAIN_WATCHES.using(**attributes),)
    return Plan(nodes=nodes, configurations=configurations, workloads=workloads, rounds=rounds)


PLANS = {
    "partition with a backlog": plan(
        during("partition"),
        kinds=("siblings", "strict"),
        openings=("before", "during"),
        has_backlog=True,
    ),
    "two sloppy buckets": plan(
        during("partition"),
        kinds=("siblings", "plain"),
        openings=("before", "during"),
        has_backlog=True,
    ),
    "long one-way partition": plan(
        during("one-way-partition", operations.ChangePolicy),
        kinds=("plain", "consistent"),
        lengths=("long",),
    ),
    "expiry and eviction": plan(
        during(None, operations.Evict), kinds=("cache", "siblings"), has_expiry=True
    ),
    "flush and restore": plan(
        during(None, operations.Flush), during("pause", operations.Restore), kinds=("set", "plain")
    ),
    "rebalancing": plan(
        during("wipe", operations.Join),
        during("stop", operations.ChangeReplicaCount),
        nodes=4,
        kinds=("large_set", "counter"),
        openings=("during", "after"),
    ),
    "slow readers and overflows": plan(
        during("isolation", operations.Burst), has_slow_readers=True, reports_overflow=True
    ),
    "regions": plan(during("region-outage"), nodes=3, configurations=(REGIONS,)),
    "only stand-ins": plan(
        during("partition"), openings=("during",), kind_properties={"siblings": {"n_val": 1}}
    ),
    "a node stays down": plan(hardship=ABSENT_NODE.using(has_suspend=True)),
    "little memory": plan(hardship=ABSENT_NODE.using(has_little_memory=True)),
    "slow link": plan(
        hardship=ABSENT_NODE.using(link_bytes_per_s=100_000, round_trip_s=0.3, heavy_readers=2)
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_watches_keep_their_guarantees(name):
    result = run_plan(SEARCH.seed, PLANS[name])
    assert not result.violations, str(result)


@pytest.mark.slow
@pytest.mark.parametrize("offset", range(sized(1, thorough=40)))
def test_watches_keep_their_guarantees_in_a_random_plan(offset):
    seed = SEARCH.seed + offset
    result = run_plan(seed, PROFILE.draw(seed))
    assert not result.violations, str(result)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "name", "rule"),
    [
        (watch_bugs.shows_older_states, "two sloppy buckets", "backwards"),
        (watch_bugs.follows_the_whole_scope, "partition with a backlog", "outside"),
        (watch_bugs.excludes_the_end_of_a_range, "partition with a backlog", "diverged"),
        (watch_bugs.has_no_expiry_timer, "expiry and eviction", "diverged"),
        (watch_bugs.ignores_flushes_and_properties, "flush and restore", "diverged"),
        (watch_bugs.does_not_confirm_stand_ins, "only stand-ins", "unconfirmed"),
        (watch_bugs.counts_deleted_keys, "a node stays down", "ended"),
        (watch_bugs.retries_while_a_primary_is_down, "a node stays down", "idle reads"),
        (watch_bugs.ignores_jumps_of_the_time, "a node stays down", "diverged"),
        (watch_bugs.keeps_all_deleted_keys, "little memory", "memory"),
        (watch_bugs.fetches_large_values, "slow link", "fetched"),
    ],
)
def test_planted_bug_is_detected(bug, name, rule):
    with bug():
        results = (run_plan(seed, PLANS[name]) for seed in range(10))
        assert any(found.rule == rule for result in results for found in result.violations)


def test_seeds_cover_every_fault_event_and_kind_of_bucket():
    sites = [Site(seed, PROFILE.draw(seed)) for seed in range(100)]
    names = {name for site in sites for name in site.plan.names}
    assert names >= {*FAULTS, *(operation.name for operation in operations.OPERATIONS)}
    assert {kind for site in sites for kind in WatchedKeys(site).kinds} == set(KINDS)

"""Watches keep their guarantees through faults, and the checks detect planted bugs."""

import pytest

from tests.planted import watch_bugs
from tests.search import SEARCH, sized
from tests.simulation.swarm.watches.plans import (
    EVENTS,
    FAULTS,
    KINDS,
    Hardship,
    Round,
    WatchPlan,
    draw,
)
from tests.simulation.swarm.watches.trial import run_plan

pytestmark = pytest.mark.simulation

PLANS = {
    "partition with a backlog": WatchPlan(
        kinds=("siblings", "strict"), openings=("before", "during"), has_backlog=True
    ),
    "long one-way partition": WatchPlan(
        kinds=("plain", "consistent"),
        rounds=(Round(fault="one_way", event="policy", outlasts_session=True),),
    ),
    "expiry and eviction": WatchPlan(
        kinds=("cache", "siblings"), rounds=(Round(fault="none", event="evict"),), has_expiry=True
    ),
    "flush and restore": WatchPlan(
        kinds=("set", "plain"),
        rounds=(Round(fault="none", event="flush"), Round(fault="pause", event="restore")),
    ),
    "rebalancing": WatchPlan(
        nodes=4,
        kinds=("large_set", "counter"),
        rounds=(Round(fault="wipe", event="join"), Round(fault="stop", event="n_val")),
        openings=("during", "after"),
    ),
    "slow readers and overflows": WatchPlan(
        rounds=(Round(fault="isolate", event="burst"),),
        has_slow_readers=True,
        reports_overflow=True,
    ),
    "regions": WatchPlan(nodes=3, rounds=(Round(fault="region_cut"),), has_regions=True),
    "only stand-ins": WatchPlan(
        rounds=(Round(fault="split"),), openings=("during",), properties={"siblings": {"n_val": 1}}
    ),
    "a node stays down": WatchPlan(rounds=(), hardship=Hardship(has_suspend=True)),
    "little memory": WatchPlan(rounds=(), hardship=Hardship(has_little_memory=True)),
    "slow link": WatchPlan(
        rounds=(), hardship=Hardship(link_bytes_per_s=100_000, round_trip_s=0.3, heavy_readers=2)
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_watches_keep_their_guarantees(name):
    result = run_plan(SEARCH.seed, PLANS[name])
    assert not result.violations, str(result)


@pytest.mark.slow
@pytest.mark.parametrize("offset", range(sized(4, thorough=40)))
def test_watches_keep_their_guarantees_in_a_random_plan(offset):
    seed = SEARCH.seed + offset
    result = run_plan(seed, draw(seed))
    assert not result.violations, str(result)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "name", "rule"),
    [
        (watch_bugs.shows_older_states, "partition with a backlog", "backwards"),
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
    plans = [draw(seed) for seed in range(200)]
    rounds = [planned for plan in plans for planned in plan.rounds]
    assert {planned.fault for planned in rounds} == {*FAULTS}
    assert {planned.event for planned in rounds} == {None, *EVENTS}
    assert {kind for plan in plans for kind in plan.kinds} == {*KINDS}

"""Repair finishes behind a slow link and resurrects nothing, and the checks detect planted bugs."""

import pytest

from tests.planted import transfer_bugs
from tests.search import SEARCH, sized
from tests.simulation.swarm.bottlenecks.plans import (
    DISK_EVENTS,
    EVENTS,
    FATES,
    MECHANISMS,
    RELEASES,
    BottleneckPlan,
    collection_s,
    draw,
    draw_without_clients,
)
from tests.simulation.swarm.bottlenecks.trial import run_plan

pytestmark = pytest.mark.simulation

OUTLASTS_TOMBSTONE_BYTES = 1_000_000

PLANS = {
    "small hints": BottleneckPlan(mechanism="handoff", value_bytes=4000, fates=("kept",) * 100),
    "small hints for a distant, slow disk": BottleneckPlan(
        mechanism="handoff", value_bytes=6000, fates=("kept",) * 120, delay_s=0.2, commit_s=0.4
    ),
    "anti-entropy": BottleneckPlan(fates=("kept", "expires"), delay_s=0.2),
    "three exchanges of the same small keys": BottleneckPlan(
        bytes_per_s=120_000,
        value_bytes=17_000,
        fates=("kept",) * 110,
        delay_s=0.2,
        commit_s=0.4,
        releases="mixed",
    ),
    "resets during exchanges with a distant node": BottleneckPlan(
        bytes_per_s=120_000, value_bytes=45_000, fates=("kept",) * 60, delay_s=0.2, reset_every_s=9
    ),
    "constant overwrites": BottleneckPlan(
        mechanism="live", value_bytes=150_000, fates=("overwritten", "kept"), stragglers_s_max=10
    ),
    "overwrites through a node without repairs": BottleneckPlan(
        mechanism="handoff", nodes=4, value_bytes=150_000, fates=("kept", "overwritten")
    ),
    "rebalance": BottleneckPlan(mechanism="rebalance", nodes=4, commit_s=0.4),
    "mixed releases": BottleneckPlan(
        mechanism="rebuild", value_bytes=10_000, fates=("kept",) * 40, releases="mixed"
    ),
    "read repair before the level is raised": BottleneckPlan(
        mechanism="read_repair", value_bytes=8000, fates=("kept",) * 32, releases="not_upgraded"
    ),
    "reads during a rebuild": BottleneckPlan(mechanism="rebuild", rereads=True),
    "heavy readers and a watch": BottleneckPlan(
        mechanism="handoff",
        nodes=4,
        bytes_per_s=100_000,
        value_bytes=10_000,
        fates=("kept",) * 60,
        delay_s=0.05,
        reader_count=8,
        has_watch=True,
        has_down_node=True,
    ),
    "distant readers whose replies are late": BottleneckPlan(
        mechanism="handoff",
        nodes=4,
        bytes_per_s=100_000,
        value_bytes=10_000,
        fates=("kept",) * 60,
        delay_s=0.22,
        reader_count=8,
        read_bytes=40_000,
    ),
    "bursts of small reads and resets on a distant link": BottleneckPlan(
        mechanism="handoff",
        nodes=4,
        bytes_per_s=120_000,
        value_bytes=10_000,
        fates=("kept",) * 60,
        delay_s=0.2,
        reset_every_s=6.3,
        stragglers_s_max=2.0,
        reader_count=8,
        has_watch=True,
        read_bytes=12_000,
    ),
    "resets": BottleneckPlan(mechanism="handoff", value_bytes=450_000, reset_every_s=7),
    "restarted sender": BottleneckPlan(mechanism="handoff", events=("restart_peer",)),
    "slowdown": BottleneckPlan(
        mechanism="handoff", bytes_per_s=400_000, value_bytes=6_000_000, events=("slows_down",)
    ),
    "deleted while sent": BottleneckPlan(
        mechanism="read_repair", value_bytes=OUTLASTS_TOMBSTONE_BYTES, fates=("deleted",)
    ),
    "deleted while fetched": BottleneckPlan(
        mechanism="rebuild", value_bytes=OUTLASTS_TOMBSTONE_BYTES, fates=("deleted",)
    ),
    "expired while sent": BottleneckPlan(
        mechanism="read_repair",
        value_bytes=OUTLASTS_TOMBSTONE_BYTES,
        fates=("replaced_and_expires",),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_repair_finishes_and_resurrects_nothing(name):
    for seed in range(SEARCH.seed, SEARCH.seed + sized(1, thorough=5)):
        result = run_plan(seed, PLANS[name])
        assert not result.violations, f"seed {seed}: {result}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "name", "rule"),
    [
        (transfer_bugs.does_not_hold_the_keys_of_a_write, "deleted while sent", "resurrected"),
        (transfer_bugs.does_not_hold_the_keys_of_a_write, "expired while sent", "resurrected"),
        (
            transfer_bugs.does_not_hold_the_keys_of_a_staged_reply,
            "deleted while fetched",
            "resurrected",
        ),
        (transfer_bugs.holds_keys_only_when_a_transfer_begins, "deleted while sent", "resurrected"),
        (transfer_bugs.does_not_resume_transfers, "resets", "repair stalls"),
        (transfer_bugs.never_applies_the_window, "small hints", "repair stalls"),
        (transfer_bugs.never_shrinks_the_window, "slowdown", "small requests fail"),
        (transfer_bugs.keeps_abandoned_transfers, "restarted sender", "repair stalls"),
        (transfer_bugs.queues_every_read_repair, "reads during a rebuild", "waiting bytes"),
        (
            transfer_bugs.lets_clients_bypass_the_window,
            "heavy readers and a watch",
            "repair stalls",
        ),
        (
            transfer_bugs.never_notices_that_reads_crowd_a_link,
            "distant readers whose replies are late",
            "repair stalls",
        ),
    ],
)
def test_planted_bug_is_detected(bug, name, rule):
    with bug():
        results = (run_plan(seed, PLANS[name]) for seed in range(5))
        assert any(found.rule == rule for result in results for found in result.violations)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [73065, 73184, 92017])
def test_seed_that_has_failed_before_passes(seed):
    result = run_plan(seed, draw_without_clients(seed))
    assert not result.violations, str(result)


@pytest.mark.slow
def test_repair_finishes_beside_futile_reads_only_because_they_pause():
    seed = 92015
    assert not run_plan(seed, draw(seed)).violations
    with transfer_bugs.never_pauses_futile_reads():
        result = run_plan(seed, draw(seed))
    assert "repair stalls" in {found.rule for found in result.violations}


def test_seeds_cover_competing_clients_and_a_node_that_stays_down():
    plans = [draw(seed) for seed in range(200)]
    for name in ("reader_count", "has_watch", "rereads", "has_down_node"):
        assert any(getattr(plan, name) for plan in plans), name


def test_seeds_cover_every_mechanism_fate_event_and_mix_of_releases():
    plans = [draw(seed) for seed in range(200)]
    assert {plan.mechanism for plan in plans} == {*MECHANISMS}
    assert {fate for plan in plans for fate in plan.fates} == {*FATES}
    assert {event for plan in plans for event in plan.events} == {*EVENTS, *DISK_EVENTS}
    assert {plan.releases for plan in plans} == {*RELEASES}


def test_seeds_delete_keys_whose_transfer_outlasts_a_tombstone_with_every_mechanism():
    mechanisms = {
        plan.mechanism
        for plan in map(draw, range(400))
        if "deleted" in plan.fates
        and plan.value_bytes / plan.bytes_per_s > collection_s(plan.stragglers_s_max)
    }
    assert mechanisms == {*MECHANISMS}

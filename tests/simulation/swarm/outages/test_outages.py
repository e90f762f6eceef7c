"""Invariants hold during long outages, and the checker detects planted bugs."""

import asyncio
from collections import Counter
from dataclasses import replace

import pytest

from dynamo.features.regions.node.quorums import KeyWriteQuorum
from dynamo.node.extensions.space.reclaimer import SpaceReclaimer
from tests.planted import datatype_bugs
from tests.planted.replacing import replaced
from tests.simulation.swarm import runner
from tests.simulation.swarm.outages.fixed_plans import CLUSTER, REGIONS
from tests.simulation.swarm.outages.plans import draw
from tests.simulation.swarm.outages.trial import APPLICATIONS, run_plan

pytestmark = pytest.mark.simulation

SOMETIMES = {
    *(f"outage {kind}" for kind in ("cut", "split", "down", "rolling")),
    "evicted keys read",
    "logouts where deletes win",
    "requests of large values ok",
    "requests of the cache ok",
    "resets",
    "waits",
    "windows",
}

OF_CLUSTER, OF_REGIONS = (35, 47, 103), (13, 21, 45, 121)
"""Seeds of the swarm that come upon all of that together."""

SEEDS_MAX = 20


def never_frees_space():
    return replaced(
        SpaceReclaimer, "free_space_and_sleep", lambda _: lambda _self: asyncio.sleep(1)
    )


def one_disk_is_a_quorum():
    return replaced(KeyWriteQuorum, "is_met_by", lambda _: lambda _self, holders: bool(holders))


FOUND_BY = {
    never_frees_space: ("service", replace(CLUSTER, disk_bytes=2**21)),
    datatype_bugs.overlap_is_one_life: ("windows", replace(REGIONS, applications=["limiter"])),
    datatype_bugs.resets_are_not_recorded: ("counted", replace(REGIONS, applications=["counters"])),
    datatype_bugs.a_save_is_a_new_session: (
        "logout",
        replace(REGIONS, applications=["sessions"], deletes="win"),
    ),
    one_disk_is_a_quorum: (
        "wait",
        replace(REGIONS, applications=["deliveries"], outages=["rolling"]),
    ),
}

FIRST_SEEDS = {never_frees_space: 3, datatype_bugs.overlap_is_one_life: 1}
"""Where the search starts for the bugs that seed 0 does not reveal."""


def test_seeds_cover_every_scenario_kind():
    plans = [draw(seed, regions=True) for seed in range(200)]
    assert {name for plan in plans for name in plan.applications} == set(APPLICATIONS)
    assert len({plan.eviction for plan in plans if plan.disk_bytes}) == 3
    assert any(plan.link_bytes_per_s for plan in plans)
    assert any(len(set(plan.skews_ms.values())) > 1 and not plan.outages for plan in plans)


@pytest.mark.slow
def test_invariants_hold_in_every_outage_kind():
    seen = Counter()
    for seed, regions in [(seed, False) for seed in OF_CLUSTER] + [(n, True) for n in OF_REGIONS]:
        result = runner.run(seed, regions=regions)
        assert not result.violations, f"{result.trace}\n{result}"
        seen += result.seen
    assert not SOMETIMES - seen.keys()


@pytest.mark.slow
@pytest.mark.parametrize("bug", FOUND_BY, ids=lambda bug: bug.__name__)
def test_planted_bug_violates_expected_invariant(bug):
    rule, plan = FOUND_BY[bug]
    first_seed = FIRST_SEEDS.get(bug, 0)
    for seed in range(first_seed, first_seed + SEEDS_MAX):
        with bug():
            violations = run_plan(seed, plan).violations
        if any(violation.rule == rule for violation in violations):
            assert not run_plan(seed, plan).violations
            return
    pytest.fail(f"no world of {SEEDS_MAX} breaks the rule {rule!r}")

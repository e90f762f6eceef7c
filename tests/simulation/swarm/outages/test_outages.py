"""Invariants hold during long outages, and the checker detects planted bugs."""

import asyncio

import pytest

from dynamo.features.regions.node.quorums import KeyWriteQuorum
from dynamo.node.space.reclaimer import SpaceReclaimer
from tests.planted import datatype_bugs, flush_bugs
from tests.planted.replacing import replaced
from tests.simulation.swarm.engine.plan import Plan, Round
from tests.simulation.swarm.engine.trial import assert_detected, run_plan
from tests.simulation.swarm.outages.caches import ExpiringCache
from tests.simulation.swarm.outages.deliveries import Deliveries
from tests.simulation.swarm.outages.limiters import Limiter
from tests.simulation.swarm.outages.profile import (
    APPLICATIONS,
    CUT,
    DOWN,
    REGIONS,
    REGIONS_PROFILE,
    SPLIT,
    Recovery,
    RollingOutage,
)
from tests.simulation.swarm.outages.renewals import Renewals
from tests.simulation.swarm.parts.configurations import QuietNodes
from tests.simulation.swarm.workloads.flushes import Flushes
from tests.simulation.swarm.workloads.logins import Logins
from tests.simulation.swarm.workloads.resets import Resets
from tests.simulation.swarm.workloads.script_claims import ScriptClaims

pytestmark = pytest.mark.simulation

TWO_REGIONS = REGIONS.using(others=("us",), nodes=3, skews_ms=(0,), link_bytes_per_s=0)
EXACT_RESETS = Resets.using(deletes="lose", is_loose=True)
LOGOUTS_WIN = Logins.using(deletes="win")


def in_cluster(fault, *applications, configurations=()):
    return Plan(
        nodes=3,
        configurations=(QuietNodes, *configurations),
        workloads=(Recovery, *applications),
        rounds=(Round((fault,)),),
    )


def in_regions(fault, *applications, **attributes):
    return in_cluster(fault, *applications, configurations=(TWO_REGIONS.using(**attributes),))


PLANS = {
    # name: the plan, and what must happen in it
    "partition": (
        in_cluster(SPLIT, EXACT_RESETS, Limiter, Renewals),
        {"counter-resets: resets", "limiter: windows"},
    ),
    "eviction": (
        in_cluster(DOWN, ExpiringCache.using(eviction="allkeys-random"), ScriptClaims),
        {"expiring-cache: evicted keys read"},
    ),
    "cut link": (
        in_regions(CUT, LOGOUTS_WIN, Flushes, Limiter, skews_ms=(-3000, 0, 3000)),
        {"logins: logouts where deletes win", "flushes: answered"},
    ),
    "rolling outage": (in_regions(RollingOutage, Deliveries, ScriptClaims), {"deliveries: waits"}),
    "thin link": (
        in_regions(DOWN, Deliveries, link_bytes_per_s=250_000),
        {"deliveries: large values"},
    ),
}


def never_frees_space():
    return replaced(
        SpaceReclaimer, "free_space_and_sleep", lambda _: lambda _self: asyncio.sleep(1)
    )


def one_disk_is_a_quorum():
    return replaced(KeyWriteQuorum, "is_met_by", lambda _: lambda _self, holders: bool(holders))


FOUND_BY = {
    datatype_bugs.resets_are_not_recorded: ("counted", in_regions(CUT, EXACT_RESETS)),
    datatype_bugs.overlap_is_one_life: ("windows", in_regions(CUT, Limiter.using(ttl_s=1.5))),
    datatype_bugs.a_save_is_a_new_session: ("logout", in_regions(CUT, LOGOUTS_WIN)),
    never_frees_space: (
        "unavailable",
        in_cluster(DOWN, ExpiringCache.using(eviction="noeviction")),
    ),
    one_disk_is_a_quorum: ("wait", in_regions(RollingOutage, Deliveries)),
    flush_bugs.regions_hear_later: ("flushed", in_regions(CUT, Flushes)),
    flush_bugs.never_sweeps: ("swept", in_regions(CUT, Flushes)),
}


def test_seeds_draw_every_application_and_rounds_without_an_outage():
    plans = list(map(REGIONS_PROFILE.draw, range(100)))
    assert {workload for plan in plans for workload in plan.workloads} >= set(APPLICATIONS)
    assert any(not each.faults for plan in plans for each in plan.rounds)


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_invariants_hold_during_an_outage(name):
    plan, events = PLANS[name]
    result = run_plan(1, plan)
    assert not result.violations, str(result)
    assert events <= set(+result.seen)


@pytest.mark.slow
@pytest.mark.parametrize("bug", FOUND_BY, ids=lambda bug: bug.__name__)
def test_planted_bug_violates_expected_invariant(bug):
    assert_detected(bug, *FOUND_BY[bug])

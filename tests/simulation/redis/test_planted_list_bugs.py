"""The swarm's checker detects each bug in `list_bugs.py` in a small cluster."""

import asyncio
from dataclasses import replace

import pytest

from tests.planted import list_bugs
from tests.simulation.support.redis_scenarios import THREE, cut_off
from tests.simulation.support.scenario import in_world
from tests.simulation.support.service import SETTLED_S
from tests.simulation.swarm.cluster.plans import draw_steady
from tests.simulation.swarm.keys.clients import KeyClients
from tests.simulation.swarm.keys.plans import QUEUES, KeyPlan
from tests.simulation.swarm.ordering.keys import configure_databases

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

SLOW_DISKS = replace(THREE, nodes=4, commit_s=(0.001, 0.09))
WORKERS = KeyPlan(mixes=QUEUES[:2], pause_s=2.0, has_workers=True)
SEEDS_MAX = 20


def broken_rules(seed, has_cuts):
    async def scenario(world):
        await world.start_all()
        await configure_databases(world)
        await asyncio.sleep(SETTLED_S)
        clients = KeyClients(world, replace(draw_steady(0), options=SLOW_DISKS, keys=WORKERS))
        working = asyncio.create_task(clients.run(world.loop.time() + 15))
        while has_cuts and not working.done():
            cut_off(world, [clients.rng.choice(world.names)])
            await asyncio.sleep(0.1)
            await world.end_faults()
            await asyncio.sleep(0.5)
        await working
        await world.wait_until_healthy()
        await clients.judge()
        return {violation.rule for violation in clients.violations}

    return in_world(seed, SLOW_DISKS, scenario)


@pytest.mark.sample_cases(1)
@pytest.mark.parametrize(
    ("bug", "rule", "has_cuts"),
    [
        (list_bugs.the_last_pop_stores_nothing, "linearizable", False),
        (list_bugs.all_pushes_go_to_the_end, "linearizable", False),
        pytest.param(
            list_bugs.pops_go_on_for_clients_that_have_gone,
            "gone",
            False,
            marks=pytest.mark.thorough,
        ),
        (list_bugs.waiters_are_not_woken, "asleep", False),
        pytest.param(
            list_bugs.failed_pops_had_no_effect, "linearizable", True, marks=pytest.mark.thorough
        ),
        pytest.param(
            list_bugs.pushes_run_beside_earlier_commands,
            "id before data",
            True,
            marks=pytest.mark.thorough,
        ),
    ],
)
def test_planted_bug_violates_expected_invariant(bug, rule, has_cuts):
    with bug():
        seed = next((at for at in range(SEEDS_MAX) if rule in broken_rules(at, has_cuts)), None)
    assert seed is not None
    assert not broken_rules(seed, has_cuts)

"""Without faults, no outcome is unknown, even when coordinators, floors or modes change."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import LatencyProfile
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.support.checks import Outcome
from tests.simulation.support.redis_clients import Error, send
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.ordering.pasts import LOOSE
from tests.simulation.swarm.ordering.plans import OrderingPlan

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

# With slow links, few commands keep one under way at each instant.
OPTIONS = replace(
    OrderingPlan(nodes=4).options, weather=LatencyProfile(base_s=(0.005, 0.02), spike_share=0)
)
KEYS = range(6)


async def change(world, database, properties):
    await world.call("n1", lambda it: it.bucket_properties.change(DATABASES[database], properties))


async def a_node_joins(world):
    await world.start(world.add_machine())


async def weights_change(world):
    await change_membership(world, MembershipChanges(weight={"n1": 1, "n2": 5, "n3": 1, "n4": 5}))


async def n_val_changes(world):
    for n_val in (1, 4):
        await change(world, 0, {"n_val": n_val})
        await world.wait_until_healthy()


async def another_database_is_loosened(world):
    async def write():
        for _ in range(8):
            await send(world, "n3", "SELECT 1", *(f"SET k{key} v" for key in KEYS))

    writing = asyncio.create_task(write())
    await asyncio.sleep(0.2)
    await change(world, 1, LOOSE)
    await writing


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    "event", [a_node_joins, weights_change, n_val_changes, another_database_is_loosened]
)
def test_counters_stay_exact_without_unknown_outcomes_during_handover(event, seed):
    errors, numbers = [], {key: [] for key in KEYS}

    async def happen(world):
        await asyncio.sleep(0.3)
        await event(world)
        await world.wait_until_healthy()
        await asyncio.sleep(0.3)

    async def work(world, node, command, happening):
        while not happening.done():
            replies = await send(world, node, *map(command.format, KEYS))
            errors.extend(reply for reply in replies if isinstance(reply, Error))
            for key, reply in enumerate(replies):
                numbers[key] += [reply] if isinstance(reply, int) else []
            await asyncio.sleep(0.001)

    async def scenario(world):
        await world.start_all()
        happening = asyncio.create_task(happen(world))
        clients = {"n1": "INCR k{}", "n2": "INCR k{}", "n4": "SET text{} v"}
        await asyncio.gather(happening, *(work(world, *one, happening) for one in clients.items()))

    in_world(seed, OPTIONS, scenario)
    assert not [error for error in errors if error.outcome is Outcome.UNKNOWN]
    for returned in numbers.values():
        assert sorted(returned) == [*range(1, max(returned) + 1)]

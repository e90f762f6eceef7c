"""The cluster-wide key counts that INFO reports."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.features.redis.api.services import RedisServices
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation


async def counted(world, node):
    async def count(api):
        await api.installed[RedisServices].databases.refresh_key_counts()
        return next(iter(api.installed[RedisServices].databases.counts.values()))

    return await world.ask(node, count)


@pytest.mark.slow
def test_keyspace_counts_each_key_once_and_tolerates_paused_node():
    async def scenario(world):
        await world.start_all()
        await redis(world, "n1", *(f"SET k{number} v" for number in range(200)))
        await redis(world, "n2", "DEL k0", "EXPIRE k1 1000", "EXPIRE k2 1")
        await asyncio.sleep(2)
        for node in ("n1", "n5"):
            found = await counted(world, node)
            assert (found.keys, found.expiring, found.is_estimate) == (198, 1, False)
        await asyncio.sleep(2)

        world.pause("n3")
        began_s = world.loop.time()
        found = await counted(world, "n1")
        assert world.loop.time() - began_s < 0.3
        assert (found.keys, found.is_estimate) == (pytest.approx(198, rel=0.2), True)

        await asyncio.sleep(5)  # others count its partitions now
        found = await counted(world, "n1")
        assert (found.keys, found.is_estimate) == (198, False)

    in_world(1, WorldOptions(nodes=5), scenario)

"""A client that reaches both sides of a partition keeps using the same side for a key."""

import asyncio
from itertools import permutations

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from dynamo import JSON, Client
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

TYPES = {"sloppy": {"allow_mult": True}, "consistent": {"consistent": True}}
OPTIONS = WorldOptions(nodes=5, partitions=16, cluster=ClusterConfig(bucket_types=TYPES))
KEYS = [f"k{number}" for number in range(20)]


@pytest.mark.filterwarnings("ignore:.*stand-in")
@pytest.mark.parametrize("written_after_s", [0.5, 8])
def test_client_reads_its_writes_while_other_keys_miss_quorums(written_after_s):
    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        with application(world):
            async with Client([*map(url, world.names)]) as client:
                await shop(world, *(client.bucket("b", bucket_type=t, codec=JSON) for t in TYPES))

    async def shop(world, carts, stock):
        await carts.get("fetches the placement")
        await asyncio.sleep(0.5)
        for source, target in permutations(world.names, 2):
            if (source < "n3") != (target < "n3"):
                world.network.cut(source, target, Cut.DROP)
        await asyncio.sleep(written_after_s)
        await asyncio.gather(*map(stock.get, KEYS))
        await asyncio.gather(*(carts.put(key, key) for key in KEYS))
        await asyncio.sleep(15)
        for _ in range(2):
            assert [(await carts.get(key)).value for key in KEYS] == KEYS
            await asyncio.gather(*(stock.update(key, lambda n: (n or 0) + 1) for key in KEYS))

    in_world(1, OPTIONS, scenario)

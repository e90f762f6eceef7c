"""Which nodes pass the check of load balancers while nodes are down or the network is split."""

import asyncio
from dataclasses import replace
from itertools import product

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import Options
from dynamo.api.readiness import FrontEnd
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

SETTINGS = replace(Options().settings, redis_port=6379)


async def passing(world, names):
    """The digits of the nodes that pass for HTTP, and of those that pass for Redis."""

    async def obstacles(api):
        return [
            api.readiness.why_not_ready(front_end) for front_end in (FrontEnd.HTTP, FrontEnd.REDIS)
        ]

    found = {name: await world.ask(name, obstacles) for name in names}
    return tuple("".join(name[1] for name in names if not found[name][i]) for i in (0, 1))


async def named(world):
    """For each node, the digits of those to which it sends Redis clients."""

    async def digits(api):
        return "".join(sorted(name[1] for name in api.readiness.redis_nodes()))

    return [await world.ask(name, digits) for name in world.names]


@pytest.mark.parametrize(
    ("nodes", "apart", "http", "redis"),
    [(3, "3", "12", "12"), (5, "45", "12345", "123")],
    ids=["one of three", "two of five, which have stand-ins only for HTTP"],
)
def test_the_side_of_a_split_that_lacks_a_quorum_fails_until_it_heals(nodes, apart, http, redis):
    async def scenario(world):
        await world.start_all()
        small = {f"n{digit}" for digit in apart}
        for one, other in product(sorted(small), sorted({*world.names} - small)):
            world.network.cut(one, other, Cut.DROP)
            world.network.cut(other, one, Cut.DROP)
        await asyncio.sleep(4)
        assert await passing(world, world.names) == (http, redis)
        await asyncio.sleep(2)
        assert await named(world) == [redis if one[1] in redis else "" for one in world.names]
        await world.end_faults()
        await world.all_well()
        assert await passing(world, world.names) == ("12345"[:nodes],) * 2
        await asyncio.sleep(2)
        assert await named(world) == ["12345"[:nodes]] * nodes

    in_world(1, Options(nodes=nodes, settings=SETTINGS), scenario)


def test_below_level_3_a_node_sends_redis_clients_only_to_itself():
    async def scenario(world):
        for machine in world.machines.values():
            machine.level_max = 2
        await world.start_all()
        await asyncio.sleep(3)
        assert await named(world) == ["1", "2", "3"]

    in_world(1, Options(nodes=3, settings=SETTINGS), scenario)

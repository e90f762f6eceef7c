"""Load-balancer readiness checks during node failures and network partitions."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import product

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, until
from dynamo.api.readiness import FrontEnd
from dynamo.core.ids import Key
from dynamo.errors import NotReady
from tests.simulation.support.bottleneck import delay_links
from tests.simulation.support.copies import primaries
from tests.simulation.support.redis_scenarios import run_command
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

SETTINGS = replace(WorldOptions().settings, redis_port=6379)


async def passing(world, names):
    """The digits of the nodes that pass for HTTP, and of those that pass for Redis."""

    async def passes(front_end, api):
        with suppress(NotReady):
            await api.readiness.require_ready(front_end)
            return True

    async def digits(front_end):
        passed = [name for name in names if await world.ask(name, partial(passes, front_end))]
        return "".join(name[1] for name in passed)

    return await digits(FrontEnd.HTTP), await digits(FrontEnd.REDIS)


async def named(world, names=()):
    """For each node, the digits of those to which it sends Redis clients."""

    async def digits(api):
        return "".join(sorted(name[1] for name in api.readiness.redis_nodes()))

    return [await world.ask(name, digits) for name in names or world.names]


@pytest.mark.parametrize(
    ("nodes", "apart", "http", "redis"),
    [(3, "3", "12", "12"), (5, "45", "12345", "123")],
    ids=["one of three", "two of five, which have stand-ins only for HTTP"],
)
def test_nodes_without_quorum_are_not_ready_until_network_partition_heals(
    nodes, apart, http, redis
):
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
        await world.wait_until_healthy()
        assert await passing(world, world.names) == ("12345"[:nodes],) * 2
        await asyncio.sleep(2)
        assert await named(world) == ["12345"[:nodes]] * nodes

    in_world(1, WorldOptions(nodes=nodes, settings=SETTINGS), scenario)


def test_all_nodes_stay_named_if_links_are_so_slow_that_only_coordinators_serve_in_time():
    async def scenario(world):
        await world.start_all()
        coordinator, *_ = primaries(world.node("n1"), Key(b"redis", b"0", b"k"))
        assert await run_command(world, coordinator, "INCR k") == 1
        for name in world.names:
            delay_links(world, name, 0.55)
        await asyncio.sleep(10)
        assert await named(world) == ["123"] * 3
        assert await run_command(world, coordinator, "INCR k") == 2

    in_world(1, WorldOptions(partitions=8, settings=SETTINGS), scenario)


def test_rebuilding_node_fails_readiness_only_if_a_peer_has_its_data():
    async def scenario(world):
        await world.start_all()
        world.crash("n1")  # so no rebuild can end
        for name, expected, sentinels in ("n2", "3", ["3", "3"]), ("n3", "23", ["2", "3"]):
            world.crash(name)
            world.wipe(name)
            await world.start(name)
            await until(lambda name=name: world.machines[name].is_serving, within_s=20)
            await asyncio.sleep(3)
            assert await passing(world, ["n2", "n3"]) == (expected, expected)
            assert await named(world, ["n2", "n3"]) == sentinels
            assert "rebuilt" in world.machines[name].api.readiness.why_not_ready()

    in_world(1, WorldOptions(seeds=3, partitions=8, settings=SETTINGS), scenario)


def test_gateways_do_not_count_toward_group_size_in_network_partition():
    async def scenario(world):
        await world.start_all()
        for _ in range(2):
            await world.start(world.add_machine(weight=0))
        await world.wait_until_healthy()
        for one, other in product(["n1", "n4", "n5"], ["n2", "n3"]):
            world.network.cut(one, other, Cut.REFUSE)
            world.network.cut(other, one, Cut.REFUSE)
        await asyncio.sleep(4)
        assert await named(world) == ["", "23", "23", "", ""]

    in_world(1, WorldOptions(partitions=8, settings=SETTINGS), scenario)

"""A planned stop or start costs clients nothing."""

import asyncio

import pytest

from dynamo.core.quorum import WriteQuorum
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.copies import primaries
from tests.simulation.support.links import Weather
from tests.simulation.support.redis_clients import Error, send
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sockets import RedisSocket
from tests.simulation.support.world import Options, until

pytestmark = pytest.mark.simulation

KEY = key_of("k")
CALM = Weather(base_s=(0.001, 0.004), spike_share=0)


async def start_with_sentinels(world):
    for machine in world.machines.values():
        machine.settings = {"redis_port": 6379}
    await world.start_all()
    await until(lambda: all(naming(world, one) == world.names for one in world.names), within_s=5)


def naming(world, name):
    return [node.view.me for node in world.running() if name in node.redis_addresses.ready()]


async def restart(world, name, pause_s):
    await world.call(name, lambda node: node.drain())
    await world.stop(name)
    await asyncio.sleep(pause_s)
    await world.start(name)
    await world.call(name, lambda node: node.joined())


class Server:
    """A front end that stays open unless it is stopped at the right moment."""

    def __init__(self, world, name):
        self.is_open, self._world, self._machine = True, world, world.machines[name]
        self._machine.node.servers.append(self)

    async def start(self):
        self.is_open = True

    async def stop(self):
        machine = self._machine
        is_named = naming(self._world, machine.name) or not machine.api.readiness.why_not_ready()
        self.is_open = is_named or not machine.node.serving


def test_forwarded_writes_succeed_while_their_coordinator_stops():
    async def scenario(world):
        await world.start_all()
        owners = primaries(world.node("n1"), KEY)
        outsider = next(name for name in world.names if name not in owners)
        write = asyncio.create_task(put(world, outsider, KEY, "x", WriteQuorum(n=3, w=2)))
        while not world.node(owners[0]).forwarded.at_work:  # noqa: ASYNC110
            await asyncio.sleep(0.0001)
        await world.call(owners[0], lambda node: node.drain())
        assert not world.node(owners[0]).forwarded.at_work
        assert (await put(world, outsider, KEY, "y", WriteQuorum(n=3, w=2))).acks >= 2
        await world.stop(owners[0])
        assert (await write).acks >= 2

    in_world(1, Options(nodes=5), scenario)


def test_ports_close_when_nobody_names_the_node_and_while_it_still_serves():
    async def scenario(world):
        await start_with_sentinels(world)
        server = Server(world, "n1")
        await world.call("n1", lambda node: node.drain())
        assert not server.is_open

    in_world(1, Options(partitions=8, weather=CALM), scenario)


def test_a_whole_cluster_that_stops_waits_for_no_client():
    async def scenario(world):
        await start_with_sentinels(world)
        async with asyncio.timeout(0.05):
            await asyncio.gather(*(world.call(n, lambda node: node.drain()) for n in world.names))

    in_world(1, Options(partitions=8, weather=CALM), scenario)


def test_a_subscriber_gets_messages_as_soon_as_its_restarted_node_serves():
    async def scenario(world):
        await start_with_sentinels(world)
        async with asyncio.timeout(3.7):
            await restart(world, "n1", 3)
        await RedisSocket(world, "n1").ask("SUBSCRIBE", "news")
        assert [await send(world, name, "PUBLISH news x") for name in ("n2", "n3")] == [[1], [1]]

    in_world(1, Options(partitions=8, weather=CALM), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_busy_counters_get_no_error_while_their_coordinator_restarts(seed):
    async def scenario(world):
        async def count(name):
            while not restarts.done():
                await asyncio.sleep(rng.random() * 0.03)
                replies.extend(await send(world, name, f"INCR k{rng.randrange(6)}"))

        async def restart_often():
            for _ in range(8):
                await asyncio.sleep(0.1)
                await restart(world, "n1", 0.05)

        await world.start_all()
        replies, rng, restarts = [], world.rng("clients"), asyncio.create_task(restart_often())
        await asyncio.gather(restarts, *map(count, ["n2", "n3"] * 6))
        assert not [reply for reply in replies if isinstance(reply, Error)]

    in_world(seed, Options(partitions=8, weather=CALM), scenario)

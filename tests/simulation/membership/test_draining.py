"""Planned stops and starts do not cause client errors."""

import asyncio

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.features.redis.api.databases import DATABASES
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.copies import primaries
from tests.simulation.support.redis_clients import Error, send
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sockets import RedisSocket

pytestmark = [pytest.mark.simulation, pytest.mark.core]

KEY = key_of("k")
CALM = LatencyProfile(base_s=(0.001, 0.004), spike_share=0)
FOUR = WorldOptions(
    nodes=4, partitions=8, weather=CALM, cluster=ClusterConfig(stragglers_s_max=2.0)
)


async def start_with_sentinels(world):
    for machine in world.machines.values():
        machine.settings = {"redis_port": 6379}
    await world.start_all()
    await until(lambda: all(naming(world, one) == world.names for one in world.names), within_s=5)


def naming(world, name):
    return [
        node.view.me
        for node in world.running_nodes()
        if name in node.redis_addresses.ready_addresses()
    ]


async def restart(world, name, pause_s):
    await world.call(name, lambda node: node.drain())
    await world.stop(name)
    await asyncio.sleep(pause_s)
    await world.start(name)
    await world.call(name, lambda node: node.wait_until_joined())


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
        self.is_open = is_named or not machine.node.is_serving


def test_forwarded_writes_succeed_while_their_coordinator_stops():
    async def scenario(world):
        await world.start_all()
        owners = primaries(world.node("n1"), KEY)
        outsider = next(name for name in world.names if name not in owners)
        write = asyncio.create_task(put(world, outsider, KEY, "x", WriteQuorum(n=3, w=2)))
        while not world.node(owners[0]).forwarded.in_flight:  # noqa: ASYNC110
            await asyncio.sleep(0.0001)
        await world.call(owners[0], lambda node: node.drain())
        assert not world.node(owners[0]).forwarded.in_flight
        assert (await put(world, outsider, KEY, "y", WriteQuorum(n=3, w=2))).acks >= 2
        await world.stop(owners[0])
        assert (await write).acks >= 2

    in_world(1, WorldOptions(nodes=5), scenario)


def test_draining_node_closes_client_ports_before_it_stops():
    async def scenario(world):
        await start_with_sentinels(world)
        server = Server(world, "n1")
        await world.call("n1", lambda node: node.drain())
        assert not server.is_open

    in_world(1, WorldOptions(partitions=8, weather=CALM), scenario)


def test_late_poll_replies_do_not_advertise_draining_node():
    async def scenario(world):
        await start_with_sentinels(world)
        _, replies = world.network.streams("n2", "n1")
        replies.delay_s = lambda: 1.3  # longer than the pause between two polls
        await asyncio.sleep(4)
        assert "n2" in naming(world, "n1")
        await world.call("n1", lambda node: node.drain())
        for _ in range(60):
            assert world.peer_status("n2", "n1") == "up"
            assert not naming(world, "n1")
            await asyncio.sleep(0.05)

    in_world(1, WorldOptions(partitions=8, weather=CALM), scenario)


@pytest.mark.slow
def test_leaving_node_closes_ports_and_reopens_them_if_needed_again():
    async def scenario(world):
        await start_with_sentinels(world)
        server = Server(world, "n4")
        await change_membership(world, MembershipChanges(leave=["n4"]))
        await until(lambda: not server.is_open, within_s=30)
        world.pause("n4")
        world.retire("n3")
        await asyncio.sleep(15)
        await world.call("n1", lambda node: node.removal.remove("n3", even_if_up=False))
        await asyncio.sleep(5)
        world.resume("n4")
        await until(lambda: server.is_open and "n1" in naming(world, "n4"), within_s=30)

    in_world(1, FOUR, scenario)


def test_drain_does_not_wait_when_whole_cluster_stops():
    async def scenario(world):
        await start_with_sentinels(world)
        async with asyncio.timeout(0.05):
            await asyncio.gather(*(world.call(n, lambda node: node.drain()) for n in world.names))

    in_world(1, WorldOptions(partitions=8, weather=CALM), scenario)


def test_subscriber_receives_messages_as_soon_as_restarted_node_serves():
    async def scenario(world):
        await start_with_sentinels(world)
        async with asyncio.timeout(3.7):
            await restart(world, "n1", 3)
        await RedisSocket(world, "n1").ask("SUBSCRIBE", "news")
        assert [await send(world, name, "PUBLISH news x") for name in ("n2", "n3")] == [[1], [1]]

    in_world(1, WorldOptions(partitions=8, weather=CALM), scenario)


async def restarts(world):
    for _ in range(4):
        await asyncio.sleep(0.1)
        await restart(world, "n1", 0.05)


async def leave(world):
    await change_membership(world, MembershipChanges(leave=["n4"]))
    await move_is_over(world)


async def join(world):
    await world.start(world.add_machine())
    await move_is_over(world)


async def raise_n_val(world):
    await world.call("n1", lambda node: node.bucket_properties.change(DATABASES[0], {"n_val": 4}))
    await move_is_over(world)


async def move_is_over(world):
    view = world.node("n1").view
    await until(lambda: view.placement.targets or view.placement.resizing, within_s=60)
    await until(lambda: not (view.placement.targets or view.placement.resizing), within_s=60)
    await asyncio.sleep(0.5)


@pytest.mark.slow
@pytest.mark.parametrize("work", [restarts, leave, join, raise_n_val])
@pytest.mark.parametrize("seed", range(4))
def test_increments_succeed_during_planned_maintenance(seed, work):
    async def scenario(world):
        async def count(name):
            while not working.done():
                await asyncio.sleep(rng.random() * 0.03)
                replies.extend(await send(world, name, f"INCR k{rng.randrange(6)}"))

        await world.start_all()
        replies, rng, working = [], world.rng("clients"), asyncio.create_task(work(world))
        await asyncio.gather(working, *map(count, ["n2", "n3"] * 4))
        assert {reply for reply in replies if isinstance(reply, Error)} == set()

    in_world(seed, FOUR, scenario)

"""Hedged reads: replica selection, latency with a slow or paused replica, and read repair."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.ids import encode_key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.node.calls import await_commit
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("k")
R2 = ReadQuorum(n=3, r=2)


def four_nodes(**settings):
    return WorldOptions(
        nodes=4,
        weather=LatencyProfile(base_s=(0.001, 0.001), spike_share=0),
        settings=replace(WorldOptions().settings, anti_entropy=False, **settings),
    )


async def written(world):
    """The primaries of the key, then the fourth node."""
    await world.start_all()
    await put(world, "n1", KEY, "x", WriteQuorum(n=3, w=3))
    return list(dict.fromkeys(primaries(world.node("n1"), KEY) + world.names))


async def latencies_s(world, at, reads, quorum=R2):
    found = []
    for _ in range(reads):
        began_s = world.loop.time()
        assert len(await get(world, at, KEY, quorum)) == 1
        found.append(world.loop.time() - began_s)
    return sorted(found)


def delay(world, source, target, by_s):
    link = world.network.link(source, target)
    link.draw_latency_s = lambda: type(link).draw_latency_s(link) + by_s


def asked(world, name):
    return world.node(name).stats.counters.vnode_gets


@pytest.mark.parametrize("fault", ["paused", "slow"])
@pytest.mark.parametrize(("index", "r"), [(0, 2), (3, 2), (3, 1)])
def test_hedging_keeps_latency_within_twice_baseline_p99(fault, index, r):
    async def scenario(world):
        names, quorum = await written(world), ReadQuorum(n=3, r=r)
        at, victim = names[index], names[1]
        delay(world, victim, at, -0.0008)  # so that it is the one that reads ask
        quiet_p99_s = (await latencies_s(world, at, 200, quorum))[197]
        assert asked(world, victim) > 100
        if fault == "paused":
            world.pause(victim)
        else:
            delay(world, victim, at, 0.05)
        hedged = world.sum_counters()["reads_hedged"]
        assert max(await latencies_s(world, at, 100, quorum)) <= 2 * quiet_p99_s
        assert 0 < world.sum_counters()["reads_hedged"] - hedged < 25

    in_world(2, four_nodes(), scenario)


def test_reads_prefer_fastest_peer_and_return_to_recovered_one():
    async def scenario(world):
        at, one, other, _ = await written(world)
        for quick, slow in ((one, other), (other, one)):
            delay(world, quick, at, 0.01)
            delay(world, slow, at, 0.03)
            await latencies_s(world, at, 100)
            before = asked(world, quick), asked(world, slow)
            await latencies_s(world, at, 50)
            assert asked(world, quick) - before[0] == 50
            assert asked(world, slow) - before[1] < 10

    in_world(1, four_nodes(read_repair=False), scenario)


@pytest.mark.parametrize("r", [1, 2])
def test_single_read_repairs_all_primaries(r):
    state = encode_siblings(EMPTY.write(b"a" * 8, encode_value(Value(body=b"x")), {}, 0))

    async def scenario(world):
        await written(world)
        for at in world.names:
            await latencies_s(world, at, 20, ReadQuorum(n=3, r=3))
            for indexes in ("0", "1", "2", "01", "02", "12"):
                key = key_of(at + indexes)
                names = primaries(world.node(at), key)
                for index in indexes:
                    await store(world, names[int(index)], key)
                await get(world, at, key, ReadQuorum(n=3, r=r))
                await asyncio.sleep(0.06)
                assert holders(world, key) == set(names)

    def store(world, name, key):
        merge = world.node(name).stores.objects.merge
        return world.call(
            name, lambda _: await_commit(lambda end: merge(encode_key(key), state, end))
        )

    in_world(1, four_nodes(), scenario)


def test_concurrent_requests_share_messages():
    keys = [key_of(str(number)) for number in range(100)]

    async def scenario(world):
        await world.start_all()
        peers = world.node("n1").links.peers
        before = peers.requests_out
        await asyncio.gather(
            *(put(world, "n1", key, str(key), WriteQuorum(n=3, w=3)) for key in keys)
        )
        found = await asyncio.gather(*(get(world, "n1", key, ReadQuorum(n=3, r=3)) for key in keys))
        assert [seen_in(state).values for state in found] == [{str(key)} for key in keys]
        assert peers.requests_out - before < 20

    in_world(1, WorldOptions(), scenario)

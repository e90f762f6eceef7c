"""Hedging of writes that are too large for a primary to serve before they are durable."""

import asyncio

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.sizes import USUAL_TIMEOUT_BYTES_MAX
from tests.simulation.support.asking import get, put, seen_in
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation]

OPTIONS = WorldOptions(nodes=5, partitions=8, weather=LatencyProfile(spike_share=0))
KEY = Key(b"default", b"b", b"k")
WRITE, READ = WriteQuorum(n=3, w=2), ReadQuorum(n=3, r=2)


async def start(world):
    await world.start_all()
    await put(world, "n1", KEY, "old", WriteQuorum(n=3, w=3))
    await asyncio.sleep(1)
    return primaries(world.node("n1"), KEY)


def test_large_write_is_readable_when_two_disks_stall_briefly():
    async def scenario(world):
        owners = await start(world)
        for name in owners[:2]:
            world.machines[name].stall_s = lambda: 0.8
        await put(world, owners[0], KEY, "new", WRITE, bytes_min=USUAL_TIMEOUT_BYTES_MAX)
        for name in world.names:
            assert "new" in seen_in(await get(world, name, KEY, READ)).values

    in_world(1, OPTIONS, scenario)


def test_large_write_bypasses_paused_primaries():
    async def scenario(world):
        first, *others = await start(world)
        for name in others:
            world.pause(name)
        async with asyncio.timeout(0.5):
            await put(world, first, KEY, "new", WRITE, bytes_min=USUAL_TIMEOUT_BYTES_MAX)

    in_world(1, OPTIONS, scenario)


def test_large_write_bypasses_hung_disks_after_the_replica_timeout():
    async def scenario(world):
        owners = await start(world)
        for name in owners:
            world.machines[name].stall_s = lambda: 100
        async with asyncio.timeout(OPTIONS.settings.replica_timeout_s + 0.5):
            await put(world, owners[0], KEY, "new", WRITE, bytes_min=USUAL_TIMEOUT_BYTES_MAX)

    in_world(1, OPTIONS, scenario)

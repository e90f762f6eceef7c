"""Straggler probes are bounded by time, regardless of the cluster's size and the request rate."""

import asyncio

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, with_slow_heartbeats
from dynamo.core.ids import Key
from tests.search import sized
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of
from tests.support.http_client import PLAIN

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

NODES = sized(24, thorough=100)
WRITES = 200
SINGLE_WRITE_PROBES_MAX = 20
"""Fewer than the nodes, so probing all of them even once would exceed it."""

BURST_PROBES_MAX = 100
"""Fewer than the writes, so they have to share probes."""


@pytest.mark.timeout(900)
def test_probe_traffic_is_bounded_in_a_large_cluster():
    async def scenario(world):
        await asyncio.gather(*map(world.start, world.names))
        await world.wait_until_healthy(within_s=300)
        ports, node = HttpPorts(world), world.node("n1")
        keys = [Key(b"default", b"b", b"k%d" % number) for number in range(WRITES * NODES * 2)]
        coordinator, *stalled = primaries(node, keys[0])
        keys = [key for key in keys if {*stalled} <= {*primaries(node, key)}][:WRITES]
        assert len(keys) == WRITES

        async def count_probes(written, paused):
            before = world.sum_counters()["straggler_probes"]
            for name in paused:
                world.pause(name)
            async with asyncio.timeout(0.3):
                puts = (ports.ask(coordinator, "PUT", path_of(key), PLAIN, b"v") for key in written)
                assert {reply.status for reply in await asyncio.gather(*puts)} == {204}
            await asyncio.sleep(0.5)  # probing must stop once no request is waiting
            for name in paused:
                world.resume(name)
            await asyncio.sleep(0.5)
            return world.sum_counters()["straggler_probes"] - before

        assert await count_probes(keys, paused=()) == 0
        assert 0 < await count_probes(keys[:1], stalled) <= SINGLE_WRITE_PROBES_MAX
        assert 0 < await count_probes(keys, stalled) <= BURST_PROBES_MAX

    partitions, weather = sized(32, thorough=128), LatencyProfile(spike_share=0)
    options = WorldOptions(nodes=NODES, seeds=NODES, partitions=partitions, weather=weather)
    in_world(1, with_slow_heartbeats(options), scenario)

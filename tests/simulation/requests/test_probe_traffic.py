"""Straggler probes are bounded by time, regardless of the cluster's size and the request rate."""

import asyncio

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, with_slow_heartbeats
from dynamo.core.ids import Key
from dynamo.node.peers.dispatch import RequestDispatcher
from dynamo.rpc.messages.replicas import Probe
from dynamo.settings.schema import ClusterConfig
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


@pytest.fixture
def probed(monkeypatch):
    """The receiver of each probe that any node has sent."""
    receivers, send = [], RequestDispatcher.send

    def recording_send(dispatcher, node, request, *others, **options):
        if type(request) is Probe:
            receivers.append(node)
        send(dispatcher, node, request, *others, **options)

    monkeypatch.setattr(RequestDispatcher, "send", recording_send)
    return receivers


def test_forwarded_writes_share_one_probe_of_a_paused_primary(probed):
    async def scenario(world):
        await world.start_all()
        ports, key = HttpPorts(world), Key(b"default", b"b", b"k")
        owners = primaries(world.node("n1"), key)
        entry = next(name for name in world.names if name not in owners)
        world.pause(owners[0])
        for _ in range(20):
            assert (await ports.ask(entry, "PUT", path_of(key), PLAIN, b"v")).status == 204
        assert probed.count(owners[0]) == 1
        assert world.sum_counters()["straggler_probes"] == len(probed)

    in_world(
        1, WorldOptions(nodes=5, partitions=8, weather=LatencyProfile(spike_share=0)), scenario
    )


@pytest.mark.timeout(900)
def test_probe_traffic_is_bounded_in_a_large_cluster(probed):
    async def scenario(world):
        await asyncio.gather(*map(world.start, world.names))
        await world.wait_until_healthy(within_s=300)
        ports, node = HttpPorts(world), world.node("n1")
        keys = [Key(b"siblings", b"b", b"k%d" % number) for number in range(WRITES * NODES * 2)]
        coordinator, *stalled = primaries(node, keys[0])
        keys = [key for key in keys if {*stalled} <= {*primaries(node, key)}][:WRITES]
        assert len(keys) == WRITES

        async def count_probes(written, paused):
            probed.clear()
            for name in paused:
                world.pause(name)
            async with asyncio.timeout(0.3):
                puts = (ports.ask(coordinator, "PUT", path_of(key), PLAIN, b"v") for key in written)
                assert {reply.status for reply in await asyncio.gather(*puts)} == {204}
            await asyncio.sleep(0.5)  # probing must stop once no request is waiting
            for name in paused:
                world.resume(name)
            await asyncio.sleep(0.5)
            return len(probed)

        assert await count_probes(keys, paused=()) == 0
        assert 0 < await count_probes(keys[:1], stalled) <= SINGLE_WRITE_PROBES_MAX
        assert 0 < await count_probes(keys, stalled) <= BURST_PROBES_MAX

    partitions, weather = sized(32, thorough=128), LatencyProfile(spike_share=0)
    cluster = ClusterConfig(bucket_types={"siblings": {"allow_mult": True}})
    options = WorldOptions(
        nodes=NODES, cluster=cluster, seeds=NODES, partitions=partitions, weather=weather
    )
    in_world(1, with_slow_heartbeats(options), scenario)

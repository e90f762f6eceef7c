"""A simulated cluster of five nodes, in which a test cuts off the primaries of one key."""

import asyncio
from dataclasses import replace

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of
from tests.support.http_client import PLAIN

OPTIONS = WorldOptions(
    nodes=5,
    partitions=8,
    weather=LatencyProfile(spike_share=0),
    cluster=ClusterConfig(bucket_types={"siblings": {"allow_mult": True}}),
)
GRACE_S = 1.0


class KeyUnderTest:
    """One key of a running cluster. `took_s` is the duration of the last request."""

    def __init__(self, world, bucket_type):
        key = Key(bucket_type, b"b", b"k")
        self.key = key
        self.world, self._ports, self._path = world, HttpPorts(world), path_of(key)
        self.primaries = [*primaries(world.node("n1"), key)]
        self.others = [name for name in world.names if name not in self.primaries]

    async def ask(self, node, method, body=b"", query="", headers=PLAIN):
        began_s = self.world.loop.time()
        reply = await self._ports.ask(node, method, self._path + query, headers, body)
        self.took_s = self.world.loop.time() - began_s
        return reply

    def isolate(self, side, for_s=10):
        for inside in side:
            for outside in sorted({*self.world.names} - {*side}):
                self.world.network.cut(inside, outside, Cut.STALL)
                self.world.network.cut(outside, inside, Cut.STALL)
        self.world.loop.call_later(for_s, self.world.network.heal_all)


def with_key(scenario, bucket_type=b"default", *, excused=(), **settings):
    async def run(world):
        await world.start_all()
        await asyncio.sleep(1)
        await scenario(KeyUnderTest(world, bucket_type))

    options = replace(OPTIONS, settings=replace(OPTIONS.settings, **settings))
    in_world(1, options, run, excused=excused)

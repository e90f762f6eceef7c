"""Five simulated nodes with one bucket, for scripted scenarios of watches."""

import asyncio
import json
from itertools import product

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world
from tests.simulation.support.watching import WatchConnection
from tests.simulation.swarm.conditions.http_ports import HttpPorts

BUCKET = "/types/watched/buckets/b"
JSON = {"Content-Type": "application/json"}


class Scene:
    """The cluster and its clients.

    Attributes:
        primaries: the first three nodes in the preference list of the key `k`.
        others: the other two nodes.
    """

    def __init__(self, world):
        self.world = world
        self.primaries = self.primaries_of("k")
        self.others = [name for name in world.names if name not in self.primaries]
        self._ports = HttpPorts(world)

    def primaries_of(self, name):
        return primaries(self.world.node("n1"), Key(b"watched", b"b", name.encode()))

    async def watch(self, node, query="key=k"):
        """Open a watch, and leave time for its first events."""
        connection = await WatchConnection.open(node, f"{BUCKET}/watch?{query}")
        await asyncio.sleep(0.5)
        return connection

    async def ask(self, node, method, path, document=None):
        """Send a request that must succeed, and leave time for its events."""
        body = json.dumps(document).encode() if document else b""
        reply = await self._ports.ask(node, method, f"{BUCKET}/{path}", JSON, body)
        if reply.status not in (200, 204):
            raise RuntimeError(f"{method} {path} failed: {reply}")
        await asyncio.sleep(0.1)

    async def put(self, node, value, name="k", query=""):
        await self.ask(node, "PUT", f"keys/{name}/versions{query}", {"value": value})

    def cut_off(self, *side, mode=Cut.REFUSE):
        for one, other in product(side, self.world.names):
            if other not in side:
                self.world.network.cut(one, other, mode)
                self.world.network.cut(other, one, mode)

    async def heal(self, wait_s=3):
        self.world.network.heal_all()
        await asyncio.sleep(wait_s)

    def disable_repairs(self):
        """No replica then stores a missed write later, which would be reported as a change."""
        self.world.switch_repairs({"hinted_handoff": False, "anti_entropy": False})


def play(story, *, seed=1, **properties):
    """Run `story(scene)` in a bucket with these properties. By default, it has siblings."""
    options = WorldOptions(
        nodes=5,
        seeds=5,
        partitions=8,
        weather=LatencyProfile(spike_share=0),
        cluster=ClusterConfig(bucket_types={"watched": {"allow_mult": True, **properties}}),
    )

    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        await asyncio.sleep(1)
        with application(world):
            await story(Scene(world))

    in_world(seed, options, scenario)

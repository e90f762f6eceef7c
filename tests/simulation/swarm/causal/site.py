"""The clusters of a simulation, as its clients and its operator see them."""

import asyncio
from itertools import count

from chaos.simulation.world import World, until
from tests.simulation.regions.globe import Globe
from tests.simulation.support.checks import Violation
from tests.simulation.support.upgrades import at_previous_level
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.onset.trial import wait_for_recovery

BUCKET = "causal"
BUCKET_PATH = f"/buckets/{BUCKET}"
EXPECTED_STATUSES = (0, 200, 204, 300, 404, 412, 503)
COMMON_SKEW_MS_MAX = 1500


class Site:
    """One cluster, or two that share the bucket. Faults and events affect the first.

    Attributes:
        worlds: by the name of their region.
        stopped: the nodes that clients avoid.
        violations: the responses that no fault explains.
    """

    def __init__(self, world, seed, plan):
        self.world = world
        self.globe = Globe(world, seed) if plan.has_regions else None
        self.worlds = {world.options.prefix: world}
        self.stopped = set()
        self.violations = []
        self.now_s = world.loop.time
        self.new_value = count(1).__next__
        self._plan = plan
        self._ports = {}

    async def start(self):
        start = at_previous_level if self._plan.starts_at_previous_level else World.start_all
        if self.globe is None:
            await start(self.world)
        else:
            await asyncio.gather(self.globe.found("eu", start), self.globe.found("us", start))
            await self.globe.link("eu", "us")
            self.worlds = self.globe.worlds
        for region, world in self.worlds.items():
            self._ports[region] = HttpPorts(world)
            if self._plan.n_val != 3:
                await self._set_n_val(world)
        if self.globe is not None:
            await self.globe.share("eu", "us", bucket_type="default", bucket=BUCKET)
        for world in self.worlds.values():
            self._skew_clocks(world)
        await self.settle()

    def _skew_clocks(self, world):
        """TTLs require most clocks to agree, so only a minority can be far ahead."""
        rng = world.rng("clocks")
        outliers = rng.sample(world.names, (len(world.names) - 1) // 2)
        for name in world.names:
            limit_ms = self._plan.skew_ms
            if name not in outliers:
                limit_ms = min(limit_ms, COMMON_SKEW_MS_MAX)
            world.set_clock(name, rng.randint(0, limit_ms))

    async def _set_n_val(self, world):
        body = b'{"props": {"n_val": %d}}' % self._plan.n_val
        headers = {"Content-Type": "application/json"}
        reply = await self.ask(world.names[0], "PUT", f"{BUCKET_PATH}/props", headers, body)
        assert reply.status == 204, reply
        await until(lambda: not world.describe_disagreements(), within_s=120, every_s=0.1)

    def choose_node(self, rng, regions):
        names = self.worlds[rng.choice(regions)].names
        return rng.choice([name for name in names if name not in self.stopped])

    async def ask(self, node, method, path, headers=None, body=b""):
        reply = await self._ports[node.rstrip("0123456789")].ask(node, method, path, headers, body)
        self.world.trace.note_readable_event(f"{method} {path} at {node}: {reply.status}")
        # A retry is rejected if an earlier attempt may be the reason why its condition fails.
        is_rejected_retry = reply.status == 409 and (headers or {}).get("X-Dynamo-Attempt", 1) > 1
        if reply.status not in EXPECTED_STATUSES and not is_rejected_retry:
            text = f"{method} at {node}: {reply.status} {reply.body!r:.300}"
            self.violations.append(Violation(rule="rejected", key=path, text=text))
        return reply

    async def settle(self):
        """Wait until every write has reached all its replicas, in every region."""
        for _ in range(2):  # a write may be in progress until the nodes have reconnected
            await asyncio.sleep(1)
            for world in self.worlds.values():
                await wait_for_recovery(world)
        if self.globe is not None:
            await self.globe.wait("eu", "us")
            await self.globe.wait("us", "eu")
            await asyncio.sleep(1)

"""Further regions, and what operators do to them."""

import asyncio
import math
from contextlib import suppress
from dataclasses import replace
from itertools import permutations

from chaos.simulation.process import ProcessDied
from dynamo.core.ids import Bucket
from dynamo.errors import DynamoError
from tests.simulation.regions.globe import LINK_PORT, Globe, Tap
from tests.simulation.swarm.engine.part import OneOf, Part
from tests.simulation.swarm.engine.site import RECOVERY_S_MAX
from tests.simulation.swarm.parts.operations import Operation

SHARED_DATABASE = b"15"


class Regions(Part):
    """The main cluster is the region `eu`. It shares every bucket that its workloads can spare.

    A workload's bucket cannot be shared if it relies on linearizability.

    Attributes:
        others: the names of the other regions.
        nodes: the size of each of those.
        shared_types: the bucket types that are shared, in addition to each workload's `shares`.
        skews_ms: all clocks of a region are ahead by one of these.
        link_bytes_per_s: the bandwidth from each region to each other; 0 for no limit.
    """

    name = "regions"
    weight = 0.7
    node_settings = {"link_port": LINK_PORT}
    others = ("us",)
    nodes = 3
    shared_types = ("redis", "default", "siblings", "counters", "sets")
    skews_ms = (0,)
    link_bytes_per_s = 0

    def configure(self, options):
        return replace(super().configure(options), prefix="eu")

    def prepare_machines(self, world):
        site = self.site
        site.globe = globe = site.globe or Globe(world, site.seed)
        world.region_wire = lambda wire: Tap(wire, globe)
        globe.worlds[world.options.prefix] = world
        globe.spread()
        skew_ms = self.rng.choice(self.skews_ms)
        for machine in world.machines.values():
            machine.skew_ms += skew_ms

    async def set_up(self):
        globe = self.site.globe
        await globe.adopt(eu=self.world)
        await asyncio.gather(*map(self.add_region, self.others))
        await self.link_and_share()
        await globe.serving(*self.site.region_names)
        for pair in permutations(globe.worlds, 2) if self.link_bytes_per_s else ():
            globe.narrow(*pair, self.link_bytes_per_s)

    async def add_region(self, name):
        site = self.site
        world = site.add_cluster(name, self.nodes)
        self.prepare_machines(world)
        level = min(node.view.level for node in self.world.running_nodes())
        for machine in world.machines.values():
            machine.level_max = level
        await world.start_all()
        for workload in site.workloads:
            if workload.properties and workload.bucket in workload.shares:
                await site.set_properties(workload.bucket, workload.properties, world.names[0])
        await site.globe.adopt(**{name: world})
        site.regions.append(world)

    async def link_and_share(self):
        """Run the commands that link all regions and share the buckets. They can be repeated."""
        site = self.site
        names = site.region_names
        await site.globe.link(*names)
        for bucket, options in self._shares().items():
            bucket_type, name = (part.decode() for part in bucket)
            await site.globe.share(
                *names, at=names, bucket_type=bucket_type, bucket=name, **options
            )

    def _shares(self):
        site = self.site
        uses_redis = any(workload.bucket_type == "redis" for workload in site.workloads)
        uses_redis |= "eviction" in site.plan.names
        shares = {}
        for name in self.shared_types:
            bucket = SHARED_DATABASE if name == "redis" and uses_redis else b""
            shares[Bucket(name.encode(), bucket)] = {"claims": "each"}
        for workload in site.workloads:
            shares.update(workload.shares)
        return shares


class RegionOperation(Operation):
    """An operator who finishes the job, even if a fault makes some commands fail."""

    needs = (Regions,)
    duration_s = OneOf(0.5, 3.0, 8.0, 20.0)

    async def insist(self, command, *arguments):
        async with asyncio.timeout(RECOVERY_S_MAX):
            while True:
                with suppress(DynamoError, ProcessDied):
                    return await command(*arguments)
                await asyncio.sleep(1)


class PauseReplication(RegionOperation):
    """The other regions pause their links to one region, which must not affect any request."""

    name = "pause-replication"
    weight = 0.3

    async def act(self):
        names = self.site.region_names
        paused, *others = self.rng.sample(names, len(names))
        for state in ("paused", "linked"):
            for name in others:
                await self.insist(self.site.globe.turn, name, paused, state)
                await asyncio.sleep(self.rng.uniform(0, 3))
            await asyncio.sleep(self.duration_s if state == "paused" else 0)
        return bool(others)


class AddRegion(RegionOperation):
    name = "add-region"

    async def act(self):
        if len(self.site.globe.worlds) > 2 or not self.site.regions:
            return False
        regions = self.site.part("regions")
        await regions.add_region("asia")
        await self.insist(regions.link_and_share)
        return True


class LoseRegion(RegionOperation):
    """The other regions remove `us`. It keeps running, and can later be reached again."""

    name = "lose-region"
    conflicts = {"lose-disk": "two losses may take all copies of a write"}

    async def act(self):
        site = self.site
        globe = site.globe
        if "us" not in site.region_names:
            return False
        asked_s = site.now_s()
        lags_ms = [other.lag_ms for other in (await self.insist(globe.status, "us")).regions]
        # A region that is still being filled is no place for the writes of the lost one.
        is_known = lags_ms and None not in lags_ms
        site.lost_regions["us"] = asked_s - max(lags_ms) / 1000 if is_known else -math.inf
        site.regions.remove(globe.worlds["us"])
        for name in site.region_names:
            globe.cut(name, "us")
        await asyncio.sleep(self.duration_s)
        for name in site.region_names:
            await self.insist(self._remove_at, name)
            await asyncio.sleep(self.rng.uniform(0, 5))
        for name in site.region_names:
            globe.heal(name, "us")
        return True

    async def _remove_at(self, name):
        states = {other.name: other.state for other in (await self.site.globe.status(name)).regions}
        if states["us"] != "removed":
            await self.site.globe.turn(name, "us", "removed")

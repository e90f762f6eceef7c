"""Redis applications during a few outages, each of which outlasts many TTLs."""

import asyncio
from dataclasses import replace

from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.engine.workload import Workload
from tests.simulation.swarm.outages.caches import ExpiringCache
from tests.simulation.swarm.outages.deliveries import Deliveries
from tests.simulation.swarm.outages.limiters import Limiter
from tests.simulation.swarm.outages.renewals import Renewals
from tests.simulation.swarm.parts import faults
from tests.simulation.swarm.parts.configurations import COLD_COUNTS, ColdCaches, QuietNodes
from tests.simulation.swarm.parts.regions import Regions
from tests.simulation.swarm.workloads.flushes import Flushes
from tests.simulation.swarm.workloads.logins import Logins
from tests.simulation.swarm.workloads.resets import Resets
from tests.simulation.swarm.workloads.script_claims import ScriptClaims

LONG = {"region": OneOf("eu", "us", "asia"), "duration_s": OneOf(12.0, 17.0, 22.0)}

DOWN = faults.Kill.using(scopes=("node",), is_silent=OneOf(False, True), **LONG)
SPLIT = faults.Partition.using(scopes=("half",), weight=2, **LONG)
CUT = faults.RegionOutage.using(weight=2, one_way_share=0, **LONG)


class RollingOutage(faults.Series):
    """Some nodes of a region are down. When they return, another fails, and perhaps the link."""

    name = "rolling-outage"
    weight = 1
    region = LONG["region"]
    duration_s = LONG["duration_s"]

    async def last(self):
        *first, last = self.rng.sample(self.world.names, self.rng.choice((2, 3, 3, 3)))
        await self.step(DOWN, 0.6 * self.duration_s, first)
        steps = [self.step(DOWN, 0.4 * self.duration_s, [last])]
        if self.site.regions and self.rng.random() < 0.8:
            steps.append(self.step(CUT, 0.4 * self.duration_s, ()))
        await asyncio.gather(*steps)


class Recovery(Workload):
    """Clients work for some seconds before and after each outage.

    recovers  By the end of that time, every node serves again.
    """

    name = "recovery"
    lead_s = OneOf(1.0, 3.0, 5.0)
    aftermath_s = OneOf(6.0, 9.0)

    async def run(self):
        await self.site.round.has_ended.wait()
        for world in self.site.worlds:
            for name in world.names:
                if not world.machines[name].is_serving:
                    self.report("recovers", name, "the node does not serve after the outage")


REGIONS = Regions.using(
    others=OneOf(*[("us",)] * 5, ("us", "asia")),
    nodes=OneOf(3, 3, 4),
    shared_types=(),
    skews_ms=OneOf((0,), range(-3000, 3001, 1000)),
    link_bytes_per_s=OneOf(*[0] * 6, 250_000, 1_000_000),
)

APPLICATIONS = (Limiter, ScriptClaims, Logins, Renewals, Resets, Deliveries, Flushes, ExpiringCache)

PROFILE = Profile(
    nodes=(3, 3, 4, 5),
    configurations=Choice((ColdCaches,), counts=COLD_COUNTS, always=(QuietNodes,)),
    workloads=Choice(APPLICATIONS, counts=(3, 4), always=(Recovery,)),
    faults=Choice((SPLIT, DOWN, RollingOutage)),
    rounds=(1, 1, 2),
)

REGIONS_PROFILE = replace(
    PROFILE,
    nodes=(3, 3, 4),
    configurations=Choice((ColdCaches,), counts=COLD_COUNTS, always=(REGIONS, QuietNodes)),
    faults=Choice((CUT, DOWN, RollingOutage), counts=(0, 1, 1, 1, 1, 1)),
)

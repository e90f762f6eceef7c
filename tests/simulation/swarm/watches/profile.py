"""Clients watch keys during one or two faults, while an operator changes what reads return."""

import asyncio

from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.parts import faults
from tests.simulation.swarm.parts.regions import Regions
from tests.simulation.swarm.watches.operations import OPERATIONS
from tests.simulation.swarm.watches.workload import WatchedKeys

REGIONS = Regions.using(shared_types=(), conflicts={"leave": "a region has only three nodes"})


class Stop(faults.Kill):
    """The nodes shut down as an operator would stop them."""

    name = "stop"

    def begin(self):
        self.killed = self.running_victims()
        self.undo.push_async_callback(self.restart)

    async def last(self):
        await asyncio.gather(*map(self.world.stop, self.killed))
        await super().last()


class Wipe(faults.Kill):
    """Unlike `LoseDisk`, it ends before the rebuild, so that watches can open during that."""

    name = "wipe"
    loses_data = True
    excused = frozenset({"key listing failed"})

    def begin(self):
        super().begin()
        for node in self.killed:
            self.world.wipe(node)


def variant(fault, *scopes, **attributes):
    """The fault ends during the writes, unless the workload makes it last."""
    usual = {"scopes": scopes, "duration_s": OneOf(0.3, 1.2, 2.4), "weight": 1}
    return fault.using(**usual | attributes)


SOME_NODES = ("node", "minority", "all but two")

FAULTS = {
    fault.name: fault
    for fault in (
        variant(faults.Partition, "half", weight=3),
        variant(faults.Partition, "node", name="isolation"),
        variant(faults.OneWayPartition, "half"),
        variant(faults.Pause, *SOME_NODES),
        variant(faults.Kill, *SOME_NODES),
        variant(Stop, *SOME_NODES),
        variant(Wipe, "node"),
        variant(faults.RegionOutage, needs=(REGIONS,), one_way_share=0, weight=0.4),
    )
}

PROFILE = Profile(
    nodes=(4, 5, 5),
    configurations=Choice((REGIONS,), counts=(*[0] * 12, 1)),
    workloads=Choice((WatchedKeys,)),
    faults=Choice(tuple(FAULTS.values()), counts=(0, *[1] * 9)),
    operations=Choice(OPERATIONS, counts=(0, 1, 1)),
    rounds=(1, 1, 2),
)

"""Short faults in and between two or three regions, while operators change the regions."""

from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.parts import faults, operations, regions
from tests.simulation.swarm.parts.configurations import COLD_COUNTS, ColdCaches, QuietNodes
from tests.simulation.swarm.regions.clients import RegionClients

DURATION_S = OneOf(0.4, 2.0, 9.0, 19.0)
ANYWHERE = {"region": OneOf("eu", "us", "asia"), "duration_s": DURATION_S}
ONE_NODE = {"scopes": ("node",), "weight": 0.3, **ANYWHERE}

REGIONS = regions.Regions.using(
    others=OneOf(("us",), ("us",), ("us", "asia")),
    nodes=OneOf(3, 4),
    shared_types=(),
    skews_ms=(0, 0, -4000, 4000),
)

FAULTS = (
    faults.RegionOutage.using(weight=1, **ANYWHERE),
    faults.PartialRegionOutage.using(weight=1, **ANYWHERE),
    faults.Kill.using(is_silent=OneOf(False, True), **ONE_NODE),
    faults.Pause.using(**ONE_NODE),
    faults.Partition.using(**ONE_NODE),
    faults.LoseDisk.using(**ONE_NODE),
)

OPERATIONS = (
    regions.PauseReplication.using(weight=3),
    regions.AddRegion,
    regions.LoseRegion,
    operations.Join,
    operations.Leave,
)

PROFILE = Profile(
    nodes=(3, 4),
    configurations=Choice((ColdCaches,), counts=COLD_COUNTS, always=(REGIONS, QuietNodes)),
    workloads=Choice((RegionClients,)),
    faults=Choice(FAULTS, counts=(1, 1, 2)),
    operations=Choice(OPERATIONS, counts=(0, 1)),
    rounds=(3,),
)

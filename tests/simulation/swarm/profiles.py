"""The named selections of parts, which `--only NAME` runs."""

import importlib
from dataclasses import replace
from pathlib import Path

from tests.simulation.swarm.causal import profile as causal
from tests.simulation.swarm.cluster import profile as cluster
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.engine.workload import Workload
from tests.simulation.swarm.grace import profile as grace
from tests.simulation.swarm.healing import profile as healing
from tests.simulation.swarm.late import profile as late
from tests.simulation.swarm.machines import profile as machines
from tests.simulation.swarm.neighbours import profile as neighbours
from tests.simulation.swarm.onset import profile as onset
from tests.simulation.swarm.outages import profile as outages
from tests.simulation.swarm.parts import operations
from tests.simulation.swarm.parts.configurations import CONFIGURATIONS
from tests.simulation.swarm.parts.faults import FAULTS
from tests.simulation.swarm.parts.operations import DumpAndRestore
from tests.simulation.swarm.parts.regions import PauseReplication
from tests.simulation.swarm.regions import profile as regions
from tests.simulation.swarm.retries import profile as retries
from tests.simulation.swarm.updates import profile as updates
from tests.simulation.swarm.watches import profile as watches


def _find_workloads():
    """Every `Workload` with a name that a file in `workloads/` defines."""
    found = []
    for path in sorted(Path(__file__).with_name("workloads").glob("*.py")):
        module = importlib.import_module(f"tests.simulation.swarm.workloads.{path.stem}")
        for value in vars(module).values():
            is_own_class = isinstance(value, type) and value.__module__ == module.__name__
            if is_own_class and issubclass(value, Workload) and value.name:
                found.append(value)
    return tuple(found)


WORKLOADS = _find_workloads()
OPERATIONS = (*operations.OPERATIONS, PauseReplication)

MIXED = Profile(
    configurations=Choice(CONFIGURATIONS, counts=(0, 1, 1, 2, 2, 3)),
    workloads=Choice(WORKLOADS, counts=(1, 2, 2, 3)),
    faults=Choice(FAULTS, counts=(0, 1, 1, 1, 2, 2)),
    operations=Choice(OPERATIONS, counts=(0, 0, 0, 1, 1, 2)),
)
"""Crosses every part with every other."""

PARTS = (*CONFIGURATIONS, *WORKLOADS, *FAULTS, *OPERATIONS)


def _named(*names):
    by_name = {part.name: part for part in PARTS}
    return tuple(by_name[name] for name in names)


PROFILES = {
    "mixed": MIXED,
    "brief": replace(MIXED, workloads=Choice(WORKLOADS), faults=Choice(FAULTS), rounds=(1,)),
    "causal": causal.PROFILE,
    **cluster.PROFILES,
    "dumps": Profile(
        configurations=Choice(_named("mixed-n_val", "uneven-links", "cold-caches"), (0, 0, 1)),
        workloads=Choice(
            _named("redis-transfers", "http-transfers"), (0, 0, 1), always=_named("redis-batches")
        ),
        faults=Choice(
            tuple(
                fault.using(duration_s=OneOf(0.3, 1.5, 4.0))
                for fault in FAULTS
                if fault.is_in_cluster
            ),
        ),
        operations=Choice(
            _named("join", "leave", "flush", "change-n_val"),
            counts=(0, 0, 1),
            always=(DumpAndRestore.using(dump_count=4),),
        ),
    ),
    "grace": grace.PROFILE,
    "healing": healing.PROFILE,
    "late": late.PROFILE,
    "machines": machines.PROFILE,
    "neighbours": neighbours.PROFILE,
    "onset": onset.PROFILE,
    "outages": outages.PROFILE,
    "region-outages": outages.REGIONS_PROFILE,
    "regions": regions.PROFILE,
    "retries": retries.PROFILE,
    "updates": updates.PROFILE,
    "watches": watches.PROFILE,
    "resends": Profile(
        configurations=Choice(_named("mixed-n_val", "slow-links", "skewed-clocks"), (0, 0, 1)),
        workloads=Choice(_named("resent-objects", "resent-increments"), (1, 2)),
        faults=Choice(_named("kill", "power-off", "blackout", "slow-disk", "partition"), (1, 2)),
    ),
    "serializable": Profile(
        configurations=Choice(_named("mixed-n_val", "slow-links", "skewed-clocks"), (0, 0, 1)),
        workloads=Choice(
            _named("redis-appends", "http-appends", "redis-transfers", "http-transfers")
        ),
        faults=Choice(
            tuple(
                fault.using(duration_s=OneOf(0.3, 1.5, 4.0))
                for fault in FAULTS
                if fault.is_in_cluster
            ),
            counts=(1, 1, 2),
        ),
        operations=Choice(_named("join", "leave", "change-n_val"), counts=(0, 0, 0, 1)),
        rounds=(5,),
    ),
}

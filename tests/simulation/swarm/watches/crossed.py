"""Registers the properties and settings that the watch swarm draws (`support/crossing.py`)."""

from tests.simulation.swarm.engine.site import Site
from tests.simulation.swarm.watches.profile import PROFILE
from tests.simulation.swarm.watches.workload import FEATURE, WatchedKeys

__all__ = ["FEATURE", "combinations_of"]


def combinations_of(seed):
    workload = WatchedKeys(Site(seed, PROFILE.draw(seed)))
    return [workload.settings, *map(workload.combination_of, workload.kinds)]

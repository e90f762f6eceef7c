"""Registers the properties and settings that the watch swarm draws (`support/crossing.py`)."""

from tests.simulation.swarm.watches.plans import FEATURE, draw

__all__ = ["FEATURE", "combinations_of"]


def combinations_of(seed):
    plan = draw(seed)
    return [plan.settings, *map(plan.combination_of, plan.kinds)]

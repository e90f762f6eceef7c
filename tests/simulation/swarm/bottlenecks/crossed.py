"""The bucket properties and settings with which slow transfers are crossed."""

from tests.simulation.swarm.bottlenecks.plans import FEATURE, draw

__all__ = ["FEATURE", "combinations_of"]


def combinations_of(seed):
    return [draw(seed).combination]

"""The properties and settings that round trips of `/versions` draw (`support/crossing.py`)."""

import random

from dynamo.core.expiry.ttl import TTL_S_MAX
from tests.simulation.support.crossing import ENTRIES, PROPERTIES, Feature

FEATURE = Feature(
    values={"ttl_s": (20_000, TTL_S_MAX)},
)

BUCKET_COUNT = 4


def combinations_of(seed):
    """The settings of a cluster, followed by the properties of each of its buckets."""
    rng = random.Random(f"{seed}/round trips")
    combinations = [FEATURE.draw(rng, among=ENTRIES - PROPERTIES)]
    for _ in range(BUCKET_COUNT):
        # Otherwise, few buckets would be consistent, or have a default TTL with jitter.
        fixed = FEATURE.draw(rng, among={"consistent"})
        fixed = FEATURE.draw(rng, fixed.values, among={"ttl_s", "ttl_jitter"}, probability=0.6)
        combinations.append(FEATURE.draw(rng, fixed.values, among=PROPERTIES))
    return combinations

"""The clocks, randomness, network and counters that the parts of a node share, as one value."""

import random
from collections.abc import Callable
from typing import NamedTuple

from dynamo.node.calls import Send
from dynamo.node.stats import Counters


class Host(NamedTuple):
    """The clocks, randomness, messages and counters of one node.

    Attributes:
        clock_s: the loop's clock, for deadlines and ages.
        stopwatch_s: an exact clock, for latencies.
        wall_ms: the time of day.
        cluster_ms: the time by which values expire.
        rng: the source of all randomness.
        send: sends a request to a node, also to this one.
        counters: count what the parts do.
    """

    clock_s: Callable[[], float]
    stopwatch_s: Callable[[], float]
    wall_ms: Callable[[], int]
    cluster_ms: Callable[[], int]
    rng: random.Random
    send: Send
    counters: Counters

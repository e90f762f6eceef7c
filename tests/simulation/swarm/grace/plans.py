"""Turns a seed into the plan for a simulation with stalls shorter than the grace period."""

import random
from dataclasses import dataclass

from dynamo.core.sizes import USUAL_TIMEOUT_BYTES_MAX

STALLS = ("pause", "partition", "isolate", "inbound", "outbound", "random_links")


@dataclass(frozen=True, slots=True, kw_only=True)
class GracePlan:
    """One simulation.

    Attributes:
        machines: how many machines the nodes share; 0 gives each node its own.
        r: at least a majority of `n`, as is `w`.
        stalls: the kinds of stall, in the order in which they occur.
        value_bytes: the size of the values in the `LargeValues` workload.
        has_grace: false sets `primary_grace_s` to 0.
    """

    nodes: int = 5
    machines: int = 0
    n: int = 3
    r: int = 2
    w: int = 2
    stalls: tuple[str, ...] = STALLS
    value_bytes: int = 20_000
    has_grace: bool = True


def draw(seed):
    """The plan for a seed."""
    rng = random.Random(f"{seed}/grace")
    n = rng.choice((1, 2, 3, 3, 3, 3, 4, 5))
    nodes = max(3, n + rng.choice((0, 1, 2, 2, 3, 4)))
    majority = n // 2 + 1
    r, w = (rng.choice((majority, rng.randint(majority, n))) for _ in range(2))
    return GracePlan(
        nodes=nodes,
        machines=rng.choice((0, 0, rng.randint(2, nodes - 1))),
        n=n,
        r=r,
        w=w,
        stalls=tuple(rng.choices(rng.sample(STALLS, 3), k=5)),
        value_bytes=rng.choice((2_000, 20_000, 300_000, USUAL_TIMEOUT_BYTES_MAX + 1)),
    )

"""Turns a seed into the plan for a simulation with a single fault."""

import random
from dataclasses import dataclass

NODE_FAULTS = ("kill", "power_off", "pause", "slow_disk", "hang_disk", "fill_disk")
NETWORK_FAULTS = (
    "partition",
    "cut_link",
    "cut_one_way",
    "delay_nodes",
    "delay_link",
    "delay_links",
)
BUSY_CONDITIONS = ("busy_disks", "busy_links", "busy_processors")
"""These slow down all nodes equally, so there is nothing to route around."""

FAULTS = (*NODE_FAULTS, *NETWORK_FAULTS, *BUSY_CONDITIONS)


@dataclass(frozen=True, slots=True, kw_only=True)
class OnsetPlan:
    """One simulation.

    Attributes:
        fault: the name of a method of `Fault`.
        victims: the faulty nodes, or one side of the faulty links.
        delay_s: the latency of a slow disk, or of a slow link in each direction.
        skew_ms: the maximum difference between wall clocks.
        hedges: false sets `hedge_delay_s` to 0.
    """

    fault: str
    nodes: int = 5
    victims: tuple[str, ...] = ("n3",)
    duration_s: float = 1.5
    delay_s: float = 0.5
    skew_ms: int = 0
    hedges: bool = True

    @property
    def is_calm(self):
        return self.fault in BUSY_CONDITIONS


def draw(seed):
    """The plan for a seed. Odd seeds have clock skew."""
    rng = random.Random(f"{seed}/onset")
    nodes = rng.choice((4, 5, 5, 5, 7))
    names = [f"n{number + 1}" for number in range(nodes)]
    return OnsetPlan(
        fault=rng.choice(FAULTS),
        nodes=nodes,
        victims=tuple(rng.sample(names, rng.choice((1, 1, 2)))),
        duration_s=rng.choice((0.7, 1.5, 3.0, 6.0)),
        delay_s=rng.choice((0.2, 0.5, 1.2)),
        skew_ms=rng.choice((50, 500, 5000)) if seed % 2 else 0,
    )

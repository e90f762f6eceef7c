"""Turns a seed into the plan for a simulation in which client requests arrive late or twice."""

import random
from dataclasses import dataclass

OUTAGES = ("client link", "node network", "freeze")
HOUR_MS = 3_600_000
CLOCK_SKEWS_MS = ((), (HOUR_MS,), (-HOUR_MS,), (HOUR_MS,) * 5, (-HOUR_MS,) * 5)
"""If all nodes have the same skew, it is the client's clock that is wrong."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LatePlan:
    """One simulation.

    Attributes:
        outages: the kind and duration in seconds of each outage in which clients abandon writes.
        coordinator_freezes_s: the duration of each freeze that interrupts forwarded writes.
        resent_writes: the number of writes that are delivered twice.
        sends_keys: false makes the clients resend writes without the retry headers.
        clock_skews_ms: the skews of the first nodes while a proxy delays writes.
    """

    nodes: int = 3
    outages: tuple[tuple[str, float], ...] = tuple((kind, 2.5) for kind in OUTAGES)
    coordinator_freezes_s: tuple[float, ...] = ()
    resent_writes: int = 40
    sends_keys: bool = True
    clock_skews_ms: tuple[int, ...] = ()


def draw(seed):
    """The plan for a seed."""
    rng = random.Random(f"{seed}/late")
    return LatePlan(
        nodes=rng.choice((3, 3, 4, 5)),
        outages=tuple((kind, rng.choice((2.1, 2.5, 7.0))) for kind in rng.sample(OUTAGES, 2)),
        coordinator_freezes_s=(rng.choice((2.1, 2.9, 2.9, 7.0)),),
        clock_skews_ms=rng.choice(CLOCK_SKEWS_MS),
    )

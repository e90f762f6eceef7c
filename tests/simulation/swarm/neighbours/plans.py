"""Turns a seed into the plan for a simulation of a light application beside a heavy job."""

import random
from dataclasses import dataclass

PROTOCOLS = ("http", "redis")
JOBS = ("small", "multi-key", "large", "large multi-key", "stalled upload")
ENDINGS = ("close", "reset", "half-close", "late half-close", "timeout", "deadline")
FAULTS = ("freeze", "stall", "dead replica", "frozen replica", "slow replica")


@dataclass(frozen=True, slots=True, kw_only=True)
class NeighbourPlan:
    """One simulation.

    Attributes:
        protocols: those that the job uses. The application uses both.
        jobs: the kinds of request that the job sends.
        endings: how the job's clients treat half of their requests. They await the others normally.
        faults: these occur one after the other, and the load lasts until the last has ended.
        clients: the number of the job's connections.
        in_flight_max: the setting `requests_in_flight_max`.
        has_lag: whether the event loop lags. If not, windows grow, and requests wait for memory.
    """

    nodes: int = 3
    protocols: tuple[str, ...] = PROTOCOLS
    jobs: tuple[str, ...] = JOBS
    endings: tuple[str, ...] = ENDINGS
    faults: tuple[str, ...] = ()
    clients: int = 20
    in_flight_max: int = 4096
    has_lag: bool = True


def draw(seed):
    """The plan of a seed."""
    rng = random.Random(f"neighbours {seed}")
    return NeighbourPlan(
        nodes=rng.choice((3, 3, 4)),
        protocols=tuple(rng.sample(PROTOCOLS, rng.randint(1, 2))),
        jobs=tuple(rng.sample(JOBS, rng.randint(1, 3))),
        endings=tuple(rng.sample(ENDINGS, rng.randint(2, 4))),
        faults=tuple(rng.sample(FAULTS, rng.choice((0, 1, 1, 1, 2)))),
        clients=rng.choice((12, 20)),
        in_flight_max=rng.choice((20, 4096, 4096)),
        has_lag=rng.random() < 0.75,
    )

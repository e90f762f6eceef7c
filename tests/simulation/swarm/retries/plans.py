"""Turns a seed into the plan for a simulation in which clients retry their writes."""

import random
from dataclasses import dataclass

FAULTS = ("kill", "power_off", "freeze", "partition", "cut", "restart", "move", "join")


@dataclass(frozen=True, slots=True, kw_only=True)
class RetriesPlan:
    """One simulation.

    Attributes:
        faults: methods of `Faults`, in the order in which they occur.
        mishap_share: the fraction of attempts that are delayed, abandoned or lose their response.
        reuses_lanes: idempotency keys share their second half, as in the Python client.
        sends_keys: false makes the clients resend writes without the retry headers.
    """

    nodes: int = 5
    faults: tuple[str, ...] = FAULTS
    mishap_share: float = 0.4
    reuses_lanes: bool = True
    sends_keys: bool = True


def draw(seed):
    """The plan for a seed."""
    rng = random.Random(f"{seed}/retries")
    return RetriesPlan(
        nodes=rng.choice((3, 4, 5, 5)),
        faults=tuple(rng.choices(rng.sample(FAULTS, 2), k=3)),
        mishap_share=rng.choice((0.1, 0.4, 0.6)),
        reuses_lanes=rng.random() < 0.5,
    )

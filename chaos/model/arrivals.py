"""When requests are due, in an open loop: by a plan drawn before, whatever the cluster does. Pure.

A client that sends its next request when the last one is answered hides an outage: while it waits
it asks nothing, so a minute without an answer counts as one failure (Tene's "coordinated
omission"). Here a minute without an answer is a minute's worth of requests.
"""

from collections.abc import Iterator
from itertools import count
from random import Random

from chaos.model.recording import LATE, Trial

OVERFULL = "the lab had too many requests under way"
"""The error of an arrival that was never sent: the lab's failure and not the store's."""

LATE_S_MAX = 2.0
"""If a request was sent later than this, the load was not the planned one."""


def evenly(rate_hz: float, rng: Random) -> Iterator[float]:
    """Arrivals at equal distances, for ever; the first somewhere within one distance.

    Args:
        rate_hz: arrivals a second.
        rng: draws the first; so that several streams of one rate do not all arrive at once.

    Yields:
        Seconds since the beginning.
    """
    phase = rng.random()
    return ((phase + number) / rate_hz for number in count())


def poisson(rate_hz: float, rng: Random) -> Iterator[float]:
    """Arrivals that know nothing of each other, as those of many people, for ever.

    Args:
        rate_hz: arrivals a second, on average.
        rng: draws each distance.

    Yields:
        Seconds since the beginning.
    """
    at_s = 0.0
    while True:
        at_s += rng.expovariate(rate_hz)
        yield at_s


def unlike_plan(trial: Trial) -> str:
    """Why the load was not the planned one, which proves nothing about the store; "" if it was."""
    given_up = sum(operation.error == OVERFULL for operation in trial.operations)
    if given_up:
        return f"{given_up} of {len(trial.operations)} requests were never sent: {OVERFULL}"
    late_s = trial.head.figures.get(LATE, 0.0)
    if late_s > LATE_S_MAX:
        return (
            f"a request was sent {late_s:.1f} s late, of {LATE_S_MAX:g} s: the machine is too busy"
        )
    return ""

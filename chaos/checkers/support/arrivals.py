"""Schedules requests for an open-loop load: their times do not depend on the responses. Pure.

A client that waits for each response before sending its next request hides an outage: it sends
nothing while it waits, so a minute without a response counts as one failure (Tene's "coordinated
omission"). With an open loop, that minute counts as a minute's worth of requests.
"""

from collections.abc import Iterator
from itertools import count
from random import Random

from chaos.checkers.recordings.recording import LATE, OVERFULL, Trial

LATE_S_MAX = 2.0
"""If a request was sent later than this, the load was not the planned one."""


def even_arrivals(rate_hz: float, rng: Random) -> Iterator[float]:
    """Evenly spaced times, in seconds. A random offset staggers streams that have the same rate."""
    phase = rng.random()
    return ((phase + number) / rate_hz for number in count())


def poisson_arrivals(rate_hz: float, rng: Random) -> Iterator[float]:
    """The times of a Poisson process, in seconds, with `rate_hz` arrivals a second on average."""
    at_s = 0.0
    while True:
        at_s += rng.expovariate(rate_hz)
        yield at_s


def describe_load_deviation(trial: Trial) -> str:
    """Why the load differed from its plan, which makes the trial invalid; "" if it did not."""
    given_up = sum(not operation.was_sent for operation in trial.operations)
    if given_up:
        return f"{given_up} of {len(trial.operations)} requests were never sent: {OVERFULL}"
    late_s = trial.head.figures.get(LATE, 0.0)
    if late_s > LATE_S_MAX:
        return (
            f"the machine was overloaded: the lab fell {late_s:.1f} s behind schedule (limit"
            f" {LATE_S_MAX:g} s)"
        )
    return ""

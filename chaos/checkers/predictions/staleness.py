"""Predicts how often a read returns the latest write (probabilistically bounded staleness).

After Bailis, Venkataraman, Franklin, Hellerstein and Stoica, "Probabilistically Bounded Staleness
for Practical Partial Quorums" (VLDB 2012). This is a Monte Carlo simulation of their WARS model,
from measured delays:

    W  until a write can be read at a replica         R  until a read reaches a replica
    A  from there until the coordinator has its ack   S  from there until the reply is back

A read at time t after the acknowledgement is consistent if one of the replicas that reply in time
had the write when the read arrived. This store differs from the model as follows:

* A replica returns and acknowledges only durable data, so W includes the commit and A does not.
* A read queries the R replicas that have recently been fastest, whereas the model queries all
  replicas and takes the first R replies. These are the same replicas if the links' latencies differ
  by more than their jitter.
* The write's coordinator responds to its client, and the read may go to another coordinator. These
  two hops add to the time since the write's quorum was met: `to_client_s` and `from_client_s`.

The model ignores read repair by earlier reads, and correlated delays, such as those of a busy
machine or of a connection that delivers in order. Delays must be measured under the load for which
staleness is predicted: a message that queues behind others waits longer than its link's set delay.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np
from numpy.typing import NDArray

Seconds = NDArray[np.float64]
"""Samples of one delay."""

NO_TIME: Final[Seconds] = np.zeros(1)
"""The zero delay of a message from a node to itself."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class WriteDelays:
    """A write's delays: to each replica (W in the WARS model), back (A), and on to the client."""

    outward_s: Sequence[Seconds]
    return_s: Sequence[Seconds]
    w: int
    to_client_s: Seconds = field(default_factory=lambda: NO_TIME)


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class ReadDelays:
    """A read's delays: from the client, to each replica (R in the WARS model), and back (S)."""

    outward_s: Sequence[Seconds]
    return_s: Sequence[Seconds]
    r: int
    from_client_s: Seconds = field(default_factory=lambda: NO_TIME)


class VisibilityCurve:
    """The chance of a consistent read, by the time since the acknowledgement."""

    def __init__(self, visible_after_s: Seconds) -> None:
        """Takes, for each simulated write, the earliest time at which a read saw it."""
        self._visible_after_s = np.sort(visible_after_s)

    @property
    def trials(self) -> int:
        return len(self._visible_after_s)

    def consistent_read_chance(self, after_s: float) -> float:
        """The chance, 0 to 1, that a read `after_s` after the acknowledgement shows the write."""
        return int(np.searchsorted(self._visible_after_s, after_s, side="right")) / self.trials


def simulate_visibility(
    writing: WriteDelays, reading: ReadDelays, rng: np.random.Generator, *, trials: int = 20_000
) -> VisibilityCurve:
    """Simulate writes and reads with delays drawn from the samples.

    With 20,000 trials, the sampling error is within 0.4 percentage points.
    """
    there_s = _drawn(writing.outward_s, rng, trials)
    acknowledged_s = np.sort(there_s + _drawn(writing.return_s, rng, trials), axis=0)
    head_start_s = (
        acknowledged_s[writing.w - 1]
        + _drawn([writing.to_client_s], rng, trials)[0]
        + _drawn([reading.from_client_s], rng, trials)[0]
    )
    came_s = _drawn(reading.outward_s, rng, trials)
    back_s = came_s + _drawn(reading.return_s, rng, trials)
    until_s = np.sort(back_s, axis=0)[reading.r - 1]
    visible_s = there_s - head_start_s  # at each replica, counted from the start of the read
    return VisibilityCurve(_earliest(visible_s - came_s, back_s <= until_s))


def _drawn(samples: Sequence[Seconds], rng: np.random.Generator, trials: int) -> Seconds:
    """Draw delays from the samples: a row for each replica, a column for each simulated write."""
    return np.stack([rng.choice(own, trials) for own in samples])


def _earliest(needed_s: Seconds, answers: NDArray[np.bool_]) -> Seconds:
    """For each simulated write, the least `needed_s` among the replicas that reply to the read."""
    earliest_s: Seconds = np.where(answers, needed_s, np.inf).min(axis=0)
    return earliest_s

"""Decides when requests are due and what they do. Pure.

Closed loop: a request is due whenever a connection is free. This shows the highest throughput, but
a stalled server delays the next requests, so few of them show the stall. Open loop: requests are
due at fixed instants, and their latency counts from there, so a stall shows in full (Tene's
"coordinated omission").
"""

from collections import deque
from random import Random
from typing import NamedTuple, Protocol

TICK_S = 0.001
"""The resolution of timers. The open loop may send a request this much before it is due, so that a
late timer never adds to the measured latency."""


class PlannedRequest(NamedTuple):
    """The next request: a read or a write, and the number of its key."""

    is_write: bool
    key: int


class RequestSchedule(Protocol):
    """Decides when requests are due."""

    def next(self, now_s: float) -> float | None:
        """Take the next due request, and return the time from which its latency counts.

        Returns None if no request is due now.
        """


class RequestMix(Protocol):
    """Decides what requests do."""

    def next(self) -> PlannedRequest | None:
        """The next request; None if there are no more."""

    def record_failure(self, choice: PlannedRequest) -> None:
        """Record that a request has failed, so that the workload can repeat it."""


class ClosedLoop:
    """A schedule in which each connection sends as soon as it is free, until `end_s`."""

    def __init__(self, *, end_s: float) -> None:
        self._end_s = end_s

    def next(self, now_s: float) -> float | None:
        return now_s if now_s < self._end_s else None


class OpenLoop:
    """A request is due every 1/rate seconds, until the end."""

    def __init__(self, *, rate: float, start_s: float, end_s: float) -> None:
        self._rate = rate
        self._start_s = start_s
        self._end_s = end_s
        self._issued_count = 0

    def next(self, now_s: float) -> float | None:
        due_s = self._start_s + self._issued_count / self._rate
        if (
            due_s > now_s + TICK_S
            or due_s >= self._end_s
            or not self._start_s <= now_s < self._end_s
        ):
            return None
        self._issued_count += 1
        return min(due_s, now_s)

    def unsent_count(self) -> int:
        """The number of requests that were due before the end while no connection was free."""
        due = int((self._end_s - self._start_s) * self._rate + 0.5)
        return max(0, due - self._issued_count)


class ReadWriteMix:
    """Endless reads and writes of random keys."""

    def __init__(self, *, keys: int, read_fraction: float, rng: Random) -> None:
        self._keys = keys
        self._read_fraction = read_fraction
        self._random = rng.random

    def next(self) -> PlannedRequest | None:
        return PlannedRequest(
            self._random() >= self._read_fraction, int(self._random() * self._keys)
        )

    def record_failure(self, choice: PlannedRequest) -> None:
        """Failed requests are not repeated."""


class PreloadWorkload:
    """One successful write of each key; failed writes are repeated."""

    def __init__(self, *, keys: int) -> None:
        self._keys_left = deque(range(keys))

    def next(self) -> PlannedRequest | None:
        return PlannedRequest(True, self._keys_left.popleft()) if self._keys_left else None

    def record_failure(self, choice: PlannedRequest) -> None:
        self._keys_left.append(choice.key)

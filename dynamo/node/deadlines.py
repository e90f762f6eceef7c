"""The deadlines of all requests in flight, on one timer."""

import asyncio
import math
from typing import Protocol


class TimedRequest(Protocol):
    """A request with a deadline."""

    def expire(self) -> None:
        """Called when the request's deadline has passed."""


class Deadlines:
    """Tells requests that their time is up.

    Nearly all requests end long before their deadlines. So there is one timer, for the earliest
    deadline, and only requests that are still in flight when it fires get timers of their own.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._until_s: dict[TimedRequest, float] = {}
        self._timers: dict[TimedRequest, asyncio.TimerHandle] = {}
        self._earliest: asyncio.TimerHandle | None = None
        self._earliest_s = math.inf

    def add(self, request: TimedRequest, until_s: float) -> None:
        """Let a request expire at this time of the loop's clock."""
        self._until_s[request] = until_s
        if until_s < self._earliest_s:
            if self._earliest is not None:
                self._earliest.cancel()
            self._earliest_s = until_s
            self._earliest = self._loop.call_at(until_s, self._set_timers)

    def remove(self, request: TimedRequest) -> None:
        """Cancel the deadline of a request that has ended, whether in time or not."""
        if self._until_s.pop(request, None) is None:
            self._timers.pop(request).cancel()

    def _set_timers(self) -> None:
        self._earliest = None
        self._earliest_s = math.inf
        for request, until_s in self._until_s.items():
            self._timers[request] = self._loop.call_at(until_s, request.expire)
        self._until_s.clear()

"""A clock that stops while the client's own event loop is stalled.

A blocking call, a garbage collection or a suspended process delays every response, and that time
must not count against a node. The clock advances by at most one tick between two runs of its timer.
"""

import asyncio
from collections.abc import Callable


class StallFreeClock:
    """Measures how long requests have waited. Must be created in a running event loop."""

    def __init__(self, tick_s: float, is_needed: Callable[[], bool]) -> None:
        """Reading the clock starts its timer, which then runs while `is_needed` returns True."""
        self._loop = asyncio.get_running_loop()
        self._tick_s = tick_s
        self._is_needed = is_needed
        self._elapsed_s = 0.0
        self._ticked_at_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def now_s(self) -> float:
        """The seconds for which the clock has run."""
        if self._timer is None:
            self._schedule_tick()
        return self._elapsed_s + min(self._loop.time() - self._ticked_at_s, self._tick_s)

    def stop(self) -> None:
        """Cancel the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _schedule_tick(self) -> None:
        self._ticked_at_s = self._loop.time()
        self._timer = self._loop.call_later(self._tick_s, self._tick)

    def _tick(self) -> None:
        self._elapsed_s += self._tick_s
        self._timer = None
        if self._is_needed():
            self._schedule_tick()

"""Estimates when a request was sent, although sender and receiver have unrelated clocks. Pure.

A request carries the time since its sender's hello, by the sender's clock. The receiver knows when
it read the hello. The difference of these two intervals is how much longer the request took than
the hello, and the hello took at most `HANDSHAKE_S_MAX`. A request that took less time than the
hello corrects the estimate, so the error only shrinks.

The clocks also drift apart. The receiver corrects for drift so slowly that a delayed request still
counts as delayed.
"""

from math import inf

DRIFT_MAX = 0.001
"""The fastest drift between two clocks, in seconds per second: Linux adjusts each by at most 500
ppm, here in opposite directions."""

WINDOW_S = 10.0
"""The interval between corrections for clock drift.

A correction needs one request that was not delayed. With two heartbeats a second, a window this
long has one.
"""


class SendTimeEstimator:
    """Estimates sending times for the requests of one connection."""

    def __init__(self, hello_read_s: float) -> None:
        # The estimated time at which the sender's hello left, by the receiver's clock.
        self._zero_s = hello_read_s
        self._earliest_s = inf
        self._window_ends_s = hello_read_s + WINDOW_S

    def sent_s(self, came_s: float, stamp_ms: int) -> float:
        """When a request was sent, by the receiver's clock; at most `came_s`.

        Args:
            came_s: when the request was read.
            stamp_ms: time from the hello to the request, by the sender's clock.
        """
        stamp_s = stamp_ms / 1000
        zero_s = came_s - stamp_s
        if zero_s < self._earliest_s:
            self._earliest_s = zero_s
            self._zero_s = min(self._zero_s, zero_s)
        if came_s >= self._window_ends_s:
            self._end_window(came_s)
        return self._zero_s + stamp_s

    def _end_window(self, now_s: float) -> None:
        """Correct the estimate for drift, by the fastest request of the window that ends now."""
        self._zero_s = min(self._earliest_s, self._zero_s + DRIFT_MAX * WINDOW_S)
        self._earliest_s = inf
        self._window_ends_s = now_s + WINDOW_S

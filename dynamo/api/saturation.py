"""The saturation signal: the event loop lag that a node has sustained recently. Pure.

CPU usage does not show a node's headroom. A node uses a whole core well below its peak throughput,
and from then on serves more requests by handling larger batches in each event loop iteration. The
iterations get longer, so the lag keeps rising.

The signal is the median of the mean lag in each second of a window. A burst or stall that affects
less than half of the window therefore cannot raise it above the lag of the other seconds.

The warning shares its threshold with admission control, which also requires a long queue before it
rejects requests. As load grows gradually, the warning therefore comes first at any machine speed.
Fair admission keeps the lag low by queueing requests, so a lasting queue raises the warning too.
"""

from collections import deque
from collections.abc import Callable
from statistics import fmean, median_low
from typing import Final

from dynamo.api.admission import BEAT_S, LATE_S
from dynamo.core.support.metrics import Gauge, Metric

WINDOW_S: Final = 30

_BUSY_CORES_MIN: Final = 0.1
"""Below this CPU usage, lag is caused by imprecise timers or a crowded machine, and not by load."""


class SaturationMeter:
    """Computes the sustained event loop lag from the delays of timers."""

    def __init__(self, cpu_s: Callable[[], float]) -> None:
        """`cpu_s` returns the CPU time of this process."""
        self._cpu_s = cpu_s
        self._cpu_times_s = deque([cpu_s()], maxlen=WINDOW_S + 1)
        self._means_s = deque([0.0] * WINDOW_S, maxlen=WINDOW_S)
        self._waits_s = deque([0.0] * WINDOW_S, maxlen=WINDOW_S)
        self._wait_s = 0.0  # the longest queueing delay in `_second`
        self._second = 0
        self._lags_s: list[float] = []  # the samples of `_second`

    @property
    def lag_s(self) -> float:
        """The sustained lag."""
        return round(median_low(self._means_s), 5)

    @property
    def is_saturated(self) -> bool:
        """Whether the node was busy, and lagged or queued for more than half of the window."""
        cores = (self._cpu_times_s[-1] - self._cpu_times_s[0]) / WINDOW_S
        is_behind = self.lag_s > LATE_S or median_low(self._waits_s) > BEAT_S
        return is_behind and cores >= _BUSY_CORES_MIN

    @property
    def is_saturated_by_queues(self) -> bool:
        """Whether the node is saturated although its lag is low."""
        return self.is_saturated and self.lag_s <= LATE_S

    def record_timer(self, due_s: float, now_s: float, wait_s: float = 0.0) -> None:
        """Record that a timer has fired, and how long the oldest queued request has waited.

        Seconds without a sample are skipped, so a stall of any length counts as one second.
        """
        if int(now_s) != self._second and self._lags_s:
            self._means_s.append(fmean(self._lags_s))
            self._lags_s.clear()
            self._waits_s.append(self._wait_s)
            self._wait_s = 0.0
            self._cpu_times_s.append(self._cpu_s())
        self._second = int(now_s)
        self._wait_s = max(self._wait_s, wait_s)
        self._lags_s.append(max(now_s - due_s, 0.0))

    def metrics(self) -> list[Metric]:
        """The signal and its warning."""
        return [
            Gauge(
                "event_loop_lag_seconds",
                f"median event loop lag over the last {WINDOW_S} s, which rises with load",
                lambda: self.lag_s,
            ),
            Gauge(
                "saturated",
                "1 if the node is busy, and either requests keep queueing or its median event loop"
                f" lag exceeds {1000 * LATE_S:g} ms",
                lambda: int(self.is_saturated),
            ),
            Gauge(
                "saturated_by_queues",
                "1 if the node is saturated only because requests keep queueing",
                lambda: int(self.is_saturated_by_queues),
            ),
        ]

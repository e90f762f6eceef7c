"""Admission control: how many requests may be in flight before the next one is refused. Pure.

By Little's law a request waits for as long as the node takes to complete those before it: requests
in flight, divided by requests completed in a second. One that would wait longer than `queue_s_max`
is refused at once. Four situations look like overload and are not:

* Requests wait for something else: a replica that died, a long listing, a slow disk. The node can
  take more, so requests are refused only while the event loop runs late.
* Requests wait for a silent peer on a node that is busy anyway. They are *stalled* rather than
  queued, so the limits grow by their number. They all continue when the peer's grace period ends,
  so that allowance then shrinks gradually, while the node works them off.
* A burst. It is over soon, and a refused client would only send its request again. So up to
  `BURST_MIN` requests are admitted until an overload has lasted `BURST_QUEUES` times `queue_s_max`.
  Admitting more during a steep overload would make all answers late for seconds.
* Few requests on a machine that other programs keep busy. How many requests are completed shows the
  node's capacity only during an overload; at other times it shows the demand.
"""

from collections.abc import Callable
from typing import Final

BEAT_S: Final = 0.05
"""How often the lag of the event loop is measured, unless the node is idle."""

LATE_S: Final = 0.005
"""An event loop with more average lag than this is saturated.

An idle loop lags by 0.2 ms, even on a machine with three times as many busy processes as cores.
"""

IN_FLIGHT_MIN: Final = 64
"""This many requests in flight are always admitted.

One event loop iteration and one disk flush serve them all.
"""

BURST_QUEUES: Final = 2
"""An overload is tolerated as a short burst until it has lasted this many times `queue_s_max`."""

BURST_MIN: Final = 1024
"""During a burst at least this many requests are admitted, as the capacity may be unknown."""

STOOD_STILL_S: Final = 1.0
"""A longer gap between two lag samples means that the process was paused; it is ignored."""

_LATE_S_MAX: Final = 4 * LATE_S  # caps each sample, so one slow loop iteration is not an overload
_LAG_WINDOW_S: Final = 0.4
_RATE_WINDOW_S: Final = 1.0
_STALLED_WINDOW_S: Final = 2.0


class AdmissionControl:
    """Counts the requests in flight, and adapts the limit on their number.

    Attributes:
        in_flight: requests that have begun and not ended.
        in_flight_max: the fixed limit.
        limit: the current limit on requests in flight, at most `in_flight_max`.
        on_request: if set, called when the first request after an idle period is admitted.
    """

    def __init__(self, *, in_flight_max: int, queue_s_max: float) -> None:
        """Start with the fixed limit; the first overload lowers it.

        Args:
            in_flight_max: the fixed limit.
            queue_s_max: how long a request may have to wait for those before it.
        """
        self.in_flight = 0
        self.in_flight_max = in_flight_max
        self.limit = in_flight_max
        self.on_request: Callable[[], None] | None = None
        self._queue_s_max = queue_s_max
        self._burst_s_max = BURST_QUEUES * queue_s_max
        # How many requests the node can serve within `queue_s_max`.
        self._queue_length_max = min(IN_FLIGHT_MIN, in_flight_max)
        self.peak_in_flight = 0  # most requests in flight since the last `update_limit`
        self._overloaded_s = 0.0
        self._late_s = 0.0  # moving average of the event loop's lag
        self.finished_count = 0  # requests finished since the last `update_limit`
        self._done_per_s = 0.0  # moving average of the throughput
        self._capacity_per_s = 0.0
        self._allowance = 0.0  # for requests that are stalled, or have been recently

    @property
    def is_at_adaptive_limit(self) -> bool:
        """Whether the adaptive limit is reached, so that requests for data are refused."""
        return self.in_flight >= self.limit

    @property
    def is_at_fixed_limit(self) -> bool:
        """Whether `in_flight_max` requests are in flight, so that all further ones are refused."""
        return self.in_flight >= self.in_flight_max

    @property
    def is_idle(self) -> bool:
        """Whether there is no load, so that `limit` needs no update until the next request."""
        return not self.in_flight and self._late_s <= LATE_S and self._done_per_s * BEAT_S < 1

    def count_started(self, requests: int = 1) -> None:
        """Count requests that were admitted."""
        self.in_flight += requests
        if self.in_flight > self.peak_in_flight:
            self.peak_in_flight = self.in_flight
            if self.on_request is not None:
                self.on_request()

    def count_ended(self, requests: int = 1) -> None:
        """Count the end of admitted requests, whether they succeeded or not."""
        self.in_flight -= requests
        self.finished_count += requests

    def update_limit(self, elapsed_s: float, stalled: int = 0) -> None:
        """Recompute the limit.

        Args:
            elapsed_s: the time since the last call, ideally `BEAT_S`.
            stalled: how many requests are waiting for a straggler.
        """
        done = self.finished_count
        self.finished_count = 0
        peak = self.peak_in_flight
        self.peak_in_flight = self.in_flight
        if elapsed_s > STOOD_STILL_S:
            return
        late_s = min(max(elapsed_s - BEAT_S, 0.0), _LATE_S_MAX)
        self._late_s += (late_s - self._late_s) * _smoothing_weight(elapsed_s, _LAG_WINDOW_S)
        is_late = self._late_s > LATE_S
        if stalled or self._allowance:
            self._allowance *= 1 - _smoothing_weight(elapsed_s, _STALLED_WINDOW_S)
            self._allowance = min(max(self._allowance, stalled), peak)
        allowance = int(self._allowance)
        is_overloaded = is_late and peak - allowance >= self._queue_length_max
        change = done / elapsed_s - self._done_per_s
        self._done_per_s += change * _smoothing_weight(elapsed_s, _RATE_WINDOW_S)
        if is_overloaded or self._done_per_s > self._capacity_per_s:
            self._capacity_per_s = self._done_per_s
        in_time = int(self._capacity_per_s * self._queue_s_max)
        self._queue_length_max = min(self.in_flight_max, max(IN_FLIGHT_MIN, in_time))
        if not is_late:
            self._overloaded_s = 0.0
        elif is_overloaded:
            self._overloaded_s = min(self._overloaded_s + elapsed_s, 2 * self._burst_s_max)
        else:
            self._overloaded_s = max(self._overloaded_s - elapsed_s, 0.0)
        if self._overloaded_s > self._burst_s_max:
            queue_length_max = self._queue_length_max
        elif is_late:
            queue_length_max = max(BURST_MIN, self._queue_length_max)
        else:
            queue_length_max = self.in_flight_max
        self.limit = min(self.in_flight_max, queue_length_max + allowance)


def _smoothing_weight(elapsed_s: float, memory_s: float) -> float:
    """The weight of the newest value in a moving average over about `memory_s`."""
    return elapsed_s / (elapsed_s + memory_s)

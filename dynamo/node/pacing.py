"""Limits background work, so that it does not slow down the requests of clients.

Delivering hints, comparing replicas, and moving and repairing keys all need units from the pacer. A
unit is about one message and its commit: a key, or a few small ones. The number of units per
second is adapted after every window, so that 1 % of the requests take longer than a target (Dynamo
6.5 describes such an admission controller):

    no request above the target    20 % more
    1 % of them                    the same rate
    more                           less for each further per cent, down to a quarter
    light traffic                  the maximum rate, because it leaves the node nearly idle
    no background work             less, down to the initial rate: overload would be noticed late

Light traffic has too few requests for a percentile. As soon as a window has enough requests, or one
request takes longer than the highest target, traffic no longer counts as light and the rate drops
to its initial value.

The target is 1.5 times the 99th percentile without background work, within limits. That percentile
differs by a factor of 100 between machines and loads, so it is measured in a *lull*: for one second
in every 5.5, background work runs at its lowest rate. All nodes with requests have their lull at
the same wall clock time. A node that measured alone would count the background work of others as
base latency, and add its own on top. TCP BBR has this problem with its round trip time, and the
same solution (ProbeRTT).

While partitions move, the factor is 2.5. Copies that restore a lost replica also have a minimum
rate, whatever the latencies are (`streaming/copy_budget.py`).
"""

import asyncio
import math
import statistics
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Mapping, Sequence

from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.node.part import Job, Part

WINDOW_S = 0.5
"""How long latencies are measured before the rate is adapted: some hundred requests under load."""

SAMPLES_MIN = 20
"""A measuring window is extended until it has this many requests, for a 99th percentile."""

LIGHT_WINDOWS = 6
LIGHT_REQUESTS_MAX = 45
"""Client traffic is light below this many requests in `LIGHT_WINDOWS` windows: 15 a second.

It takes a much higher request rate to end that state, so that a random burst seldom does.
"""

RATE_MIN = 20.0
RATE_START = 50.0
RATE_MAX = 20_000.0
"""Units of background work per second. The minimum is not zero, because what is never repaired is
lost in the end. The initial rate takes a few per cent of a CPU core. If latencies stay low, the
rate is ten times as high after about eight seconds."""

GROWTH = 1.2

TARGET_FACTOR = 1.5
"""Background work may raise the 99th percentile of latencies by this factor.

A much lower factor would be within a percentile's noise, and keep the rate near its minimum.
"""

MOVING_TARGET_FACTOR = 2.5
"""Replaces `TARGET_FACTOR` while partitions move.

A request that waits while a page of keys is copied is delayed by about the 99th percentile. With a
lower factor only one request in a hundred could be delayed like that, however idle the node is.
"""

_MOVE_ACTIVE_S = 10.0
"""How long after the last copied page a partition move still counts as running.

This keeps `MOVING_TARGET_FACTOR` and the current rate across the pauses between the batches of
partitions (*waves*) of one move.
"""

TARGET_S_MIN = 0.003
"""The lowest latency target. Shorter latencies only show how the machine schedules processes."""

CYCLE_WINDOWS = 11
LULL_WINDOWS = 2
"""The first windows of each cycle are a *lull*: background work slows to measure base latency.

A lull is long compared with the skew between the nodes' clocks, so their lulls overlap. A cycle has
a prime number of windows, so that a load that repeats every few seconds does not always hit a lull.
"""

LULL_SAMPLES_MIN = 100
"""The fewest requests from which the base latency is computed; fewer would underestimate it.

Several *lulls* (pauses of background work) are pooled until they have this many.
"""

# The base latency is the median over this many pauses of background work (lulls), so that one disk
# stall does not raise the latency target.
_LULLS_KEPT = 5
_SLOW_FRACTION = 0.01
_SLOWDOWN_MAX = 4
_SAMPLES_MAX = 20_000
_BURST_S = 0.05


class Pacer(Part):
    """Limits the background work of one node.

    Attributes:
        rate: permitted units per second.
        units: number of admitted units since the start.
        quiet_p99_s: 99th percentile of latencies while background work paused; 0.0 if unknown.
        p99_s: 99th percentile of latencies in the last window with enough requests.
    """

    def __init__(
        self,
        clock_s: Callable[[], float],
        *,
        p99_s_min: float = TARGET_S_MIN,
        p99_s_max: float,
        wall_ms: Callable[[], float] | None = None,
    ) -> None:
        """Start with the initial rate.

        Args:
            clock_s: the loop's clock.
            p99_s_min: lower limit for the target.
            p99_s_max: upper limit for the target; it wins over the lower one.
            wall_ms: the clock that all nodes share; by default the loop's.
        """
        self.rate = RATE_START
        self.units = 0.0
        self.quiet_p99_s = 0.0
        self.p99_s = 0.0
        self._clock_s = clock_s
        self._wall_ms = wall_ms or (lambda: 1000 * clock_s())
        self._p99_s_min = p99_s_min
        self._p99_s_max = p99_s_max
        self._latencies_s: list[float] = []
        self._window_s = self._window_units = 0.0
        self._units_before = 0.0
        self._is_light = False
        # Client requests in this window. A very slow one counts as `LIGHT_REQUESTS_MAX` requests,
        # so that it alone ends the state of light traffic.
        self._requests = 0
        self._recent_requests: deque[int] = deque(maxlen=LIGHT_WINDOWS)
        self._lull_latencies_s: list[float] = []
        self._lull_until_s = 0.0
        self._is_lull = False
        self._lull_p99s_s: deque[float] = deque(maxlen=_LULLS_KEPT)
        # When the work admitted so far would end: at the adaptive rate (`_next_s`), and for each
        # kind of work at its guaranteed minimum rate (`_guaranteed_s`).
        self._next_s = clock_s()
        self._guaranteed_s = {"copies": self._next_s, "other": self._next_s}
        self._move_active_until_s = -math.inf

    def jobs(self) -> Mapping[str, Job]:
        return {"pacing": self.adapt_rate_after_window}

    def metrics(self) -> Sequence[Metric]:
        return [
            CounterMetric(
                "pacing_units", "units of background work admitted", lambda: int(self.units)
            ),
            Gauge("pacing_rate", "units of background work allowed per second", lambda: self.rate),
            Gauge("pacing_p99_seconds", "99th percentile latency", lambda: self.p99_s),
            Gauge(
                "pacing_quiet_p99_seconds",
                "99th percentile latency without background work",
                lambda: self.quiet_p99_s,
            ),
            Gauge(
                "pacing_target_p99_seconds",
                "target for the 99th percentile latency during background work",
                lambda: self.target_p99_s,
            ),
        ]

    @property
    def target_p99_s(self) -> float:
        """The highest 99th percentile of latencies that background work may cause."""
        factor = MOVING_TARGET_FACTOR if self._is_moving else TARGET_FACTOR
        return min(max(factor * self.quiet_p99_s, self._p99_s_min), self._p99_s_max)

    @property
    def _is_moving(self) -> bool:
        return self._clock_s() < self._move_active_until_s

    @property
    def is_load_light(self) -> bool:
        """Whether clients leave the node nearly idle."""
        return self._is_light

    def burst_units(self, rate_min: float = 0.0) -> float:
        """How many units of background work may be done without a pause."""
        return max(self.rate, rate_min) * _BURST_S

    def observe_latency(self, latency_s: float) -> None:
        """Record the latency of a client's request."""
        self._requests += 1 if latency_s <= self._p99_s_max else LIGHT_REQUESTS_MAX
        if self._is_light:
            if self._requests < SAMPLES_MIN:
                return
            self._is_light = False
            self._recent_requests.clear()
            self.rate = RATE_START
        latencies_s = self._lull_latencies_s if self._is_lull else self._latencies_s
        if len(latencies_s) < _SAMPLES_MAX:
            latencies_s.append(latency_s)

    def observe_latencies(self, latencies_s: list[float]) -> None:
        """`observe_latency` for each latency. The list must not be empty."""
        if self._is_light or max(latencies_s) > self._p99_s_max:
            for latency_s in latencies_s:
                self.observe_latency(latency_s)
            return
        self._requests += len(latencies_s)
        kept_s = self._lull_latencies_s if self._is_lull else self._latencies_s
        kept_s += latencies_s[: _SAMPLES_MAX - len(kept_s)]

    async def admit(self, units: float = 1, *, rate_min: float = 0.0) -> None:
        """Wait until this much background work may be done, on average `units / rate` seconds.

        Args:
            units: the amount of work.
            rate_min: guaranteed units per second for this kind of work. Work admitted because of
                the guarantee counts as part of the clients' load: it does not delay other
                background work, and is not added to `Pacer.units`.
        """
        if (pause_s := self._charge_s(units, rate_min)) > 0:
            await asyncio.sleep(pause_s)

    def charge_and_get_pause_ms(self, units: float) -> int:
        """Count work that is done already. Returns how long to wait before more is done."""
        return max(int(1000 * self._charge_s(units, 0.0)), 0) if units else 0

    def charge_copy_get_pause_ms(self, units: float, rate_min: float) -> int:
        """Count a copied page of a partition. Returns how long to wait before the next page.

        The copy is guaranteed `rate_min` units per second. A rate of 0 marks a planned move.
        """
        if not units:
            return 0
        if not rate_min:
            self._move_active_until_s = self._clock_s() + _MOVE_ACTIVE_S
        return max(int(1000 * self._charge_s(units, rate_min, "copies")), 0)

    def _charge_s(self, units: float, rate_min: float, kind: str = "other") -> float:
        now_s = self._clock_s()
        begin_s = now_s - _BURST_S
        next_s = self._end_s(max(self._next_s, begin_s), units)
        guaranteed_s = (
            max(self._guaranteed_s[kind], begin_s) + units / rate_min if rate_min else math.inf
        )
        if guaranteed_s < next_s:
            next_s = self._guaranteed_s[kind] = guaranteed_s
        else:
            self._next_s = next_s
            self.units += units
        return next_s - now_s

    def _end_s(self, begin_s: float, units: float) -> float:
        """The time at which `units` of background work end, if they begin at `begin_s`.

        They run at `RATE_MIN` while the base latency is measured (a *lull*), and then at `rate`.
        """
        if self._is_light or not self._is_lull:
            return begin_s + units / self.rate
        lull_units = min(units, max(self._lull_until_s - begin_s, 0.0) * RATE_MIN)
        return begin_s + lull_units / RATE_MIN + (units - lull_units) / self.rate

    async def adapt_rate_after_window(self) -> None:
        """Wait for the end of the measuring window, and adapt the rate to its latencies."""
        wall_s = self._wall_ms() / 1000
        next_window = round(wall_s / WINDOW_S) + 1
        await asyncio.sleep(next_window * WINDOW_S - wall_s)
        lull_windows = max(LULL_WINDOWS - next_window % CYCLE_WINDOWS, 0)
        units = self.units - self._units_before
        self._units_before = self.units
        self._recent_requests.append(self._requests)
        self._requests = 0
        recent = self._recent_requests
        if self._is_light or (len(recent) == LIGHT_WINDOWS and sum(recent) < LIGHT_REQUESTS_MAX):
            self._is_light = True
            self.rate = RATE_MAX
            self._clear_window()
        elif not self._is_lull:
            self._end_window(units)
        elif not lull_windows and len(self._lull_latencies_s) >= LULL_SAMPLES_MIN:
            self._record_baseline(_p99_s(sorted(self._lull_latencies_s)))
            self._lull_latencies_s = []
        self._is_lull = lull_windows > 0
        self._lull_until_s = self._clock_s() + lull_windows * WINDOW_S

    def _end_window(self, units: float) -> None:
        self._window_s += WINDOW_S
        self._window_units += units
        if len(self._latencies_s) >= SAMPLES_MIN:
            self._adapt(sorted(self._latencies_s), self._window_units, self._window_s)
            self._clear_window()

    def _clear_window(self) -> None:
        self._latencies_s = []
        self._window_s = self._window_units = 0.0

    def _adapt(self, latencies_s: Sequence[float], units: float, window_s: float) -> None:
        """Adapt the rate to the sorted latencies and the amount of background work in a window."""
        self.p99_s = _p99_s(latencies_s)
        if not self._lull_p99s_s:
            self._record_baseline(self.p99_s)
        if not units:
            if not self._is_moving:
                self.rate = min(self.rate, max(self.rate / GROWTH, RATE_START))
            return
        # Steer by the fraction of requests above the target, not by the percentile. The percentile
        # of one window is noisy, while errors in the fraction average out over many windows.
        slow_fraction = 1 - bisect_right(latencies_s, self.target_p99_s) / len(latencies_s)
        factor = max(GROWTH ** (1 - slow_fraction / _SLOW_FRACTION), 1 / _SLOWDOWN_MAX)
        # With less work than permitted, low latencies do not show that the rate could be higher.
        if factor < 1 or units > self.rate * window_s / 2:
            self.rate = min(max(factor * self.rate, RATE_MIN), RATE_MAX)

    def _record_baseline(self, p99_s: float) -> None:
        """Add a measurement of the 99th percentile without background work."""
        self._lull_p99s_s.append(p99_s)
        self.quiet_p99_s = statistics.median_low(self._lull_p99s_s)


def _p99_s(sorted_s: Sequence[float]) -> float:
    return sorted_s[int(len(sorted_s) * (1 - _SLOW_FRACTION))]


class EventDrivenMinimumRate:
    """A minimum rate for background work that clients cause, such as collecting their deletes.

    Each event earns some units of work, as each allocation pays for a part of an incremental
    garbage collection. So the work keeps up with the events however slow requests are, and stays in
    proportion to them.
    """

    def __init__(
        self,
        clock_s: Callable[[], float],
        events: Callable[[], int],
        *,
        units_each: float,
        spread_s: float,
    ) -> None:
        """Start with a rate of zero.

        Args:
            clock_s: the loop's clock.
            events: returns the total number of events so far.
            units_each: units of work for each event.
            spread_s: the time over which the units of an event are spread, approximately.
        """
        self._clock_s = clock_s
        self._events = events
        self._units_each = units_each
        self._spread_s = spread_s
        self._units = 0.0
        self._counted = events()
        self._counted_s = clock_s()

    @property
    def rate(self) -> float:
        """The permitted units per second now."""
        now_s = self._clock_s()
        events = self._events()
        passed = (now_s - self._counted_s) / self._spread_s
        self._units *= math.exp(-passed)
        self._units += self._units_each * (events - self._counted)
        self._counted = events
        self._counted_s = now_s
        return self._units / self._spread_s

"""Limits background work, so that it does not slow down the requests of clients.

Delivering hints, comparing replicas, and moving and repairing keys all need units from the pacer. A
unit is about one message and its commit: a key, or a few small ones. The number of units per
second is adapted after every window. It depends on the 99th percentile of client latencies in it,
compared with a target (Dynamo 6.5 describes such an admission controller):

    p99 above the target    half the rate, or a quarter if p99 is above twice the target
    p99 below it            20 % more
    hardly any requests     the maximum rate, because no client is affected
    no background work      at most the initial rate, because overload would be noticed too late

The target is 1.5 times the 99th percentile without background work, within limits. The latter is
measured continuously, because it differs by a factor of 100 between machines and loads.
"""

import asyncio
import math
from collections.abc import Callable, Mapping, Sequence

from dynamo.core.figures import Count, Figure, Gauge
from dynamo.node.part import Job, Part

WINDOW_S = 0.5
"""Duration of a window: long enough for some hundred requests under load."""

SAMPLES_MIN = 20
WINDOW_S_MAX = 3.0
"""With few requests, a window continues until there are enough for a 99th percentile. If there are
too few after `WINDOW_S_MAX`, the node counts as idle."""

RATE_MIN = 20.0
RATE_START = 50.0
RATE_MAX = 20_000.0
"""Units per second. The minimum is not zero, because what is never repaired is lost in the end. The
initial rate takes a few per cent of a CPU core. If latencies stay low, the rate is ten times as
high after seven seconds."""

GROWTH = 1.2

TARGET_FACTOR = 1.5

TARGET_S_MIN = 0.005
"""Shorter latencies only show how the machine schedules processes."""

_QUIET_WEIGHT = 0.2
_QUIET_FACTOR_MAX = 2  # so that one stall of the disk does not raise the target for long
_SAMPLES_MAX = 20_000
_BURST_S = 0.05


class Pacer(Part):
    """Limits the background work of one node.

    Attributes:
        rate: permitted units per second.
        units: number of admitted units since the start.
        quiet_p99_s: 99th percentile of latencies without background work; 0.0 if unknown.
        p99_s: 99th percentile of latencies in the last window with enough requests.
    """

    def __init__(self, clock_s: Callable[[], float], *, p99_s_max: float) -> None:
        """Start with the initial rate.

        Args:
            clock_s: the loop's clock.
            p99_s_max: upper limit for the target.
        """
        self.rate = RATE_START
        self.units = 0.0
        self.quiet_p99_s = 0.0
        self.p99_s = 0.0
        self._clock_s = clock_s
        self._p99_s_max = p99_s_max
        self._latencies_s: list[float] = []
        self._units_before = 0.0
        self._is_idle = False
        self._window_began_s = clock_s()
        self._next_s = self._guaranteed_s = clock_s()

    def jobs(self) -> Mapping[str, Job]:
        return {"pacing": self.step}

    def figures(self) -> Sequence[Figure]:
        return [
            Count("pacing_units", "admitted units of background work", lambda: int(self.units)),
            Gauge(
                "pacing_rate", "permitted units of background work per second", lambda: self.rate
            ),
            Gauge("pacing_p99_seconds", "99th percentile of latencies", lambda: self.p99_s),
            Gauge(
                "pacing_quiet_p99_seconds",
                "99th percentile of latencies without background work",
                lambda: self.quiet_p99_s,
            ),
            Gauge(
                "pacing_target_p99_seconds",
                "99th percentile that background work may cause",
                lambda: self.target_s,
            ),
        ]

    @property
    def target_s(self) -> float:
        """The highest 99th percentile of latencies that background work may cause."""
        return min(max(TARGET_FACTOR * self.quiet_p99_s, TARGET_S_MIN), self._p99_s_max)

    def observe(self, latency_s: float) -> None:
        """Record the latency of a client's request."""
        if self._is_idle:
            self._is_idle = False
            self.rate = RATE_START
        if len(self._latencies_s) < _SAMPLES_MAX:
            self._latencies_s.append(latency_s)

    async def admit(self, units: float = 1, *, rate_min: float = 0.0) -> None:
        """Wait until so much background work may be done, on average `units / rate` seconds.

        Args:
            units: the amount of work.
            rate_min: guaranteed units per second for this kind of work. Work admitted because of
                the guarantee counts as part of the clients' load: it does not delay other
                background work, and does not count in `units`.
        """
        if (pause_s := self._charge_s(units, rate_min)) > 0:
            await asyncio.sleep(pause_s)

    def charge_ms(self, units: float) -> int:
        """Count work that is done already. Returns how long to wait before more is done."""
        return max(int(1000 * self._charge_s(units, 0.0)), 0) if units else 0

    def _charge_s(self, units: float, rate_min: float) -> float:
        now_s = self._clock_s()
        begin_s = now_s - _BURST_S
        next_s = max(self._next_s, begin_s) + units / self.rate
        guaranteed_s = max(self._guaranteed_s, begin_s) + units / rate_min if rate_min else math.inf
        if guaranteed_s < next_s:
            next_s = self._guaranteed_s = guaranteed_s
        else:
            self._next_s = next_s
            self.units += units
        return next_s - now_s

    async def step(self) -> None:
        """Wait, and adapt the rate if the window is over."""
        await asyncio.sleep(WINDOW_S)
        window_s = self._clock_s() - self._window_began_s
        enough = len(self._latencies_s) >= SAMPLES_MIN
        if not enough and window_s < WINDOW_S_MAX:
            return
        latencies_s, self._latencies_s = self._latencies_s, []
        units, self._units_before = self.units - self._units_before, self.units
        self._window_began_s = self._clock_s()
        if enough:
            self._adapt(sorted(latencies_s), units, window_s)
        else:
            self._is_idle = True
            self.rate = RATE_MAX

    def _adapt(self, latencies_s: Sequence[float], units: float, window_s: float) -> None:
        """Adapt the rate to the latencies and the amount of background work in a window."""
        self.p99_s = latencies_s[int(len(latencies_s) * 0.99)]
        if not units or self.rate == RATE_MIN:
            # So little work does not slow down requests. If they are slow, there is another cause.
            self._learn_quiet()
        if not units:
            self.rate = min(self.rate, RATE_START)
        elif self.p99_s > self.target_s:
            slower = 4 if self.p99_s > 2 * self.target_s else 2
            self.rate = max(self.rate / slower, RATE_MIN)
        elif units > self.rate * window_s / 2:
            # With less work than permitted, low latencies do not show that the rate could be
            # higher.
            self.rate = min(GROWTH * self.rate, RATE_MAX)

    def _learn_quiet(self) -> None:
        known = self.quiet_p99_s or self.p99_s
        self.quiet_p99_s = known + _QUIET_WEIGHT * (
            min(self.p99_s, _QUIET_FACTOR_MAX * known) - known
        )


class Allowance:
    """A minimum rate for work that clients cause: each event permits some units.

    In an incremental garbage collector, each allocation pays for a part of the collection. In the
    same way, this work keeps up with its causes, however slow requests are, and is limited by them.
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
        now_s, events = self._clock_s(), self._events()
        passed = (now_s - self._counted_s) / self._spread_s
        self._units *= math.exp(-passed)
        self._units += self._units_each * (events - self._counted)
        self._counted, self._counted_s = events, now_s
        return self._units / self._spread_s

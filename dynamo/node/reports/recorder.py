"""Samples a node's metrics twice a minute, off the request path, and keeps half an hour."""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from itertools import pairwise
from typing import Final, NamedTuple

from dynamo.core.reports.history import STEP_MS, STEPS, NodeIntervalStats
from dynamo.core.reports.node_health import CURRENT_S, EventCounts, Latencies
from dynamo.core.support.metrics import Histogram, Metric
from dynamo.node.part import Job, Part
from dynamo.node.stats import Stats

_STEP_S_MIN: Final = 1.0
"""The shortest interval over which a rate is computed."""

_MARK_S: Final = 2
"""How often the counters are read between the half-minute samples, for `counts_of_last_seconds`."""

_LATENCIES_FRESH_S: Final = 5.0
"""How long latency percentiles are cached: they take 1 ms on a busy node, and all peers may ask."""


class _Sample(NamedTuple):
    at_s: float
    totals: Mapping[str, int]
    latencies: Latencies
    cpu_s: float = 0.0

    def since(self, before: "_Sample") -> EventCounts:
        return EventCounts(
            **{name: n - before.totals.get(name, 0) for name, n in self.totals.items()}
        )


class MetricsRecorder(Part):
    """Keeps the last half hour of one node's metrics."""

    def __init__(
        self, stats: Stats, clock_s: Callable[[], float], wall_ms: Callable[[], int]
    ) -> None:
        self._stats = stats
        self._clock_s = clock_s
        self._wall_ms = wall_ms
        self._readers: dict[str, Callable[[], float]] = {}
        self._samples = deque([_Sample(clock_s(), {}, Latencies())], maxlen=STEPS + 1)
        self._marks = deque(self._samples, maxlen=CURRENT_S // _MARK_S)
        self._latencies = -math.inf, Latencies()
        self._recovery: _Sample | None = None

    def register_metrics(self, metrics: Iterable[Metric]) -> None:
        """Register metrics, so that `read` finds them by name."""
        self._readers |= {
            metric.name: metric.read for metric in metrics if not isinstance(metric, Histogram)
        }

    def read_metric(self, name: str) -> float:
        """A metric's value; 0 if it is not registered, like HTTP metrics without a server."""
        return self._readers.get(name, int)()

    def has_metric(self, name: str) -> bool:
        """Whether there is such a metric."""
        return name in self._readers

    def jobs(self) -> Mapping[str, Job]:
        return {"history": self._record}

    async def _record(self) -> None:
        """Take a sample at the next half minute of the wall clock, as the other nodes do."""
        left_s = (-self._wall_ms() % STEP_MS) / 1000
        left_s += 0 if left_s >= _STEP_S_MIN else STEP_MS / 1000
        for _ in range(marks := max(round(left_s / _MARK_S), 1)):
            await asyncio.sleep(left_s / marks)
            self._marks.append(self._mark())
            if not self._marks[-1].since(self._marks[0]).outage_failures:
                self._recovery = None
        self._samples.append(self._sample())

    def _mark(self) -> _Sample:
        totals = {name: int(self.read_metric(name)) for name in EventCounts.__struct_fields__}
        return _Sample(self._clock_s(), totals, Latencies())

    def _sample(self) -> _Sample:
        return self._mark()._replace(
            latencies=self.latencies(), cpu_s=self.read_metric("cpu_seconds")
        )

    def counts_of_last_seconds(self) -> EventCounts:
        """The event counts, such as of requests and failures, in about the last `CURRENT_S`."""
        return self._mark().since(self._marks[0])

    def record_recovery(self) -> None:
        """Record that the node has reconnected to all of its peers.

        Only the first recovery counts, until there has been no failure for `CURRENT_S`. Otherwise
        a flapping link would clear the health status, and reset its alerts, on every reconnection.
        """
        if self._recovery is None and self.counts_of_last_seconds().outage_failures:
            self._recovery = self._mark()

    def has_recovered(self) -> bool:
        """Whether a recovery followed the current outage failures, and they have not recurred."""
        return self._recovery is not None and not self._mark().since(self._recovery).outage_failures

    def latencies(self) -> Latencies:
        """The latencies of the last minute."""
        if self._clock_s() >= self._latencies[0]:
            gets_us = self._stats.get_latency.recent()
            puts_us = self._stats.put_latency.recent()
            now = Latencies(
                get_p50_ms=gets_us["median"] / 1000,
                get_p99_ms=gets_us["99"] / 1000,
                put_p50_ms=puts_us["median"] / 1000,
                put_p99_ms=puts_us["99"] / 1000,
            )
            self._latencies = self._clock_s() + _LATENCIES_FRESH_S, now
        return self._latencies[1]

    def counts_within(self, period_s: float) -> tuple[EventCounts, float]:
        """The event counts of about the last `period_s`, and the seconds that they really cover.

        They are counted from the oldest sample within that period.
        """
        now = self._sample()
        first = self._first_since(now.at_s - period_s)
        return now.since(first), max(now.at_s - first.at_s, _STEP_S_MIN)

    def cpu_cores(self, period_s: float) -> float | None:
        """The CPU cores used on average in about the last `period_s`; None without that metric."""
        if not self.has_metric("cpu_seconds"):
            return None
        first = self._first_since(self._clock_s() - period_s)
        took_s = max(self._clock_s() - first.at_s, _STEP_S_MIN)
        return round((self.read_metric("cpu_seconds") - first.cpu_s) / took_s, 3)

    def _first_since(self, at_s: float) -> _Sample:
        return next((sample for sample in self._samples if sample.at_s >= at_s), self._samples[-1])

    def interval_statistics(self) -> list[NodeIntervalStats]:
        """The rates and latencies of each sampling interval, including the current one."""
        now = self._sample()
        steps = []
        for before, after in pairwise([*self._samples, now]):
            if (took_s := after.at_s - before.at_s) >= _STEP_S_MIN:
                counts = after.since(before)
                step = NodeIntervalStats(
                    age_ms=round(1000 * (now.at_s - after.at_s + took_s / 2)),
                    gets_s=round(counts.node_gets / took_s, 2),
                    puts_s=round(counts.node_puts / took_s, 2),
                    failed=counts.failed_requests,
                    latencies=after.latencies,
                )
                steps.append(step)
        return steps

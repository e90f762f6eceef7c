"""Derives the counts of the last minute from counters that only grow. Does no I/O.

The counts are sampled once a second, so the code that counts does no extra work.
"""

from collections import deque
from collections.abc import Iterable

from dynamo.core.support.metrics import CounterMetric, Metric

MINUTE_S = 60


class LastMinuteCounts:
    """Tracks by how much some counters have grown in the last minute."""

    def __init__(self, metrics: Iterable[Metric], names: frozenset[str]) -> None:
        """Take the first sample.

        Args:
            metrics: all metrics.
            names: the names of the counters to sample.
        """
        self._counts = [
            metric
            for metric in metrics
            if isinstance(metric, CounterMetric) and metric.name in names
        ]
        self._samples: deque[tuple[float, list[float]]] = deque()
        self._minute_ago = self._current_counts()

    def take_sample(self, now_s: float) -> None:
        """Take a sample, if the last one is at least a second old."""
        if not self._samples or now_s - self._samples[-1][0] >= 1:
            self._samples.append((now_s, self._current_counts()))
        while self._samples[0][0] <= now_s - MINUTE_S:
            self._minute_ago = self._samples.popleft()[1]

    def increases(self) -> dict[str, int]:
        """The growth of each count in the last minute, by name."""
        return {
            count.name: int(now - then)
            for count, now, then in zip(
                self._counts, self._current_counts(), self._minute_ago, strict=True
            )
        }

    def _current_counts(self) -> list[float]:
        return [count.read() for count in self._counts]

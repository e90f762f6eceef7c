"""Counts the results of requests: latencies, statuses and failures, in total and per second. Pure.

Recording must be cheap, as the load generator often shares a machine with the nodes. So latencies
are appended to arrays and counted in bulk, and percentiles are computed at the end.
"""

from array import array
from collections import Counter
from collections.abc import Iterator
from math import ceil, inf
from typing import NamedTuple

from dynamo.bench.plan import BenchRequestKind

_FOLD_AT = 1 << 17  # raw latency samples are merged into a histogram above this count
_STATUS_MAX = 1000


class OperationTally:
    """The results of one kind of request.

    Attributes:
        late: successful answers after the deadline.
    """

    def __init__(self) -> None:
        self.late = 0
        self.latencies_us = array("L")
        self.statuses = [0] * _STATUS_MAX
        self.failures: Counter[str] = Counter()
        self._counts_by_latency: Counter[int] = Counter()

    def merge_into_histogram(self) -> None:
        """Merge the raw latency samples into the histogram, to bound memory."""
        self._counts_by_latency.update(self.latencies_us)
        del self.latencies_us[:]

    def latency_counts(self) -> dict[int, int]:
        """The number of successful requests by latency in microseconds."""
        self.merge_into_histogram()
        return dict(self._counts_by_latency)


class SecondLatencies(NamedTuple):
    """Latency percentiles of the requests that succeeded in one second, in milliseconds."""

    p50_ms: float
    p99_ms: float
    max_ms: float


class LatenciesBySecond:
    """Summarizes latencies second by second. It keeps the samples of only the latest second."""

    def __init__(self) -> None:
        self._summaries: dict[int, SecondLatencies] = {}
        self._second = 0
        self._samples_us: list[int] = []

    def record(self, second: int, latency_us: int) -> None:
        """Add a sample. `second` must never decrease."""
        if second != self._second:
            self.summaries()
            self._second = second
            self._samples_us = []
        self._samples_us.append(latency_us)

    def summaries(self) -> dict[int, SecondLatencies]:
        """The percentiles of each second that has samples."""
        if ordered := sorted(self._samples_us):
            ranks = (ceil(len(ordered) * percent / 100) for percent in (50, 99, 100))
            self._summaries[self._second] = SecondLatencies(
                *(ordered[rank - 1] / 1000 for rank in ranks)
            )
        return self._summaries


class BenchResults:
    """The results of all requests that began at `start_s` or later; earlier ones are warm-up.

    Attributes:
        deadline_s: answers that take longer are late.
        ok: number of successes so far, including warm-up.
        ok_by_second: number of successes in each second after the start.
        failed_by_second: number of failures in each second after the start.
        latencies_by_second: the latencies of the successes in each second after the start.
        dials_failed: number of failed connection attempts, by reason. They are not failed requests,
            because nothing was sent.
    """

    def __init__(self, *, start_s: float, deadline_s: float = inf) -> None:
        self.start_s = start_s
        self.deadline_s = deadline_s
        self.ok = 0
        self.ok_by_second: Counter[int] = Counter()
        self.failed_by_second: Counter[int] = Counter()
        self.latencies_by_second = LatenciesBySecond()
        self.dials_failed: Counter[str] = Counter()
        self._operations = (OperationTally(), OperationTally())

    def record_answer(self, is_write: bool, status: int, began_s: float, now_s: float) -> bool:
        """Record an answer. Returns whether it is a success.

        Reads that find nothing (404) or siblings (300) are successes too.
        """
        ok = 200 <= status < 300 or status == 300 or (status == 404 and not is_write)
        self.ok += ok
        if began_s < self.start_s:
            return ok
        operation = self._operations[is_write]
        operation.statuses[status] += 1
        if ok and now_s - began_s > self.deadline_s:
            operation.late += 1
        elif ok:
            second = int(now_s - self.start_s)
            latency_us = int((now_s - began_s) * 1e6)
            operation.latencies_us.append(latency_us)
            self.ok_by_second[second] += 1
            self.latencies_by_second.record(second, latency_us)
        else:
            self.failed_by_second[int(now_s - self.start_s)] += 1
        return ok

    def record_no_answer(self, is_write: bool, reason: str, began_s: float, now_s: float) -> None:
        """Record a request that got no answer."""
        if began_s >= self.start_s:
            self._operations[is_write].failures[reason] += 1
            self.failed_by_second[int(now_s - self.start_s)] += 1

    def merge_into_histogram(self) -> None:
        """Merge large arrays of latency samples into histograms. Call regularly to bound memory."""
        for operation in self._operations:
            if len(operation.latencies_us) > _FOLD_AT:
                operation.merge_into_histogram()

    def describe_failures(self) -> str:
        """A list of all failures and their numbers, as text; "" if there are none."""
        reasons = Counter(self.dials_failed)
        for _, answers in self.tallies_by_request_kind():
            reasons.update(answers.failures)
            for status, count in enumerate(answers.statuses):
                if count and status > 300:
                    reasons[f"status {status}"] += count
        return ", ".join(f"{reason}: {count}" for reason, count in reasons.most_common())

    def tallies_by_request_kind(self) -> Iterator[tuple[BenchRequestKind, OperationTally]]:
        """Each kind of request with its results."""
        yield BenchRequestKind.READ, self._operations[False]
        yield BenchRequestKind.WRITE, self._operations[True]

"""Counts what a node does. Derived metrics are computed only when they are read.

Names are Riak's where Riak has the same metric, because existing tools read `/stats`. Events of the
last minute are counted in a circular buffer with one slot per second. Sizes and latencies are
counted per half minute, of which the last two are used.

To add a metric, add one line: in `Counters` for something that only increases by one, otherwise in
the list of `Stats`, or in the `metrics` of the part that has the number. `/stats` and `/metrics`
then show it.
"""

import itertools
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Annotated, get_type_hints

from dynamo.core.encoding.codec import uncompressed_bytes
from dynamo.core.support.metrics import CounterMetric, Gauge, Histogram, HistogramBuckets, Metric
from dynamo.core.versioning.siblings import Siblings

WINDOW_S = 60

LATENCY_BUCKETS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
SIBLINGS_BUCKETS = (0, 1, 2, 3, 5, 10, 20, 50, 100)
OBJECT_BUCKETS_BYTES = tuple(4**power for power in range(4, 14))  # 256 bytes to 64 MiB


@dataclass(slots=True, kw_only=True)
class Counters:
    """Counts since the start of the node. The annotations are the help texts in `/metrics`."""

    node_gets: Annotated[int, "reads coordinated by this node"] = 0
    node_puts: Annotated[int, "writes coordinated by this node"] = 0
    coord_redirs: Annotated[int, "writes forwarded to one of the key's primaries"] = 0
    updates_grouped: Annotated[
        int, "updates combined into one write with other updates to the same key"
    ] = 0
    updates_pipelined: Annotated[
        int, "commands combined into one write with other commands in the same pipeline"
    ] = 0
    reads_unmet: Annotated[int, "reads that did not reach a quorum or timed out"] = 0
    writes_unmet: Annotated[int, "writes that did not reach a quorum or timed out"] = 0
    server_errors: Annotated[
        int, "5xx responses and their Redis equivalents, excluding shed requests and health checks"
    ] = 0
    reads_hedged: Annotated[
        int, "reads sent to additional replicas because one replica was slow"
    ] = 0
    reads_rerouted: Annotated[int, "reads retried without a straggler"] = 0
    writes_hedged: Annotated[int, "replica writes sent to a stand-in in place of a straggler"] = 0
    writes_relayed: Annotated[int, "replica writes relayed to a straggler through another node"] = 0
    coordinators_bypassed: Annotated[int, "writes not forwarded to an unresponsive primary"] = 0
    straggler_probes: Annotated[int, "probes sent to check that a node is responding"] = 0
    objects_fetched: Annotated[int, "full objects fetched because replica versions differed"] = 0
    read_hits: Annotated[int, "client reads that found a value"] = 0
    read_misses: Annotated[int, "client reads that found no value"] = 0
    read_expired: Annotated[int, "read misses caused by an expired value"] = 0
    stand_ins_asked: Annotated[int, "writes sent to a stand-in (fallback) for a failed replica"] = 0

    vnode_gets: Annotated[int, "reads served by this node as a replica"] = 0
    vnode_puts: Annotated[int, "writes stored by this node as a replica"] = 0
    commits_failed: Annotated[int, "writes that this node failed to store"] = 0
    disk_reads_failed: Annotated[int, "key reads and listings that failed on this node's disk"] = 0

    hints_kept_by_coordinator: Annotated[
        int, "hints stored on this node because no stand-in was available"
    ] = 0
    hints_delivered_early: Annotated[
        int, "hints delivered ahead of the backlog because their key was being read"
    ] = 0
    hint_waits_failed: Annotated[
        int, "reads that this replica answered although the key's hints had not arrived in time"
    ] = 0
    hints_rehomed: Annotated[
        int, "hints for a removed node that were redirected to the key's primaries"
    ] = 0

    read_repairs: Annotated[int, "stale replicas updated by read repair"] = 0
    read_repairs_missing: Annotated[int, "read repairs of replicas that were missing the key"] = 0
    read_repairs_behind: Annotated[int, "read repairs of replicas that had an outdated version"] = 0

    exchanges: Annotated[int, "completed anti-entropy comparisons with another replica"] = 0
    exchanges_failed: Annotated[int, "failed anti-entropy comparisons with another replica"] = 0
    exchange_hashes_in: Annotated[int, "hash tree digests received during anti-entropy"] = 0
    exchange_hashes_out: Annotated[int, "hash tree digests sent during anti-entropy"] = 0
    exchange_keys_compared: Annotated[int, "keys compared during anti-entropy"] = 0
    exchange_keys_pulled: Annotated[int, "keys repaired on this node by anti-entropy"] = 0
    exchange_keys_pushed: Annotated[int, "keys repaired on another replica by anti-entropy"] = 0
    exchange_keys_failed: Annotated[int, "keys that differed and could not be repaired"] = 0
    orphans_handed_over: Annotated[
        int, "keys transferred to their primaries because this node is not one of their replicas"
    ] = 0
    tombstones_collected: Annotated[int, "tombstones garbage-collected"] = 0
    expired_keys_collected: Annotated[int, "expired keys garbage-collected"] = 0
    expired_keys_replaced: Annotated[int, "expired keys replaced by tombstones to free space"] = 0
    evicted_keys: Annotated[int, "keys evicted by this node to free space"] = 0

    def metrics(self) -> list[Metric]:
        """The metrics of all counters."""
        hints = get_type_hints(type(self), include_extras=True)
        return [
            CounterMetric(name, annotated.__metadata__[0], partial(getattr, self, name))
            for name, annotated in hints.items()
        ]


class RecentCount:
    """Counts events of the last minute."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self._clock_s = clock_s
        self._seconds = [-1] * WINDOW_S
        self._counts = [0] * WINDOW_S

    def add(self, events: int = 1) -> None:
        """Count events."""
        second = int(self._clock_s())
        slot = second % WINDOW_S
        if self._seconds[slot] != second:
            self._seconds[slot] = second
            self._counts[slot] = 0
        self._counts[slot] += events

    def total(self) -> int:
        """Number of events in the last minute."""
        oldest = int(self._clock_s()) - WINDOW_S
        return sum(
            count
            for second, count in zip(self._seconds, self._counts, strict=True)
            if second > oldest
        )


class Distribution:
    """The distribution of values in the last half to whole minute, and since the start.

    Values are collected in a list and counted in sorted batches, a bucket at a time.
    """

    BATCH = 512

    def __init__(
        self,
        clock_s: Callable[[], float],
        bounds: tuple[float, ...],
        *,
        unit: float = 1,
    ) -> None:
        """Start without values.

        Args:
            clock_s: the clock.
            bounds: ascending upper bounds of the histogram buckets for all values since the start.
            unit: the resolution; `recent` returns multiples of it.
        """
        self._clock_s = clock_s
        self._bounds = bounds
        self._up_to = [0] * len(bounds)
        self._count = 0
        self._total = 0.0
        self._pending: list[float] = []
        self._half_minute = int(clock_s()) // 30
        self._half_unit = unit / 2
        self._units = 1 / unit
        self._current: Counter[int] = Counter()
        self._previous: Counter[int] = Counter()

    def add(self, value: float) -> None:
        """Add a value."""
        self._pending.append(value)
        if len(self._pending) >= self.BATCH:
            self._flush()

    def add_all(self, values: Iterable[float]) -> None:
        """Add values."""
        self._pending += values
        if len(self._pending) >= self.BATCH:
            self._flush()

    def _flush(self) -> None:
        half_minute = int(self._clock_s()) // 30
        if half_minute != self._half_minute:
            skipped = half_minute > self._half_minute + 1
            self._previous = Counter() if skipped else self._current
            self._current = Counter()
            self._half_minute = half_minute
        values = self._pending
        values.sort()
        self._count += len(values)
        self._total += sum(values)
        # Allow half a unit above each bound: with a clock of whole milliseconds, a latency that
        # equals a bound can exceed it by a floating-point error.
        for index, bound in enumerate(self._bounds):
            self._up_to[index] += bisect_right(values, bound + self._half_unit)
        at = 0
        while at < len(values):
            low, high = _bucket_of(round(values[at] * self._units))
            end = bisect_left(values, high / self._units - self._half_unit, at + 1)
            self._current[low] += end - at
            at = end
        values.clear()

    def buckets(self) -> HistogramBuckets:
        """The distribution since the start."""
        self._flush()
        up_to = tuple(zip(self._bounds, self._up_to, strict=True))
        return HistogramBuckets(up_to, self._count, self._total)

    def recent(self) -> dict[str, int]:
        """Mean and percentiles of the last minute; zeros without values."""
        self._flush()
        # An HDR histogram would take 7 ms to fill, and the values are already rounded as coarsely.
        counts = sorted((self._previous + self._current).items())
        total = sum(times for _, times in counts)
        if not total:
            return dict.fromkeys(("mean", "median", "95", "99", "100"), 0)
        up_to = list(itertools.accumulate(times for _, times in counts))

        def percentile(percent: float) -> int:
            return counts[bisect_left(up_to, total * percent / 100)][0]

        return {
            "mean": sum(value * times for value, times in counts) // total,
            "median": percentile(50),
            "95": percentile(95),
            "99": percentile(99),
            "100": counts[-1][0],
        }


class RecentLatency(Distribution):
    """Latencies of requests. They are added in seconds, and `recent` returns microseconds."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        super().__init__(clock_s, LATENCY_BUCKETS_S, unit=1e-6)


def _bucket_of(value: int) -> tuple[int, int]:
    """The bounds of a value's histogram bucket, which keeps its 8 highest bits (about 2 digits).

    There are few such buckets, so they take little memory.
    """
    dropped = max(value.bit_length() - 8, 0)
    low = value >> dropped << dropped
    return low, low + (1 << dropped)


class Stats:
    """The counts of one node.

    Attributes:
        counters: counts since the start.
        gets: reads in the last minute.
        puts: writes in the last minute.
        gets_at_work: reads in progress.
        puts_at_work: writes in progress.
        get_latency: latencies of all reads in seconds, including failed ones.
        put_latency: the same for writes.
        metrics: the metrics of everything that is counted here.
    """

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self.counters = Counters()
        self.gets = RecentCount(clock_s)
        self.puts = RecentCount(clock_s)
        self.gets_at_work = 0
        self.puts_at_work = 0
        self.get_latency = RecentLatency(clock_s)
        self.put_latency = RecentLatency(clock_s)
        self._siblings = Distribution(clock_s, SIBLINGS_BUCKETS)
        self._object_bytes = Distribution(clock_s, OBJECT_BUCKETS_BYTES)
        self.metrics: list[Metric] = [
            *self.counters.metrics(),
            Gauge("node_get_fsm_active", "reads in progress", lambda: self.gets_at_work),
            Gauge("node_put_fsm_active", "writes in progress", lambda: self.puts_at_work),
            _histogram("get_seconds", "read latency", self.get_latency, "node_get_fsm_time"),
            _histogram("put_seconds", "write latency", self.put_latency, "node_put_fsm_time"),
            _histogram(
                "read_siblings",
                "siblings per key read, including tombstones; 0 for missing keys",
                self._siblings,
                "node_get_fsm_siblings",
            ),
            _histogram(
                "read_object_bytes",
                "total sibling size per key read",
                self._object_bytes,
                "node_get_fsm_objsize",
            ),
        ]

    def record_read_sizes(self, states: Iterable[Siblings]) -> tuple[list[int], list[int]]:
        """Record and return the sibling counts and sizes of states that were read."""
        counts = []
        sizes_bytes = []
        for state in states:
            count = size_bytes = 0
            for _, values in state.entries.values():
                for value in values:
                    count += 1
                    size_bytes += uncompressed_bytes(value)
            counts.append(count)
            sizes_bytes.append(size_bytes)
        self._siblings.add_all(counts)
        self._object_bytes.add_all(filter(None, sizes_bytes))
        return counts, sizes_bytes

    def recent_counts(self) -> dict[str, int]:
        """Requests in the last minute, for `/stats` only, as Prometheus computes rates itself."""
        return {"node_gets": self.gets.total(), "node_puts": self.puts.total()}


def _histogram(name: str, help: str, sizes: Distribution, recent_name: str) -> Histogram:
    return Histogram(name, help, sizes.buckets, recent_name, sizes.recent)

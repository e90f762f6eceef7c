"""Records this node's part of the Traffic report.

Request rates come from a sample. Large values, siblings and failures are rare, so each is recorded.
"""

import logging
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple, TypeVar
from zlib import crc32

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.ids import Bucket, Key
from dynamo.core.receipts import Receipt, encode_receipt
from dynamo.core.reports.fields import Name, key_as_text
from dynamo.core.reports.sampling import SAMPLE_EVERY, mean_of_others
from dynamo.core.reports.traffic import (
    REQUESTS_MAX,
    SENT_ROWS_MAX,
    WINDOW_S,
    NodeNotableRequest,
    NodeTraffic,
)
from dynamo.core.reports.traffic_rankings import (
    ClientName,
    ClientProtocol,
    ListingCount,
    NodeFailures,
    NodeMaximum,
    NodeRequests,
    TrafficClient,
    failures_per_code,
    highest_per_key,
    most_listings,
)
from dynamo.core.reports.traffic_workloads import ThrottledWorkload, most_throttled
from dynamo.errors import Overloaded
from dynamo.node.reports.traffic_window import (
    FAILURE_CODES_MAX,
    FailureTally,
    KeyMaxima,
    Leaders,
    TrafficWindow,
    WindowSummary,
    leaders_of,
)
from dynamo.node.reports.workload_tallies import WorkloadKey
from dynamo.node.requests.observers import Kind, SlowOrFailedRequest
from dynamo.node.requests.sources import TASK_SOURCE

log = logging.getLogger(__name__)

_T = TypeVar("_T")

KEPT_S: Final = 3600
RANKED_S: Final = 600
_ERROR_CHARS_MAX: Final = 300

_NAME_BYTES_MAX: Final = 1024
"""Rankings abbreviate longer names, which could make the report too large to send."""

_CURRENT_ROWS_MAX: Final = 5
"""The rows reserved for the names that are busiest now, which earlier peaks must not displace."""

_SAMPLES_MIN: Final = 2
"""A key is reported only with this many samples, since one says nothing about a rate."""


class _LoggedRequest(NamedTuple):
    """A slow or failed request.

    Only the error's text is kept, because its traceback would keep the request's value in memory.
    """

    at_s: float
    key: Key
    kind: Kind
    took_ms: float
    error: str | None
    receipt: Receipt


class TrafficLog:
    """Keeps ten minutes of traffic in 30-second windows, and the last slow and failed requests.

    Old data is dropped lazily, on the next call.

    Attributes:
        read_queue_lengths: returns the number of waiting requests of each workload that has any.
        read_watch_count: returns the number of open watches.
    """

    def __init__(
        self, clock_s: Callable[[], float], registry: PropertyRegistry | None = None
    ) -> None:
        self._registry = registry
        self.read_queue_lengths: Callable[[], dict[WorkloadKey, int]] = dict
        self.read_watch_count: Callable[[], int] = int
        self._memory_waiters = Counter[WorkloadKey]()
        self._clock_s = clock_s
        self._previous = TrafficWindow(clock_s())
        self._current = TrafficWindow(clock_s())
        self._summaries = deque[WindowSummary](maxlen=RANKED_S // WINDOW_S)
        self._slow_requests = deque[_LoggedRequest](maxlen=REQUESTS_MAX)
        self._failed_requests = deque[_LoggedRequest](maxlen=REQUESTS_MAX)

    def on_sample(self, key: Key, kind: Kind, client: ClientName | None) -> None:
        """Count a sampled request."""
        window = self._window_at(self._clock_s())
        window.samples += 1
        (window.gets if kind == "get" else window.puts).add(key)
        window.buckets.add(key[:2])
        registry = self._registry
        properties = registry and registry.group_separators and registry.properties_of(key[:2])
        if properties and properties.group_separator:
            group, _, _ = key.key.partition(properties.group_separator)
            window.groups.add((key._replace(key=group), properties.n_val))
        if client is not None:
            window.clients.add(client)

    def record_large_value(self, key: Key, size_bytes: int, writer: ClientName | None) -> None:
        """Record a large read or write."""
        now_s = self._clock_s()
        self._window_at(now_s).sizes.add(key, size_bytes, now_s, writer)

    def record_siblings(self, key: Key, siblings: int) -> None:
        """Record a key with many siblings."""
        now_s = self._clock_s()
        self._window_at(now_s).siblings.add(key, siblings, now_s, None)

    def record_listing(self, bucket: Bucket) -> None:
        """Count a listing, key count or query by the current task's client.

        These are not sampled, because a few of them can cost more than thousands of key requests.
        """
        if source := TASK_SOURCE.get():
            self._window_at(self._clock_s()).listings.add((bucket, source.identify()))

    def record_rejection(self, workload: WorkloadKey) -> None:
        """Count a request that admission control rejected."""
        self._window_at(self._clock_s()).workloads[workload].rejected += 1

    def record_delay(self, workload: WorkloadKey, delay_s: float) -> None:
        """Count a request that admission control delayed."""
        tally = self._window_at(self._clock_s()).workloads[workload]
        tally.delayed += 1
        tally.waited_s += delay_s

    @contextmanager
    def track_memory_wait(self, workload: WorkloadKey, *, is_first: bool) -> Iterator[None]:
        """Report a wait for memory. A request counts as delayed only for its first one."""
        began_s = self._clock_s()
        self._memory_waiters[workload] += 1
        try:
            yield
        except Overloaded:
            self.record_rejection(workload)
            raise
        finally:
            self._memory_waiters[workload] -= 1
            if not self._memory_waiters[workload]:
                del self._memory_waiters[workload]
            tally = self._window_at(self._clock_s()).workloads[workload]
            tally.waited_s += self._clock_s() - began_s
            if is_first:
                tally.delayed += 1

    def record_failure(self, protocol: ClientProtocol, code: str, client: ClientName) -> None:
        """Count an error response, and log the first one with its code in each window."""
        now_s = self._clock_s()
        failures = self._window_at(now_s).failures
        is_new = (protocol, code) not in failures
        if is_new and protocol == "redis" and len(failures) >= FAILURE_CODES_MAX:
            code = "ERR"
        if tally := failures.get((protocol, code)):
            tally.count += 1
            tally.at_s = now_s
            tally.client = client
            return
        failures[protocol, code] = FailureTally(1, now_s, client)
        client_kind, client_name = client
        fields = {"protocol": protocol, "code": str(code), client_kind: client_name}
        log.info("error response sent; `dynamo top` shows how many", extra=fields)

    def record_slow_or_failed(self, request: SlowOrFailedRequest) -> None:
        """Keep a slow or failed request."""
        error = None if request.error is None else str(request.error)[:_ERROR_CHARS_MAX]
        if request.error is not None and request.kind != "get" and not request.error.definite:
            error = f"{error}; the write may have taken effect"
        took_ms = round(1000 * request.duration_s, 3)
        kept = _LoggedRequest(
            self._clock_s(), request.key, request.kind, took_ms, error, request.receipt
        )
        (self._slow_requests if error is None else self._failed_requests).append(kept)

    def _window_at(self, now_s: float) -> TrafficWindow:
        if now_s - self._current.began_s >= WINDOW_S:
            passed = int((now_s - self._current.began_s) // WINDOW_S)
            # After a long pause, skip the empty windows that would be dropped immediately.
            first_kept = max(1, passed - RANKED_S // WINDOW_S)
            began_s = self._current.began_s
            for number in range(first_kept, passed + 1):
                self._summaries.append(self._current.summarize())
                self._previous = self._current
                self._current = TrafficWindow(began_s + number * WINDOW_S)
        return self._current

    def report(self) -> NodeTraffic:
        """This node's request rate, rankings, and recent slow and failed requests."""
        now_s = self._clock_s()
        new = self._window_at(now_s)
        old = self._previous
        windows = [*self._summaries, new.summarize()]
        recent_s = max(now_s - old.began_s, 1)
        per_s = SAMPLE_EVERY / recent_s
        gets = Counter(old.gets.counts) + Counter(new.gets.counts)
        puts = Counter(old.puts.counts) + Counter(new.puts.counts)
        recent = leaders_of([old.gets, old.puts, new.gets, new.puts], old.samples + new.samples)
        groups = leaders_of([old.groups, new.groups], recent.samples).counts
        return NodeTraffic(
            requests_s=per_s * recent.samples,
            hot=[
                (key_as_text(key), per_s * gets[key], per_s * puts[key])
                for key, samples in recent.counts.items()
                if samples >= _SAMPLES_MIN
            ],
            groups=[(_short_name(name), n, per_s * count) for (name, n), count in groups.items()],
            watches=self.read_watch_count(),
            recent_s=recent_s,
            distinct_keys=recent.distinct,
            period_s=now_s - windows[0].began_s,
            keys=[
                (_short_name(key), load)
                for key, load in _loads([window.keys for window in windows], per_s)
                if load.peak_samples >= _SAMPLES_MIN
            ],
            buckets=[
                (_short_name(Key(*bucket, b""))[:2], load)
                for bucket, load in _loads([window.buckets for window in windows], per_s)
            ],
            clients=_loads([window.clients for window in windows], per_s),
            large_values=_maxima((window.sizes for window in windows), now_s),
            siblings=_maxima((window.siblings for window in windows), now_s),
            failures=failures_per_code(
                NodeFailures(
                    protocol,
                    str(code),
                    tally.count,
                    round(1000 * (now_s - tally.at_s)),
                    tally.client,
                )
                for window in windows
                for (protocol, code), tally in window.failures.items()
            ),
            listings=_listings(windows),
            workloads=_workloads(
                windows, Counter(self.read_queue_lengths()) + self._memory_waiters
            ),
            notable=[
                NodeNotableRequest(
                    age_ms=round(1000 * (now_s - kept.at_s)),
                    name=key_as_text(kept.key),
                    kind=kept.kind,
                    took_ms=kept.took_ms,
                    error=kept.error,
                    receipt=encode_receipt(kept.receipt),
                )
                for kept in (*self._slow_requests, *self._failed_requests)
                if now_s - kept.at_s < KEPT_S
            ],
        )


def _loads(windows: Sequence[Leaders[_T]], per_s: float) -> list[tuple[_T, NodeRequests]]:
    """The names that are busiest now, and those with the highest peaks.

    A sample in the last two windows stands for `per_s`.
    """
    peaks: dict[_T, Leaders[_T]] = {}
    for window in windows:
        for name, count in window.counts.items():
            if name not in peaks or count > peaks[name].counts[name]:
                peaks[name] = window
    recent = Counter[_T]()
    for window in windows[-2:]:
        recent.update(window.counts)
    current = dict(recent.most_common(_CURRENT_ROWS_MAX))
    ranked = sorted(peaks, key=lambda name: (name not in current, -peaks[name].counts[name]))
    loads = []
    for name in ranked[:SENT_ROWS_MAX]:
        counts = [window.counts.get(name, 0) for window in windows]
        peak = max(counts)
        requests_s = per_s * sum(counts[-2:])
        load = NodeRequests(
            requests=SAMPLE_EVERY * sum(counts),
            requests_s=requests_s,
            peak_s=max(SAMPLE_EVERY * peak / WINDOW_S, requests_s),
            peak_samples=peak,
            # The highest of many small counts exceeds their mean, even under an even load.
            expected_samples=1 + mean_of_others(peak, peaks[name].samples, peaks[name].distinct),
            history=counts[::-1],
        )
        loads.append((name, load))
    return loads


def _maxima(windows: Iterable[KeyMaxima], now_s: float) -> list[NodeMaximum]:
    return highest_per_key(
        NodeMaximum(_short_name(key), amount, round(1000 * (now_s - at_s)), client)
        for window in windows
        for key, (amount, at_s, client) in window.by_key.items()
    )


def _listings(windows: Iterable[WindowSummary]) -> list[ListingCount]:
    rows = (
        ListingCount(*_short_name(Key(*bucket, b""))[:2], TrafficClient(*client), count)
        for window in windows
        for (bucket, client), count in window.listings.items()
    )
    return most_listings(rows, SENT_ROWS_MAX)


def _workloads(
    windows: Iterable[WindowSummary], queue_lengths: dict[WorkloadKey, int]
) -> list[ThrottledWorkload]:
    rows = [
        ThrottledWorkload(
            *_workload_as_text(name),
            delayed=tally.delayed,
            waited_s=tally.waited_s,
            rejected=tally.rejected,
        )
        for window in windows
        for name, tally in window.workloads.items()
    ]
    for name, length in queue_lengths.items():
        rows.append(ThrottledWorkload(*_workload_as_text(name), waiting=length))
    return most_throttled(rows, SENT_ROWS_MAX)


def _workload_as_text(name: WorkloadKey) -> tuple[str, str, str, str]:
    kind, bucket_type, bucket, user = name
    return str(kind), *_short_name(Key(bucket_type, bucket, b""))[:2], user


def _short_name(key: Key) -> Name:
    """Abbreviate long parts. A checksum keeps names with a common prefix distinct."""
    parts = [
        part
        if len(part) <= _NAME_BYTES_MAX
        else b"%b...%08x" % (part[:_NAME_BYTES_MAX], crc32(part))
        for part in key
    ]
    return key_as_text(Key(*parts))

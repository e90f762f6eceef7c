"""Counts and times key requests, and reports failed, slow and sampled ones to observers."""

import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import cycle
from operator import attrgetter
from typing import Literal, NamedTuple

from dynamo.core.encoding.codec.values import siblings_bytes
from dynamo.core.ids import Key
from dynamo.core.receipts import Receipt
from dynamo.core.reports.sampling import SAMPLE_EVERY
from dynamo.core.reports.traffic_rankings import MANY_SIBLINGS_MIN, ClientName
from dynamo.core.sizes import REPORTED_VALUE_BYTES_MIN
from dynamo.core.support.error_codes import CLIENT_ERRORS
from dynamo.errors import DynamoError
from dynamo.node.pacing import Pacer
from dynamo.node.requests.key_request import AnyKeyRequest, WriteRequest
from dynamo.node.requests.phases import HAS_READ, ROUTED
from dynamo.node.requests.reads.quorum_read import QuorumRead
from dynamo.node.requests.sources import RequestSource
from dynamo.node.stats import Stats

SLOW_S = 0.05

NOTABLE_PER_S_MAX = 20
"""How many slow requests, and how many failed ones, are reported per second.

Under overload all requests are slow, and building their traces adds to the load.
"""

Kind = Literal["get", "put", "delete"]

_STATE = attrgetter("state")

# The gaps between samples vary. Otherwise a client that cycles through its keys would seem to use
# only a few of them.
_GAPS = list(range(1, 2 * SAMPLE_EVERY)) * 32 + [SAMPLE_EVERY - 1]
random.Random(0).shuffle(_GAPS)


class SlowOrFailedRequest(NamedTuple):
    """A request that failed, or took at least `SLOW_S`.

    Attributes:
        kind: get, put or delete. The read before a delete or a conditional write is a separate get.
        receipt: the request trace at the time of the response. A forwarded write is reported by
            both nodes, and only its coordinator knows the replicas.
        owner: the task that awaits it, if any.
        client: None if the request was forwarded by another node.
        size_bytes: the size of the change, or of the values that were read.
    """

    key: Key
    kind: Kind
    duration_s: float
    error: DynamoError | None
    receipt: Receipt
    owner: object = None
    client: ClientName | None = None
    size_bytes: int = 0


class RequestObservers:
    """Records the statistics of key requests.

    Attributes:
        on_notable: called with each slow or failed request, up to `NOTABLE_PER_S_MAX` of either
            kind per second.
        on_sample: called with a sample of all requests.
        on_large_value: called with the key, size and writer of each large read or write.
        on_many_siblings: called for each read that finds many siblings. No callback may raise.
    """

    def __init__(
        self,
        stats: Stats,
        pacer: Pacer,
        clock_s: Callable[[], float],
        stopwatch_s: Callable[[], float],
    ) -> None:
        self._stats = stats
        self._pacer = pacer
        self._clock_s = clock_s
        self._stopwatch_s = stopwatch_s
        self._second = 0
        self._reported_counts = [0, 0]
        self._gaps = cycle(_GAPS)
        self._until_sample = next(self._gaps)
        self.on_notable: list[Callable[[SlowOrFailedRequest], None]] = []
        self.on_sample: list[Callable[[Key, Kind, ClientName | None], None]] = []
        self.on_large_value: list[Callable[[Key, int, ClientName | None], None]] = []
        self.on_many_siblings: list[Callable[[Key, int], None]] = []

    def record_begin(self, requests: Sequence[AnyKeyRequest]) -> None:
        """Count and sample the key requests that come from this node's clients."""
        stats = self._stats
        gets = 0
        puts = 0
        for request in requests:
            if not request.counts_in_metrics:
                continue
            if isinstance(request, WriteRequest):
                puts += 1
            else:
                gets += 1
            self._until_sample -= 1
            if not self._until_sample:
                self._until_sample = next(self._gaps)
                client = request.source.identify() if request.source else None
                for sampled in self.on_sample:
                    sampled(request.key, _kind_of(request), client)
        if gets:
            stats.counters.node_gets += gets
            stats.gets_at_work += gets
            stats.gets.add(gets)
        if puts:
            stats.counters.node_puts += puts
            stats.puts_at_work += puts
            stats.puts.add(puts)

    def record_end(self, requests: Sequence[AnyKeyRequest]) -> None:
        """Record the latencies, sizes and errors of key requests that have ended."""
        stats = self._stats
        now_s = self._stopwatch_s()
        found: list[AnyKeyRequest] = []
        gets_s: list[float] = []
        puts_s: list[float] = []
        for request in requests:
            took_s = now_s - request.began_s
            if request.error is not None or took_s >= SLOW_S:
                self._report_request(request, took_s)
            if not request.counts_in_metrics:
                continue
            if isinstance(request, WriteRequest):
                stats.puts_at_work -= 1
                if request.change_bytes >= REPORTED_VALUE_BYTES_MIN:
                    self._report_large_value(request.key, request.change_bytes, request.source)
                # Exclude traced writes: their latency includes waiting for every replica to reply.
                if request.is_timed and request.trace is None:
                    puts_s.append(took_s)
                continue
            stats.gets_at_work -= 1
            if request.phase is HAS_READ and request.error is None:
                found.append(request)
            if request.is_timed:
                gets_s.append(took_s)
        if found:
            counts, sizes_bytes = stats.record_read_sizes(map(_STATE, found))
            for request, siblings, size_bytes in zip(found, counts, sizes_bytes, strict=True):
                request.size_bytes = size_bytes
                if size_bytes >= REPORTED_VALUE_BYTES_MIN:
                    self._report_large_value(request.key, size_bytes, None)
                if siblings >= MANY_SIBLINGS_MIN:
                    for listener in self.on_many_siblings:
                        listener(request.key, siblings)
        if gets_s:
            stats.get_latency.add_all(gets_s)
            self._pacer.observe_latencies(gets_s)
        if puts_s:
            stats.put_latency.add_all(puts_s)
            self._pacer.observe_latencies(puts_s)

    def _report_large_value(self, key: Key, size_bytes: int, writer: RequestSource | None) -> None:
        for listener in self.on_large_value:
            listener(key, size_bytes, writer.identify() if writer else None)

    def _report_request(self, request: AnyKeyRequest, took_s: float) -> None:
        error = request.error if isinstance(request.error, DynamoError) else None
        if error is not None and request.counts_in_metrics and not isinstance(error, CLIENT_ERRORS):
            if isinstance(request, WriteRequest):
                self._stats.counters.writes_unmet += 1
            else:
                self._stats.counters.reads_unmet += 1
        if not (
            request.counts_in_metrics or (request.forwarded and request.reply_trace)
        ) or not self.count_and_check_report_limit(error):
            return
        receipt = Receipt()
        if request.reply_trace is not None:
            took_ms = round(took_s * 1000, 3)
            known = replace(
                request.reply_trace(), took_ms=took_ms, met_ms=None if error else took_ms
            )
            if request.forwarded is not None:
                known = replace(known, forwarded_by=request.forwarded.node)
            is_reading = not isinstance(request, WriteRequest) or (
                request.steps.reads_first
                and (request.phase is ROUTED or isinstance(request.phase, QuorumRead))
            )
            receipt = Receipt(read=known) if is_reading else Receipt(write=known)
        client = request.source.identify() if request.source and request.counts_in_metrics else None
        size_bytes = (
            request.change_bytes
            if isinstance(request, WriteRequest)
            else siblings_bytes(request.state)
        )
        self.report(
            SlowOrFailedRequest(
                request.key,
                kind=_kind_of(request),
                duration_s=took_s,
                error=error,
                receipt=receipt,
                owner=request.owner,
                client=client,
                size_bytes=size_bytes,
            )
        )

    def count_and_check_report_limit(self, error: DynamoError | None) -> bool:
        """Count a slow or failed request. Returns whether the rate limit allows reporting it."""
        if (second := int(self._clock_s())) != self._second:
            self._second = second
            self._reported_counts = [0, 0]
        self._reported_counts[error is None] += 1
        return self._reported_counts[error is None] <= NOTABLE_PER_S_MAX

    def report(self, notable: SlowOrFailedRequest) -> None:
        """Pass a slow or failed request to the `on_notable` callbacks.

        Check `count_and_check_report_limit` first.
        """
        for noted in self.on_notable:
            noted(notable)


def _kind_of(request: AnyKeyRequest) -> Kind:
    if not isinstance(request, WriteRequest):
        return "get"
    return "delete" if request.steps.is_delete(request) else "put"

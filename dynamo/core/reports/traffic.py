"""The Traffic report: a cluster's load and failures, combined from those of each node."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, Literal

from msgspec import Struct

from dynamo.core.ids import NodeId
from dynamo.core.receipts import decode_receipt, encode_receipt
from dynamo.core.reports.fields import Amount, GroupName, KeyName, Name, Whole
from dynamo.core.reports.sampling import SAMPLE_EVERY, is_outlier, mean_of_others
from dynamo.core.reports.traffic_rankings import (
    ROWS_MAX,
    BusyBucket,
    BusyClient,
    BusyKey,
    ClientName,
    FailureCount,
    KeyWithSiblings,
    LargeValue,
    ListingCount,
    NodeFailures,
    NodeMaximum,
    NodeRequests,
    TrafficClient,
    busiest,
    busiest_keys,
    failures_per_code,
    highest_per_key,
    most_listings,
)
from dynamo.core.reports.traffic_workloads import ThrottledWorkload, most_throttled
from dynamo.errors import CodecError

WINDOW_S: Final = 30

SENT_ROWS_MAX: Final = 2 * ROWS_MAX
"""A node sends more rows than are shown, because one may rank high only in the cluster's total."""

_HOT_GROUP_REQUESTS_S_MIN: Final = 10

REQUESTS_MAX: Final = 10
"""The most slow requests shown, and the most failed ones, so that neither kind hides the other."""


class NodeNotableRequest(Struct, frozen=True, array_like=True):
    """A slow or failed request as its node reports it, with the receipt still encoded."""

    age_ms: Whole
    name: Name
    kind: Literal["get", "put", "delete"]
    took_ms: Amount
    error: str | None
    receipt: str


class NodeTraffic(Struct, frozen=True, kw_only=True):
    """One node's traffic.

    Attributes:
        hot: the candidates for hot keys, as (key, reads per second, writes per second).
        recent_s: the period that `requests_s` and `hot` cover.
        distinct_keys: a lower bound on the number of keys sampled in that period.
        period_s: the period that the rankings cover.
        watches: the open watches.
        groups: the busiest key groups during `recent_s`, as (group, n_val, requests per second).
    """

    requests_s: Amount
    hot: Sequence[tuple[Name, Amount, Amount]]
    notable: Sequence[NodeNotableRequest]
    recent_s: Amount = WINDOW_S
    distinct_keys: Whole = 0
    period_s: Amount = 0
    keys: Sequence[tuple[Name, NodeRequests]] = ()
    buckets: Sequence[tuple[tuple[str, str], NodeRequests]] = ()
    clients: Sequence[tuple[ClientName, NodeRequests]] = ()
    large_values: Sequence[NodeMaximum] = ()
    siblings: Sequence[NodeMaximum] = ()
    failures: Sequence[NodeFailures] = ()
    listings: Sequence[ListingCount] = ()
    workloads: Sequence[ThrottledWorkload] = ()
    watches: Whole = 0
    groups: Sequence[tuple[Name, Whole, Amount]] = ()


class HotGroup(GroupName, frozen=True):
    """A key group whose replicas get at least twice as many reads and writes as other nodes."""

    requests_s: float


class HotKey(KeyName, frozen=True):
    """A frequently requested key, with its reads and writes per second."""

    gets_s: float
    puts_s: float


class NotableRequest(KeyName, frozen=True):
    """A slow or failed request.

    Attributes:
        node: The node that reported the request.
        at_ms: The time at which the request ended.
        receipt: The request trace at the time the request ended, in `X-Dynamo-Replicas` format.
    """

    node: NodeId
    at_ms: int
    kind: Literal["get", "put", "delete"]
    took_ms: float
    error: str | None
    receipt: Mapping[str, Any]


class Traffic(Struct, frozen=True, kw_only=True):
    """The cluster's busiest keys, buckets and clients, and its recent slow and failed requests.

    Attributes:
        requests_s: The total requests per second, estimated from the same sample as `hot`.
        hot: The most requested keys in the last 30 to 60 seconds, busiest first. Keys whose
            samples are consistent with an even load are omitted.
        notable: The most recent slow and failed requests in the last hour, newest first.
        silent: The nodes that did not respond. Their requests are not included.
        at_ms: The time of the report.
        period_s: The period that the following lists cover: about ten minutes, or less after a
            restart. They abbreviate names longer than 1,024 bytes.
        keys: The busiest keys, by peak rate.
        buckets: The busiest buckets, by peak rate.
        clients: The busiest clients, by peak rate.
        large_values: The largest values of at least 16 KiB. Not sampled.
        siblings: The requested keys with the most siblings, if at least 5. Not sampled.
        failures: The error responses other than `not-found`, most frequent first. Not sampled.
        listings: The most frequent listings, key counts and queries. Not sampled.
        workloads: The workloads with waiting, delayed or rejected requests, ordered by `waiting`,
            `rejected` and `waited_s`. Not sampled.
        watches: The number of open watches on the nodes that responded.
        hot_groups: The key groups that unbalanced the load in the last 30 to 60 seconds.
        has_groups: Whether any bucket type has a `group_separator`.
    """

    requests_s: float
    hot: Sequence[HotKey]
    notable: Sequence[NotableRequest]
    silent: Sequence[NodeId]
    at_ms: int = 0
    period_s: float = 0
    keys: Sequence[BusyKey] = ()
    buckets: Sequence[BusyBucket] = ()
    clients: Sequence[BusyClient] = ()
    large_values: Sequence[LargeValue] = ()
    siblings: Sequence[KeyWithSiblings] = ()
    failures: Sequence[FailureCount] = ()
    listings: Sequence[ListingCount] = ()
    workloads: Sequence[ThrottledWorkload] = ()
    watches: int = 0
    hot_groups: Sequence[HotGroup] = ()
    has_groups: bool = False


def traffic_of(
    reports: Mapping[NodeId, NodeTraffic | None], now_ms: int, ring_nodes: int = 0
) -> Traffic:
    """Add up the traffic of all nodes, of which `ring_nodes` store data."""
    told = {node: report for node, report in reports.items() if report is not None}
    requests = [(node, request) for node, report in told.items() for request in report.notable]
    shown = []
    kinds = Counter[bool]()
    for node, request in sorted(requests, key=lambda pair: pair[1].age_ms):
        kinds[request.error is None] += 1
        if kinds[request.error is None] <= REQUESTS_MAX:
            shown.append(_notable_request(node, request, now_ms))
    parts = told.values()
    hot = _hot_keys(parts)
    period_s = max((part.period_s for part in parts), default=0)
    recent_s = _mean_recent_s(list(parts))
    buckets = busiest((row for part in parts for row in part.buckets), recent_s, period_s)
    clients = busiest((row for part in parts for row in part.clients), recent_s, period_s)
    return Traffic(
        requests_s=round(sum(part.requests_s for part in parts), 2),
        hot=list(hot.values()),
        notable=shown,
        silent=[node for node in reports if node not in told],
        at_ms=now_ms,
        period_s=round(period_s, 1),
        keys=busiest_keys([row for part in parts for row in part.keys], list(hot)),
        buckets=[BusyBucket(*name, load) for name, load in buckets],
        clients=[BusyClient(*name, load) for name, load in clients],
        large_values=[
            LargeValue(*value.name, value.amount, now_ms - value.age_ms, _client(value.client))
            for value in highest_per_key(row for part in parts for row in part.large_values)
        ],
        siblings=[
            KeyWithSiblings(*key.name, key.amount, now_ms - key.age_ms)
            for key in highest_per_key(row for part in parts for row in part.siblings)
        ],
        failures=[
            FailureCount(
                total.protocol,
                total.code,
                total.count,
                now_ms - total.age_ms,
                _client(total.client),
            )
            for total in failures_per_code(row for part in parts for row in part.failures)
        ],
        listings=most_listings((row for part in parts for row in part.listings), ROWS_MAX),
        workloads=most_throttled((row for part in parts for row in part.workloads), ROWS_MAX),
        watches=sum(part.watches for part in parts),
        hot_groups=_hot_groups(list(parts), recent_s, ring_nodes),
    )


def _hot_groups(reports: Sequence[NodeTraffic], recent_s: float, ring_nodes: int) -> list[HotGroup]:
    rates = defaultdict[tuple[Name, int], float](float)
    for report in reports:
        for name, n_val, requests_s in report.groups:
            rates[name, n_val] += requests_s
    total = sum(report.requests_s for report in reports)
    groups = []
    for (name, n_val), rate in rates.items():
        # Each of its replicas gets all of the group's requests, and a share of the others.
        is_skewed = n_val < ring_nodes and rate >= (total - rate) * n_val / ring_nodes
        is_measured = is_outlier(rate * recent_s / SAMPLE_EVERY, 0)
        if is_skewed and is_measured and rate >= _HOT_GROUP_REQUESTS_S_MIN:
            groups.append(HotGroup(*name, round(rate, 2)))
    return sorted(groups, key=lambda group: -group.requests_s)[:ROWS_MAX]


def _mean_recent_s(reports: Sequence[NodeTraffic]) -> float:
    """The period of the nodes' current rates, weighted by those rates."""
    total_rate = sum(report.requests_s for report in reports)
    if not total_rate:
        return WINDOW_S
    return sum(report.requests_s * report.recent_s for report in reports) / total_rate


def _client(name: ClientName | None) -> TrafficClient | None:
    return None if name is None else TrafficClient(*name)


def _hot_keys(reports: Iterable[NodeTraffic]) -> dict[Name, HotKey]:
    """The keys with far more samples than the other keys of the same nodes, busiest first."""
    gets = Counter[Name]()  # in units of 0.01 requests a second
    puts = Counter[Name]()
    samples = defaultdict[Name, float](float)
    expected = defaultdict[Name, float](float)
    for report in reports:
        samples_per_rate = report.recent_s / SAMPLE_EVERY
        total = report.requests_s * samples_per_rate
        for name, gets_s, puts_s in report.hot:
            gets[name] += round(100 * gets_s)
            puts[name] += round(100 * puts_s)
            count = (gets_s + puts_s) * samples_per_rate
            samples[name] += count
            expected[name] += mean_of_others(count, total, report.distinct_keys)
    names = [
        name for name, _ in (gets + puts).most_common() if is_outlier(samples[name], expected[name])
    ]
    return {name: HotKey(*name, gets[name] / 100, puts[name] / 100) for name in names[:ROWS_MAX]}


def _notable_request(node: NodeId, request: NodeNotableRequest, now_ms: int) -> NotableRequest:
    try:
        receipt = json.loads(encode_receipt(decode_receipt(request.receipt)))
    except CodecError:
        receipt = {}
    at_ms = now_ms - request.age_ms
    return NotableRequest(
        *request.name, node, at_ms, request.kind, request.took_ms, request.error, receipt
    )

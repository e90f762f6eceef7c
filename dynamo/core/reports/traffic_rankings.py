"""The ten-minute rankings of the Traffic report, and how those of all nodes are combined."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import zip_longest
from operator import attrgetter
from typing import Final, Literal, TypeVar

from msgspec import Struct

from dynamo.core.reports.fields import Amount, KeyName, Name, Whole
from dynamo.core.reports.sampling import SAMPLE_EVERY, is_outlier
from dynamo.core.reports.traffic_dominance import dominated_an_interval, dominates

_T = TypeVar("_T")

ROWS_MAX: Final = 10

MANY_SIBLINGS_MIN: Final = 5
"""Fewer siblings are a normal result of concurrent writes."""

ClientProtocol = Literal["http", "redis"]

ClientName = tuple[Literal["user", "address"], str]
"""A client's authenticated user, or else the IP address of its connection."""


class NodeRequests(Struct, frozen=True):
    """The sampled requests for one key, bucket or client at one node.

    Attributes:
        peak_samples: the number of samples in its busiest interval.
        expected_samples: the number that an even load would explain in that interval.
        history: the number of samples in each interval, newest first.
    """

    requests: Whole
    requests_s: Amount
    peak_s: Amount
    peak_samples: Whole
    expected_samples: Amount
    history: Sequence[Whole] = ()


class NodeMaximum(Struct, frozen=True):
    """The largest size or sibling count that one node has seen for a key."""

    name: Name
    amount: Whole
    age_ms: Whole
    client: ClientName | None


class NodeFailures(Struct, frozen=True):
    """One node's error responses with one code."""

    protocol: ClientProtocol
    code: str
    count: Whole
    age_ms: Whole
    client: ClientName | None


class TrafficClient(Struct, frozen=True):
    """An authenticated user, or else an IP address. Clients behind a proxy share its address."""

    kind: Literal["user", "address"]
    name: str


class EstimatedLoad(Struct, frozen=True):
    """Key reads and writes, estimated from a sample.

    Attributes:
        requests: The total in the period that the report covers.
        requests_s: The rate in the last 30 to 60 seconds.
        peak_s: The sum of each node's highest 30-second rate.
        stands_out: The load is at least three times that of the average key, or of any other bucket
            or client at the same time, and chance is unlikely to explain the difference.
        stands_out_now: The load stands out in the last 30 to 60 seconds.
    """

    requests: int
    requests_s: float
    peak_s: float
    stands_out: bool
    stands_out_now: bool = False


class BusyKey(KeyName, frozen=True):
    """One of the most requested keys."""

    estimate: EstimatedLoad


class BusyBucket(Struct, frozen=True):
    """One of the most requested buckets."""

    bucket_type: str
    bucket: str
    estimate: EstimatedLoad


class BusyClient(TrafficClient, frozen=True):
    """One of the most active users or addresses. Clients behind a proxy share its address."""

    estimate: EstimatedLoad


class LargeValue(KeyName, frozen=True):
    """A key's largest recent read or attempted write.

    Attributes:
        size_bytes: The approximate size. For a read, it includes all siblings.
        client: The client that wrote a large value; null if the key was only read.
    """

    size_bytes: int
    at_ms: int
    client: TrafficClient | None


class KeyWithSiblings(KeyName, frozen=True):
    """A key's highest recent sibling count. The siblings may have been resolved since `at_ms`."""

    siblings: int
    at_ms: int


class FailureCount(Struct, frozen=True):
    """The error responses with one code.

    Attributes:
        code: The value of `X-Dynamo-Error`, or the first word of a Redis error.
        at_ms: The time of the latest response.
        client: The recipient of the latest response.
    """

    protocol: ClientProtocol
    code: str
    count: int
    at_ms: int
    client: TrafficClient | None


class ListingCount(Struct, frozen=True):
    """One client's listings, key counts and queries of one bucket.

    Attributes:
        bucket: Empty for listings of a type's buckets.
        count: The number of requests. It can be too low if many clients or buckets are involved.
    """

    bucket_type: str
    bucket: str
    client: TrafficClient
    count: Whole


def most_listings(listings: Iterable[ListingCount], rows_max: int) -> list[ListingCount]:
    """Add up listings by bucket and client, most frequent first."""
    totals = Counter[tuple[str, str, TrafficClient]]()
    for listing in listings:
        totals[listing.bucket_type, listing.bucket, listing.client] += listing.count
    return [ListingCount(*name, count) for name, count in totals.most_common(rows_max)]


def busiest_keys(loads: Sequence[tuple[Name, NodeRequests]], hot: Sequence[Name]) -> list[BusyKey]:
    """Rank keys, omitting those with too few samples for an estimate."""
    measured = {name for name, load in loads if is_outlier(load.peak_samples, 0)}
    keys = []
    for name, load in _add_up(loads):
        stands_out = name in hot or is_outlier(load.peak_samples, load.expected_samples)
        if stands_out or name in measured:
            keys.append((name, _estimate(load, stands_out, name in hot)))
    return [BusyKey(*name, estimate) for name, estimate in shorten_ranking(keys, ROWS_MAX)]


def busiest(
    loads: Iterable[tuple[_T, NodeRequests]], recent_s: float, period_s: float
) -> list[tuple[_T, EstimatedLoad]]:
    """Rank buckets or clients. A sole entry, such as a proxy's address, does not stand out.

    Args:
        loads: the rows of all nodes.
        recent_s: the typical period of their `requests_s`.
        period_s: the period of their `requests`.
    """
    ranked = _add_up(loads)
    current = max((load for _, load in ranked), key=attrgetter("requests_s"), default=None)
    estimates = []
    for rank, (name, load) in enumerate(ranked):
        if rank < ROWS_MAX or load is current:
            others = [other for _, other in ranked if other is not load]
            stands_out_now = load is current and _dominates_now(load, others, recent_s, period_s)
            stands_out = stands_out_now or _dominated_earlier(load, others)
            estimates.append((name, _estimate(load, stands_out, stands_out_now)))
    return shorten_ranking(estimates, ROWS_MAX)


def shorten_ranking(
    rows: Sequence[tuple[_T, EstimatedLoad]], rows_max: int
) -> list[tuple[_T, EstimatedLoad]]:
    """Keep the order, but prefer the rows that stand out now, and then those that did earlier."""

    def priority(index: int) -> tuple[float, bool]:
        _, load = rows[index]
        return load.requests_s if load.stands_out_now else 0, load.stands_out

    kept = sorted(range(len(rows)), key=priority, reverse=True)[:rows_max]
    return [rows[index] for index in sorted(kept)]


def _dominates_now(
    load: NodeRequests, others: Sequence[NodeRequests], recent_s: float, period_s: float
) -> bool:
    rates = [other.requests_s for other in others]
    if not any(rates):
        # The others are idle or too slow to be sampled, so compare with their average rates.
        rates = [other.requests / max(period_s, 1) for other in others]
    samples_per_rate = recent_s / SAMPLE_EVERY
    return dominates(
        load.requests_s * samples_per_rate, (rate * samples_per_rate for rate in rates)
    )


def _dominated_earlier(load: NodeRequests, others: Sequence[NodeRequests]) -> bool:
    # A peak far above all other peaks stands out regardless of when they occurred.
    if others and is_outlier(load.peak_samples, max(other.peak_samples for other in others)):
        return True
    return dominated_an_interval(load.history, [other.history for other in others])


def _add_up(loads: Iterable[tuple[_T, NodeRequests]]) -> list[tuple[_T, NodeRequests]]:
    by_name = defaultdict(list)
    for name, load in loads:
        by_name[name].append(load)
    totals = {
        name: NodeRequests(
            requests=sum(load.requests for load in parts),
            requests_s=sum(load.requests_s for load in parts),
            peak_s=sum(load.peak_s for load in parts),
            peak_samples=sum(load.peak_samples for load in parts),
            expected_samples=sum(load.expected_samples for load in parts),
            history=_add_up_histories([load.history for load in parts]),
        )
        for name, parts in by_name.items()
    }
    return sorted(totals.items(), key=lambda entry: -entry[1].peak_s)


def _add_up_histories(histories: Sequence[Sequence[int]]) -> list[int]:
    """The total of each interval; empty if any node's history is unknown."""
    if not all(histories):
        return []
    return [sum(counts) for counts in zip_longest(*histories, fillvalue=0)]


def _estimate(load: NodeRequests, stands_out: bool, stands_out_now: bool) -> EstimatedLoad:
    return EstimatedLoad(
        load.requests, round(load.requests_s, 2), round(load.peak_s, 2), stands_out, stands_out_now
    )


def highest_per_key(maxima: Iterable[NodeMaximum]) -> list[NodeMaximum]:
    """The keys with the highest amounts, each with the client of its highest entry that has one."""
    highest: dict[Name, NodeMaximum] = {}
    for maximum in sorted(maxima, key=lambda entry: (-entry.amount, entry.age_ms)):
        first = highest.setdefault(maximum.name, maximum)
        if first.client is None:
            highest[first.name] = NodeMaximum(
                first.name, first.amount, first.age_ms, maximum.client
            )
    return list(highest.values())[:ROWS_MAX]


def failures_per_code(failures: Iterable[NodeFailures]) -> list[NodeFailures]:
    """Add up failures by protocol and code, most frequent first."""
    by_code = defaultdict(list)
    for failure in sorted(failures, key=attrgetter("age_ms")):
        by_code[failure.protocol, failure.code].append(failure)
    totals = [
        NodeFailures(*kind, sum(part.count for part in parts), parts[0].age_ms, parts[0].client)
        for kind, parts in by_code.items()
    ]
    return sorted(totals, key=lambda total: -total.count)

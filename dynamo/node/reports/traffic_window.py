"""One interval of a node's traffic, in bounded memory."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Generic, NamedTuple, TypeVar

from dynamo.core.ids import Bucket, Key
from dynamo.core.reports.sampling import COUNTED_KEYS_MAX, FrequentKeyCounter
from dynamo.core.reports.traffic import SENT_ROWS_MAX
from dynamo.core.reports.traffic_rankings import ROWS_MAX, ClientName, ClientProtocol
from dynamo.node.reports.workload_tallies import WorkloadKey, WorkloadTallies, WorkloadTally

_T = TypeVar("_T")

FAILURE_CODES_MAX: Final = 64
"""Beyond this number, new Redis error codes count as ERR, because scripts can invent codes."""


class Leaders(NamedTuple, Generic[_T]):
    """The most sampled names of an interval, and its numbers of samples and distinct names."""

    counts: dict[_T, int]
    samples: int
    distinct: int


def leaders_of(counters: Sequence[FrequentKeyCounter[_T]], samples: int) -> Leaders[_T]:
    """Add up counters, and keep the highest counts."""
    counts = Counter[_T]()
    for counter in counters:
        counts.update(counter.counts)
    distinct = len(counts)
    if any(counter.has_overflowed for counter in counters):
        distinct = max(distinct, COUNTED_KEYS_MAX)
    return Leaders(dict(counts.most_common(SENT_ROWS_MAX)), samples, distinct)


class Maximum(NamedTuple):
    """A key's highest size or sibling count, and the client that wrote the key, if known."""

    amount: int
    at_s: float
    client: ClientName | None


class KeyMaxima:
    """The `ROWS_MAX` keys with the highest amounts."""

    def __init__(self) -> None:
        self.by_key: dict[Key, Maximum] = {}
        self._evicted_amount = 0

    def add(self, key: Key, amount: int, at_s: float, client: ClientName | None) -> None:
        """Record an amount, unless higher ones leave no room for it."""
        by_key = self.by_key
        if key in by_key:
            known = by_key[key]
            if amount >= known.amount:
                by_key[key] = Maximum(amount, at_s, client or known.client)
            elif known.client is None:
                by_key[key] = known._replace(client=client)
        elif amount > self._evicted_amount:
            by_key[key] = Maximum(amount, at_s, client)
            if len(by_key) > ROWS_MAX:
                lowest = min(by_key, key=lambda other: by_key[other].amount)
                self._evicted_amount = by_key.pop(lowest).amount


@dataclass(slots=True)
class FailureTally:
    """The number of error responses with one code, and the time and client of the latest."""

    count: int
    at_s: float
    client: ClientName


class WindowSummary(NamedTuple):
    """The part of a `TrafficWindow` that is kept after it has ended."""

    began_s: float
    keys: Leaders[Key]
    buckets: Leaders[tuple[bytes, bytes]]
    clients: Leaders[ClientName]
    sizes: KeyMaxima
    siblings: KeyMaxima
    failures: dict[tuple[ClientProtocol, str], FailureTally]
    listings: dict[tuple[Bucket, ClientName], int]
    workloads: dict[WorkloadKey, WorkloadTally]


class TrafficWindow:
    """The counters of one interval. Only those of keys, groups, buckets and clients are sampled."""

    def __init__(self, began_s: float) -> None:
        self.began_s = began_s
        self.samples = 0
        self.gets = FrequentKeyCounter[Key]()
        self.puts = FrequentKeyCounter[Key]()
        self.groups = FrequentKeyCounter[tuple[Key, int]]()  # with their `n_val`
        self.buckets = FrequentKeyCounter[tuple[bytes, bytes]]()
        self.clients = FrequentKeyCounter[ClientName]()
        self.sizes = KeyMaxima()
        self.siblings = KeyMaxima()
        self.failures: dict[tuple[ClientProtocol, str], FailureTally] = {}
        self.listings = FrequentKeyCounter[tuple[Bucket, ClientName]]()
        self.workloads = WorkloadTallies()

    def summarize(self) -> WindowSummary:
        """The window without its rarely sampled names."""
        return WindowSummary(
            self.began_s,
            leaders_of([self.gets, self.puts], self.samples),
            leaders_of([self.buckets], self.samples),
            leaders_of([self.clients], self.samples),
            self.sizes,
            self.siblings,
            self.failures,
            dict(Counter(self.listings.counts).most_common(SENT_ROWS_MAX)),
            self.workloads.summarize(),
        )

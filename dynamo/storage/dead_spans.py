"""Remembers runs of deleted and expired objects, so that a range query jumps over them.

A queue leaves thousands of tombstones in front of its first live key. The first query that meets
them reads them, and records each run as a *span* of storage keys. Later queries need one seek for
each span. The list of tombstones cannot serve instead, since it may name a live object. An index
has spans of its own, over the entries of expired objects.

Spans change no answer, because a replica reports nothing for a dead key anyway. The invariant is
that every durable object or index entry within a span belongs to a dead key:

* A span is added in the event loop iteration in which all its objects were read.
* A stored key is cut out of its span when its commit ends, before the write is acknowledged.
  Every write stores all index entries of its object again, so this covers those too.
* All spans are forgotten if the time falls back before an expiry that they rely on.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from typing import Final

from dynamo.errors import NotReady
from dynamo.storage.engine import Engine
from dynamo.storage.records import PARTITION_BYTES, next_storage_key
from dynamo.storage.tables import Table

SPANS_MAX: Final = 16_384
"""All spans are forgotten when there are more. They take about 3 MB, or 18 MB with long keys."""


class DeadSpans:
    """Disjoint ranges of one table that hold only rows of dead keys. They are kept in memory.

    Attributes:
        table: `OBJECTS` or `TERMS`.
        edges: the start and the exclusive stop of each span, in ascending order. A key is within a
            span if an odd number of edges are less than or equal to it.
    """

    def __init__(self, engine: Engine, table: Table) -> None:
        self.table = table
        self.edges: list[bytes] = []
        self._engine = engine
        self._latest_expiry_ms = 0

    def span_at(self, storage_key: bytes) -> tuple[bytes, bytes] | None:
        """The start and stop of the span that contains a storage key, if there is one."""
        at = bisect_right(self.edges, storage_key)
        return (self.edges[at - 1], self.edges[at]) if at % 2 else None

    def add(self, first: bytes, last: bytes, latest_expiry_ms: int) -> None:
        """Record that the objects from `first` to `last` are dead, and join neighboring spans.

        `latest_expiry_ms` is 0 if all of them are tombstones. Raises `StorageError`.
        """
        edges = self.edges
        start = first
        stop = next_storage_key(last)
        low = bisect_left(edges, start)
        high = bisect_right(edges, stop)
        if low % 2 == 0 and low > 0 and self._is_empty(edges[low - 1], start):
            low -= 1
        if high % 2 == 0 and high < len(edges) and self._is_empty(stop, edges[high]):
            high += 1
        if low % 2:
            low -= 1
            start = edges[low]
        if high % 2:
            stop = edges[high]
            high += 1
        edges[low:high] = start, stop
        self._latest_expiry_ms = max(self._latest_expiry_ms, latest_expiry_ms)
        self._enforce_limit()

    def exclude(self, storage_key: bytes) -> None:
        """Cut a key out of its span, because its object has been written."""
        edges = self.edges
        at = bisect_right(edges, storage_key)
        if at % 2:
            parts = (edges[at - 1], storage_key), (next_storage_key(storage_key), edges[at])
            edges[at - 1 : at + 1] = [edge for part in parts if part[0] < part[1] for edge in part]
            self._enforce_limit()

    def check_time(self, now_ms: Callable[[], int]) -> None:
        """Forget all spans unless their expired objects are still known to have expired."""
        try:
            if self._latest_expiry_ms and now_ms() < self._latest_expiry_ms:
                self._forget()
        except NotReady:
            self._forget()

    def _is_empty(self, start: bytes, stop: bytes) -> bool:
        are_near = start[:PARTITION_BYTES] == stop[:PARTITION_BYTES]
        return are_near and not self._engine.keys(self.table, start, stop, 1)

    def _enforce_limit(self) -> None:
        if len(self.edges) > 2 * SPANS_MAX:
            self._forget()

    def _forget(self) -> None:
        self.edges.clear()
        self._latest_expiry_ms = 0

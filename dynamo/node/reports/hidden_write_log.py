"""Counts the concurrent writes that last-write-wins hides (`core/objects/hidden_writes.py`)."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.buckets.properties import Properties
from dynamo.core.ids import Key, decode_key
from dynamo.core.objects.hidden_writes import values_hidden_by_merge
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.reports.fields import key_as_text
from dynamo.core.reports.hidden_writes import BUCKETS_MAX, KEPT_S, NodeHiddenWrites
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import CodecError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Part


class _BucketCount(NamedTuple):
    writes: int
    last_key: Key
    last_at_s: float


class HiddenWriteLog(Part):
    """Counts the writes lost to last-write-wins: in total, and for the latest buckets affected."""

    def __init__(
        self, view: ClusterView, clock_s: Callable[[], float], cluster_ms: Callable[[], int]
    ) -> None:
        self._view = view
        self._clock_s = clock_s
        self._cluster_ms = cluster_ms
        self._total = 0
        self._buckets: dict[tuple[bytes, bytes], _BucketCount] = {}  # most recently affected last

    def metrics(self) -> Sequence[Metric]:
        meaning = (
            "concurrent writes hidden by a bucket that does not keep siblings; each is counted on"
            " one node"
        )
        return [CounterMetric("hidden_writes", meaning, lambda: self._total)]

    def on_merge(self, encoded: bytes, held: Siblings, merged: Siblings) -> None:
        """Count the concurrent writes that lost to last-write-wins when two states were merged.

        Only the key's first primary counts them, so that each is counted once.
        """
        with suppress(CodecError):  # reads report a malformed value
            if (
                self._properties_if_hiding(decode_key(encoded)) is not None
                and self._view.me in self._view.primaries(encoded)[:1]
            ):
                self.count_hidden_writes(
                    encoded, values_hidden_by_merge(held, merged, self._cluster_ms())
                )

    def count_hidden_writes(self, encoded: bytes, hidden: Sequence[Value]) -> None:
        """Count the values and tombstones of an encoded key that lost to last-write-wins."""
        key = decode_key(encoded)
        now_s = self._clock_s()
        if (properties := self._properties_if_hiding(key)) is None:
            return
        # With eviction a tombstone may not come from a client, so tombstones are not counted.
        evicts = properties.eviction is not EvictionPolicy.NONE
        if not (writes := sum(not (evicts and value.deleted) for value in hidden)):
            return
        self._total += writes
        earlier = self._buckets.pop(key[:2], None)
        if earlier is not None and now_s - earlier.last_at_s < KEPT_S:
            writes += earlier.writes
        self._buckets[key[:2]] = _BucketCount(writes, key, now_s)
        if len(self._buckets) > BUCKETS_MAX:
            del self._buckets[next(iter(self._buckets))]

    def report(self) -> list[NodeHiddenWrites]:
        """The buckets in which a write recently lost to last-write-wins, with their counts.

        Buckets whose conflict policy has changed since are left out.
        """
        now_s = self._clock_s()
        return [
            NodeHiddenWrites(
                name=key_as_text(key), writes=writes, age_ms=round(1000 * (now_s - at_s))
            )
            for writes, key, at_s in self._buckets.values()
            if now_s - at_s < KEPT_S and self._properties_if_hiding(key) is not None
        ]

    def _properties_if_hiding(self, key: Key) -> Properties | None:
        """The properties of a key's bucket if it keeps only the newest of concurrent writes.

        That is the default conflict policy. None for any other bucket.
        """
        properties = self._view.properties.properties_of(key[:2])
        if properties is None or properties.consistent:
            return None
        return properties if properties.conflicts is Conflicts.LATEST else None

"""The replication factor that the placement uses for each bucket.

A bucket's `n_val` is an eventually consistent property: any node can change it, and gossip spreads
the change. If requests used it directly, raising `n_val` would turn nodes without the data into
replicas. The placement therefore has its own replica counts, and an ordinary partition move brings
them in line with a changed `n_val`.
"""

from collections.abc import Mapping
from typing import NamedTuple, TypeVar

from dynamo.core.ids import bucket_and_type_prefixes

_T = TypeVar("_T")


class ReplicaCount(NamedTuple):
    """How many nodes hold a key.

    Attributes:
        n: the current number of replicas.
        former: the number before the last change. Partitions use both until they have moved.
    """

    n: int
    former: int


Counts = Mapping[bytes, ReplicaCount]
"""Replica counts by key prefix, for each bucket type and each bucket with its own `n_val`."""


class NVals(NamedTuple):
    """The `n_val` properties of bucket types and buckets, by encoded key prefix.

    Attributes:
        now: the `n_val` of types and buckets.
        initial: the `n_val` that each type was created with. It applies until a placement lists the
            type.
    """

    now: Mapping[bytes, int]
    initial: Mapping[bytes, int]


def lookup_by_bucket_or_type(table: Mapping[bytes, _T], key: bytes) -> _T | None:
    """Look up an encoded key or prefix: its bucket's entry, or else its bucket type's entry."""
    bucket, bucket_type = bucket_and_type_prefixes(key)
    return table.get(bucket) or table.get(bucket_type)


def unchanging_replica_counts(ns: Mapping[bytes, int]) -> Counts:
    """Replica counts with no change in progress."""
    return {prefix: ReplicaCount(n, n) for prefix, n in sorted(ns.items())}


def counts_during_resize(counts: Counts, n_vals: NVals) -> Counts:
    """The new and former replica counts for a rebalance that brings each bucket to its `n_val`."""
    known = {**unchanging_replica_counts(n_vals.initial), **counts}
    after = {
        prefix: ReplicaCount(lookup_by_bucket_or_type(n_vals.now, prefix) or count.n, count.n)
        for prefix in sorted({*known, *n_vals.now})
        if (count := lookup_by_bucket_or_type(known, prefix))
    }
    return {
        prefix: count
        for prefix, count in after.items()
        if (of_type := bucket_and_type_prefixes(prefix)[1]) == prefix or after.get(of_type) != count
    }


class ReplicaCountOverrides:
    """Overrides the N of a request until the placement has caught up with a changed `n_val`.

    Attributes:
        is_changing: the replica count of some bucket does not match its `n_val` yet.
        table: the counts by key prefix, and whether each is changing. Empty if none is overridden.
    """

    def __init__(self, counts: Counts, n_vals: NVals, *, is_moving: bool) -> None:
        """`is_moving` says that some partitions still use the previous `n_val` as well."""
        known = {**unchanging_replica_counts(n_vals.initial), **counts}
        table: dict[bytes, tuple[ReplicaCount, bool]] = {}
        for prefix in {*known, *n_vals.now}:
            if count := lookup_by_bucket_or_type(known, prefix):
                is_behind = count.n != (lookup_by_bucket_or_type(n_vals.now, prefix) or count.n)
                table[prefix] = count, is_behind or (is_moving and count.n != count.former)
        self.is_changing = any(is_changing for _, is_changing in table.values())
        has_changed = any(count.n != count.former for count in counts.values())
        self.table = table if self.is_changing or has_changed else {}

    def override_for(self, key: bytes, n: int) -> ReplicaCount | None:
        """The replica count to use for an encoded key instead of the request's `n`.

        Returns None if `n` needs no override.
        """
        if not self.table or (entry := lookup_by_bucket_or_type(self.table, key)) is None:
            return None
        count, is_changing = entry
        # A request that began before `n_val` changed still asks for the former N.
        return count if is_changing or n == count.former != count.n else None

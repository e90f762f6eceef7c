"""Counts the keys of the Redis databases on this node's disk, with a fixed amount of work.

Each partition is counted by the first of its primaries that is up, so the samples of all nodes add
up. A node counts whole partitions until it has seen `KEYS_MAX` keys. If the first one has more,
it samples that partition's first keys in the index of the hash trees, whose order is random.

No value is read, and writes do no extra work.
"""

import math
from collections.abc import Callable, Sequence
from functools import cache
from typing import Final

from dynamo.core.buckets.property_settings import DATABASES
from dynamo.core.cluster.replica_counts import ReplicaCount
from dynamo.core.ids import encode_bucket
from dynamo.core.reports.keyspace import KeySample
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.stores.stores import Stores
from dynamo.storage.records import partition_prefix, prefix_range_end
from dynamo.storage.tables import Table

KEYS_MAX = 2048
"""The most keys sampled, deleted and expired ones included, split among non-empty databases."""

FRESH_S = 1.0
"""How long a sample of the key counts is cached, however many nodes ask for it."""

_POSITIONS: Final = 2**32

_Range = tuple[bytes, bytes]

_SampleByHash = Callable[[int], tuple[list[bytes], float]]


class KeySampler:
    """Samples this node's keys, for the estimated key count of each Redis database."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, time: ClusterTime, stores: Stores
    ) -> None:
        self._view = view
        self._engine = stores.engine
        self._stores = stores
        self._clock_s = ctx.clock_s
        self._cluster_ms = time.now_ms
        self._cached_samples: tuple[float, object, list[KeySample]] = -math.inf, None, []

    def samples(self) -> list[KeySample]:
        """A sample of this node's keys for each Redis database, in the order of `DATABASES`.

        Raises:
            StorageError: the disk cannot be read.
        """
        stamp = self._view.ring.epoch, frozenset(self._view.reachable)
        if self._clock_s() >= self._cached_samples[0] + FRESH_S or stamp != self._cached_samples[1]:
            self._cached_samples = self._clock_s(), stamp, self._take_samples()
        return self._cached_samples[2]

    def _take_samples(self) -> list[KeySample]:
        counted = cache(self._partitions_to_count)
        hashed = cache(self._first_by_hash)
        view = self._view
        found = []
        has_data = view.ring.placement is not None and not self._stores.rebuild.source_count_left
        for database in DATABASES:
            prefix = view.generations.add_tag(encode_bucket(database))
            properties = view.properties.properties_of(database)
            n = properties.n_val if properties and has_data else 0
            partitions = (
                counted(n, view.replica_count_overrides.override_for(prefix, n)) if n else []
            )
            end = prefix_range_end(prefix) or b""
            ranges = [
                (partition_start + prefix, partition_start + end)
                for partition_start in map(partition_prefix, partitions)
            ]
            held = self._engine.may_hold(Table.OBJECTS, ranges)
            filled = [
                key_range if may else None for key_range, may in zip(ranges, held, strict=True)
            ]
            found.append((prefix, partitions, filled))
        keys_max = KEYS_MAX // max(sum(any(filled) for *_, filled in found), 1)
        return [self._sample(*key_range, keys_max, hashed) for key_range in found]

    def _partitions_to_count(self, n: int, count: ReplicaCount | None) -> list[int]:
        ring = self._view.ring
        me = self._view.me
        up = self._view.reachable
        return [
            partition
            for partition in range(ring.partitions)
            for primaries in [ring.preference_list(partition, n, count).primaries]
            if next((node for node in primaries if node in up), None) == me
        ]

    def _sample(
        self,
        prefix: bytes,
        partitions: Sequence[int],
        ranges: Sequence[_Range | None],
        keys_max: int,
        hashed: _SampleByHash,
    ) -> KeySample:
        """Count a database's keys in as many partitions as `keys_max` allows.

        `ranges` has each partition's range of storage keys, or None if the partition has no key.
        """
        storage_keys: list[bytes] = []
        for done, bounds in enumerate(ranges):
            left = keys_max - len(storage_keys)
            more = self._engine.keys(Table.OBJECTS, *bounds, left + 1) if bounds else []
            if len(more) <= left:
                storage_keys += more
            elif storage_keys:
                return self._sample_live_keys(storage_keys, done)
            else:
                keys, share = hashed(partitions[done])
                own = [
                    self._stores.objects.storage_key(key) for key in keys if key.startswith(prefix)
                ]
                # The partition alone has too many keys, so it was sampled in hash order. If that
                # sample missed this database among far larger buckets, count the keys listed above
                # instead, so that the database does not seem empty.
                return (
                    self._sample_live_keys(own, done + share)
                    if own
                    else self._sample_live_keys(more, done + 1)
                )
        return self._sample_live_keys(storage_keys, len(ranges))

    def _first_by_hash(self, partition: int) -> tuple[list[bytes], float]:
        """A partition's first keys in hash order, and the fraction of it that they cover."""
        entries, has_more = self._stores.trees.index.page(partition, b"", KEYS_MAX)
        share = (entries[-1].position + 1) / _POSITIONS if entries and has_more else 1
        return [entry.key for entry in entries if entry.key is not None], share

    def _sample_live_keys(self, storage_keys: Sequence[bytes], partitions: float) -> KeySample:
        deleted = self._stores.deleted
        now_ms = self._cluster_ms()
        for table in (Table.TOMBSTONES, Table.EXPIRIES):
            self._engine.steps.require_cached(table, storage_keys)
        if deleted.entry_count:
            storage_keys = [
                storage_key for storage_key in storage_keys if deleted.entry_at(storage_key) is None
            ]
        entries = (
            filter(None, map(deleted.expiring.entry_at, storage_keys))
            if deleted.expiring.entry_count
            else ()
        )
        ttls_ms = [entry.since_ms - now_ms for entry in entries]
        left_ms = [ttl_ms for ttl_ms in ttls_ms if ttl_ms > 0]
        return KeySample(
            partitions=partitions,
            keys=len(storage_keys) - len(ttls_ms) + len(left_ms),
            expiring=len(left_ms),
            ttl_ms=min(sum(left_ms), 1e18),
        )

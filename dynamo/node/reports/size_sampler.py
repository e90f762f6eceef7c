"""Estimates the keys and bytes of each bucket on this node's disk, with bounded work.

The index of the hash trees is in hash order, so a partition's first entries are a random sample of
its keys. They give each bucket's key count, and a few of each bucket's objects give its mean size.

A large key group makes its partition unlike the others. So the partitions with the most keys are
sampled separately, and are neither missed nor extrapolated to the rest.

A random sample would miss a few huge values among millions of small ones. Large objects and chunked
collections have rows of their own, so they are listed instead. If a bucket has too many of them to
list, the sample's estimate is used, with the listed bytes as a lower bound.

Nothing is written, so this also works on a full disk.
"""

import asyncio
import enum
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from operator import itemgetter
from statistics import median
from typing import Final

from dynamo.core.buckets.property_settings import SLOTS_PREFIXES
from dynamo.core.chunks.chunk import CHUNK_ID_BYTES
from dynamo.core.chunks.heads import bytes_with_chunks
from dynamo.core.ids import bucket_and_type_prefixes, decode_bucket, group_of
from dynamo.core.reports.bucket_sizes import BUCKETS_MAX, GROUP_NAME_BYTES_MAX, NodeBucketSize
from dynamo.errors import Corrupted
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.stores.stores import Stores
from dynamo.storage.chunks.rows import storage_key_in
from dynamo.storage.large_objects import summary_row_key
from dynamo.storage.records import partition_prefix, prefix_range_end
from dynamo.storage.tables import Table

# The limits of each pass.
PASS_READS_MAX = 8192
PASS_BYTES_MAX: Final = 64 * 2**20
PASS_S_MAX: Final = 1.0

SAMPLED_KEYS_MAX = 256
"""The most index entries read in each partition."""

MEASURED_KEYS_MAX: Final = 16
"""The most objects of one bucket that a pass reads in each partition."""

LARGE_OBJECTS_MAX = 16_384
"""The most large objects listed in each bucket."""

_CROWDED_PARTITIONS_MAX: Final = 16
_PAGE_ROWS: Final = 256
_READS_PER_PAGE: Final = 16  # a page of adjacent rows costs about as much as this many objects
_READS_PER_YIELD: Final = 32
_LIVENESS_STRIDE: Final = 17  # a prime, so that it does not follow patterns in numbered keys
_POSITIONS: Final = 2**32


@dataclass(slots=True)
class _Usage:
    """The live keys and the bytes of one or more objects."""

    keys: float = 0
    size_bytes: float = 0

    def add(self, other: "_Usage", weight: float = 1) -> None:
        self.keys += weight * other.keys
        self.size_bytes += weight * other.size_bytes


class _Kind(enum.Enum):
    SMALL = enum.auto()
    LARGE = enum.auto()
    CHUNKED = enum.auto()


_Sample = defaultdict[tuple[bytes, _Kind], _Usage]
"""Estimated usage, by encoded bucket and kind of object."""


class _GroupSizes(defaultdict[bytes, defaultdict[bytes, float]]):
    """Estimated bytes, by encoded bucket and key group."""

    def __init__(self) -> None:
        super().__init__(lambda: defaultdict(float))

    def add(self, key: bytes, size_bytes: float) -> None:
        if (group := group_of(key)) is not None:
            self[bucket_and_type_prefixes(key)[0]][group] += size_bytes


@dataclass(slots=True)
class _Listing:
    """The large objects or the chunked collections that a pass found, by encoded bucket."""

    usages: defaultdict[bytes, _Usage] = field(default_factory=lambda: defaultdict(_Usage))
    truncated_buckets: set[bytes] = field(default_factory=set)
    reached_end: bool = False

    def estimate(self, bucket: bytes, sampled: _Usage) -> _Usage:
        listed = self.usages[bucket]
        if self.reached_end and bucket not in self.truncated_buckets:
            return listed
        return _Usage(max(listed.keys, sampled.keys), max(listed.size_bytes, sampled.size_bytes))


class _Budget:
    """Limits the work of one pass, and lets the event loop serve requests during it."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self._clock_s = clock_s
        self._until_s = clock_s() + PASS_S_MAX
        self._reads = 0
        self._read_bytes = 0.0

    @property
    def is_spent(self) -> bool:
        return (
            self._reads >= PASS_READS_MAX
            or self._read_bytes >= PASS_BYTES_MAX
            or self._clock_s() >= self._until_s
        )

    async def count_read(self, kind: _Kind, usage: _Usage) -> None:
        self._reads += 1
        if kind is _Kind.SMALL:
            self._read_bytes += usage.size_bytes
        if self._reads % _READS_PER_YIELD == 0:
            await asyncio.sleep(0)

    async def count_page(self) -> None:
        self._reads += _READS_PER_PAGE
        await asyncio.sleep(0)


class BucketSizeSampler:
    """Samples this node's replicas, for the estimated size of each bucket."""

    def __init__(
        self, view: ClusterView, time: ClusterTime, stores: Stores, clock_s: Callable[[], float]
    ) -> None:
        self._view = view
        self._time = time
        self._stores = stores
        self._steps = stores.engine.steps
        self._clock_s = clock_s

    async def estimate_sizes(self) -> list[NodeBucketSize]:
        """The largest buckets on this node.

        Raises:
            StorageError: the disk cannot be read.
        """
        groups = _GroupSizes()
        sampled: _Sample = defaultdict(_Usage)
        for partitions in self._split_by_key_count(await self._steps.run(self._stored_partitions)):
            await self._sample_partitions(partitions, sampled, groups)
        large = await self._list_large_objects(groups)
        chunked = await self._list_chunked_collections(groups)
        sizes = []
        for bucket in sorted({bucket for bucket, _ in sampled}.union(large.usages, chunked.usages)):
            if bucket.startswith(SLOTS_PREFIXES):
                continue
            usage = sampled[bucket, _Kind.SMALL]
            usage.add(large.estimate(bucket, sampled[bucket, _Kind.LARGE]))
            usage.add(chunked.estimate(bucket, sampled[bucket, _Kind.CHUNKED]))
            name = decode_bucket(bucket)
            group, group_bytes = max(groups[bucket].items(), key=itemgetter(1), default=(b"", 0))
            sizes.append(
                NodeBucketSize(
                    bucket_type=name.bucket_type,
                    bucket=name.bucket,
                    keys=usage.keys,
                    size_bytes=round(usage.size_bytes),
                    largest_group=group[:GROUP_NAME_BYTES_MAX],
                    largest_group_bytes=round(group_bytes),
                )
            )
        sizes.sort(key=lambda size: -size.size_bytes)
        return sizes[:BUCKETS_MAX]

    def _split_by_key_count(self, partitions: list[int]) -> tuple[list[int], list[int]]:
        """The few partitions with far more keys than is usual, and the others."""
        counts = Counter[int]()
        for partition in partitions:
            if (trees := self._stores.trees.trees_of(partition)) is not None:
                counts[partition] = trees.key_count
        limit = 2 * median(counts.values() or [0])
        crowded = [
            one for one, count in counts.most_common(_CROWDED_PARTITIONS_MAX) if count > limit
        ]
        return crowded, [one for one in partitions if one not in crowded]

    async def _sample_partitions(
        self, partitions: list[int], totals: _Sample, groups: _GroupSizes
    ) -> None:
        """Sample as many partitions as the budget allows, and extrapolate to the others."""
        budget = _Budget(self._clock_s)
        samples = []
        for partition in partitions:
            samples.append(await self._sample_partition(partition, budget, groups))
            if budget.is_spent:
                samples = samples[:-1] or samples  # the last one may consist of very few keys
                break
        for sample in samples:
            for name, usage in sample.items():
                totals[name].add(usage, len(partitions) / len(samples))

    def _stored_partitions(self) -> list[int]:
        prefixes = map(partition_prefix, range(self._view.ring.partitions))
        ranges = [(prefix, prefix + b"\xff") for prefix in prefixes]
        held = self._stores.engine.may_hold(Table.OBJECTS, ranges)
        return [partition for partition, may_hold in enumerate(held) if may_hold]

    async def _sample_partition(
        self, partition: int, budget: _Budget, groups: _GroupSizes
    ) -> _Sample:
        index = self._stores.trees.index
        entries, _ = await self._steps.run(index.page, partition, b"", SAMPLED_KEYS_MAX + 1)
        await budget.count_page()
        counts: Counter[bytes] = Counter()
        measured: list[tuple[bytes, bytes, _Kind, _Usage]] = []
        sampled_share = 1.0
        for number, entry in enumerate(entries):
            if entry.key is None or entry.digest is None:
                continue
            if number == SAMPLED_KEYS_MAX or (measured and budget.is_spent):
                sampled_share = (entry.position + 1) / _POSITIONS
                break
            bucket, _ = bucket_and_type_prefixes(entry.key)
            counts[bucket] += 1
            if counts[bucket] <= MEASURED_KEYS_MAX:
                kind, usage = await self._steps.run(self._measure, entry.key)
                measured.append((entry.key, bucket, kind, usage))
                await budget.count_read(kind, usage)
        totals: _Sample = defaultdict(_Usage)
        for key, bucket, kind, usage in measured:
            weight = max(counts[bucket] / MEASURED_KEYS_MAX, 1)
            totals[bucket, kind].add(usage, weight / sampled_share)
            if kind is _Kind.SMALL:  # the others are listed
                groups.add(key, usage.size_bytes * weight / sampled_share)
        return totals

    async def _list_large_objects(self, groups: _GroupSizes) -> _Listing:
        large = self._stores.objects.large
        is_live = True
        budget = _Budget(self._clock_s)
        listing = _Listing()
        counts: Counter[bytes] = Counter()
        start: bytes | None = b""
        while start is not None and not budget.is_spent:
            sizes, start = await self._steps.run(large.list_sizes, start, _PAGE_ROWS)
            await budget.count_page()
            for key, size_bytes in sizes:
                bucket, _ = bucket_and_type_prefixes(key)
                counts[bucket] += 1
                if counts[bucket] > LARGE_OBJECTS_MAX:
                    listing.truncated_buckets.add(bucket)
                    start = prefix_range_end(summary_row_key(bucket))
                    break
                listing.usages[bucket].size_bytes += size_bytes
                groups.add(key, size_bytes)
                # Checking every key could use up the budget before the last bucket is listed.
                if counts[bucket] <= MEASURED_KEYS_MAX or counts[bucket] % _LIVENESS_STRIDE == 0:
                    is_live = await self._steps.run(self._is_live, key)
                if is_live and self._is_primary_of(key):
                    listing.usages[bucket].keys += 1
        listing.reached_end = start is None
        return listing

    async def _list_chunked_collections(self, groups: _GroupSizes) -> _Listing:
        budget = _Budget(self._clock_s)
        listing = _Listing()
        counts: Counter[bytes] = Counter()
        start: bytes | None = b""
        while start is not None and not budget.is_spent:
            key, start = await self._steps.run(self._next_chunked_key, start)
            if key is None:
                await budget.count_page()
                continue
            kind, usage = await self._steps.run(self._measure, key)
            await budget.count_read(kind, usage)
            bucket, _ = bucket_and_type_prefixes(key)
            if kind is _Kind.CHUNKED:  # otherwise the chunks are garbage, or still being copied
                listing.usages[bucket].add(usage)
                groups.add(key, usage.size_bytes)
            bucket_range = partition_prefix(self._stores.objects.partition_of(key)) + bucket
            counts[bucket_range] += 1
            if counts[bucket_range] == MEASURED_KEYS_MAX:
                listing.truncated_buckets.add(bucket)
                start = prefix_range_end(bucket_range)
        listing.reached_end = start is None
        return listing

    def _next_chunked_key(self, start: bytes) -> tuple[bytes | None, bytes | None]:
        """The key that owns the next chunk, if readable, and the end of that key's chunk rows."""
        rows = self._stores.engine.scan(Table.CHUNKS, start, None, 1)
        if not rows:
            return None, None
        row_key, value = rows[0]
        end = prefix_range_end(row_key[:-CHUNK_ID_BYTES])
        storage_key = storage_key_in(row_key, value)
        if storage_key is None:
            return None, end
        try:
            return self._stores.objects.key_at_storage_key(storage_key), end
        except Corrupted:
            return None, end

    def _measure(self, key: bytes) -> tuple[_Kind, _Usage]:
        """The usage of one key. Neither a large object nor a chunk is read."""
        objects = self._stores.objects
        keys = int(self._is_primary_of(key) and self._is_live(key))
        if large_bytes := objects.large.size_bytes(key):
            return _Kind.LARGE, _Usage(keys, large_bytes)
        state = objects.get(key)
        if state is None:
            return _Kind.SMALL, _Usage()
        size_bytes = bytes_with_chunks(state)
        kind = _Kind.CHUNKED if size_bytes > len(state) else _Kind.SMALL
        return kind, _Usage(keys, len(key) + size_bytes)

    def _is_primary_of(self, key: bytes) -> bool:
        """Only primaries count a key, because a rebalance temporarily leaves additional copies."""
        view = self._view
        bucket, _ = bucket_and_type_prefixes(key)
        properties = view.properties.properties_of(decode_bucket(bucket))
        if properties is None:
            return True
        partition = self._stores.objects.partition_of(key)
        return view.me in view.ring.preference_list(partition, properties.n_val).primaries

    def _is_live(self, key: bytes) -> bool:
        if not self._view.generations.is_in_current_generation(key):
            return False
        deleted = self._stores.deleted
        storage_key = self._stores.objects.storage_key(key)
        if deleted.entry_count and deleted.entry_at(storage_key):
            return False
        expiry = deleted.expiring.entry_at(storage_key) if deleted.expiring.entry_count else None
        return expiry is None or expiry.since_ms > self._time.now_ms()

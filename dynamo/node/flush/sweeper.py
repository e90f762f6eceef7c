"""Frees the disk space of keys that a flush (FLUSHDB) has deleted (`core/objects/generations.py`).

These keys form two ranges in each partition, so the work does not depend on what else is stored. No
value is read, no tombstone is written, and no other node is asked. The chunks of large collections
are freed after their root records (`chunks/upkeep.py`), and a bucket counts as swept once they are
gone too.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import compress
from typing import Final

from dynamo.core.cluster.gossip_records import GENERATION, GossipRecord
from dynamo.core.ids import TAG_START, key_tag
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.errors import DynamoError
from dynamo.node.calls import await_commit, await_commit_after_reads
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.stores.stores import Stores
from dynamo.storage.chunks.rows import storage_key_in
from dynamo.storage.engine import OnCommit
from dynamo.storage.ranges import DroppedPage, StorageKeyRange, drop_page_of_objects
from dynamo.storage.records import partition_prefix, prefix_range_end
from dynamo.storage.tables import Table

log = logging.getLogger(__name__)

PAUSE_S: Final = 1.0
"""The pause before flushed keys are removed from disk, so that several flushes share one sweep."""

BUCKETS_SWEPT_SINGLY_MAX: Final = 16

KEYS_PER_UNIT: Final = 8
KEYS_PER_S_MIN: Final = 4000
"""The minimum rate of removing flushed keys, even if requests are slow.

It takes a few per cent of a core.
"""


class FlushedKeySweeper(Part):
    """Removes a flushed bucket's old keys from the disk.

    It also rechecks one flushed bucket per second, for writes that arrived late.
    """

    def __init__(self, ctx: NodeContext, view: ClusterView, stores: Stores) -> None:
        self._generations = view.generations
        self._partitions = view.ring.partitions
        self._engine = stores.engine
        self._objects = stores.objects
        self._trees = stores.trees
        self._pacer = ctx.pacer
        self._buckets_to_recheck = deque[bytes]()
        self._is_needed = asyncio.Event()
        self._dropped = 0
        view.on_change.append(self._on_gossip_record)

    def jobs(self) -> Mapping[str, Job]:
        return {"flushed keys": self.step}

    def metrics(self) -> Sequence[Metric]:
        waiting = "flushed buckets whose old keys are still being removed from disk"
        return [
            CounterMetric(
                "flushed_keys_dropped", "flushed keys removed from disk", lambda: self._dropped
            ),
            Gauge("flushed_buckets_waiting", waiting, lambda: len(self._generations.unswept)),
        ]

    def _on_gossip_record(self, record: GossipRecord) -> None:
        if record.name[:1] == GENERATION:
            self._is_needed.set()

    async def step(self) -> None:
        """Sleep, then remove the old keys of newly flushed buckets and recheck an older one."""
        if not self._generations.known:
            await self._is_needed.wait()
        await asyncio.sleep(PAUSE_S)
        self._buckets_to_recheck = self._buckets_to_recheck or deque(self._generations.known)
        try:
            await self._sweep_all(
                sorted({*self._generations.unswept, self._buckets_to_recheck.popleft()})
            )
        except DynamoError as error:
            log.warning("failed to remove flushed keys; will retry", extra={"reason": str(error)})

    async def _sweep_all(self, buckets: list[bytes]) -> None:
        """Sweep these sorted buckets, bisecting to skip those that have nothing on disk.

        After a restart, they include every bucket that was ever flushed.
        """
        generations = self._generations
        if len(buckets) <= BUCKETS_SWEPT_SINGLY_MAX or self._objects.has_lost_records:
            for bucket in buckets:
                below = generations.first_unflushed_generation(bucket)
                is_swept = not below or await self._sweep(bucket, below)
                if is_swept and below == generations.known[bucket].number:
                    generations.unswept.discard(bucket)
                await asyncio.sleep(0)
        elif await self._engine.steps.run(self._may_hold_keys, buckets[0], buckets[-1]):
            await self._sweep_all(buckets[: len(buckets) // 2])
            await self._sweep_all(buckets[len(buckets) // 2 :])
        else:
            generations.unswept -= set(buckets) - generations.unsaved
            await asyncio.sleep(0)

    def _may_hold_keys(self, first: bytes, last: bytes) -> bool:
        stop = prefix_range_end(last) or b""
        prefixes = map(partition_prefix, range(self._partitions))
        ranges = [(prefix + first, prefix + stop) for prefix in prefixes]
        return any(
            any(self._engine.may_hold(table, ranges)) for table in (Table.OBJECTS, Table.CHUNKS)
        )

    async def _sweep(self, bucket: bytes, below: int) -> bool:
        """Drop a bucket's flushed keys, whose generation (flush counter) is less than `below`.

        Returns whether all are gone.
        """
        # Keys written before the bucket's first flush have no generation tag, so they sort both
        # before and after the tagged keys.
        before = bucket, bucket + key_tag(below)
        grouped = bucket + key_tag(0, b"\0"), bucket + key_tag(below, b"\0")
        behind = prefix_range_end(bucket + TAG_START) or b"", prefix_range_end(bucket) or b""
        prefixes = map(partition_prefix, range(self._partitions))
        ranges = [
            (prefix + start, prefix + stop)
            for prefix in prefixes
            for start, stop in (before, grouped, behind)
        ]
        for bounds in ranges:
            if (
                self._objects.has_lost_records
                and self._generations.first_unflushed_generation(bucket) >= below
            ):
                await await_commit(partial(self._objects.drop_lost_records, *bounds))
        is_whole = True
        steps = self._engine.steps
        for bounds in compress(
            ranges, await steps.run(self._engine.may_hold, Table.OBJECTS, ranges)
        ):
            rest: StorageKeyRange | None = StorageKeyRange(*bounds)
            while rest:
                _, kept, rest = await self._drop(rest, bucket, below)
                is_whole &= not kept
        return is_whole and not await steps.run(self._has_chunks, ranges)

    def _has_chunks(self, ranges: Sequence[tuple[bytes, bytes]]) -> bool:
        return any(
            start <= (storage_key_in(*row) or b"") < stop  # a row key may hold a truncated key
            for start, stop in compress(ranges, self._engine.may_hold(Table.CHUNKS, ranges))
            for row in self._engine.scan(Table.CHUNKS, start, stop, 1)
        )

    async def _drop(self, storage_keys: StorageKeyRange, bucket: bytes, below: int) -> DroppedPage:
        def drop(on_done: OnCommit) -> DroppedPage:
            # Check again that these keys are flushed: the bucket's generation number drops when it
            # becomes shared with other regions.
            if self._generations.first_unflushed_generation(bucket) >= below:
                return drop_page_of_objects(self._objects, self._trees, storage_keys, on_done)
            on_done(None)
            return DroppedPage(0, 0, None)

        page = await await_commit_after_reads(self._engine.steps, drop)
        self._dropped += page.keys
        if page.keys and not self._objects.space.is_below_target:
            units = page.keys / KEYS_PER_UNIT
            rate_min = KEYS_PER_S_MIN / KEYS_PER_UNIT
            await self._pacer.admit(units, rate_min=rate_min)
        return page

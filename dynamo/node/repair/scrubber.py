"""Scrubbing: finds damaged records before they are needed, and keeps the hash trees correct.

Damage to a record that is never read could go unnoticed for years. A slow background scan therefore
reads every object, which verifies its checksum, and compares it with its entry in the hash tree
index. The scan also looks for entries without an object. Incorrect entries are repaired, and the
partition's trees are reloaded. Lost objects then show up as differences from the other replicas,
and anti-entropy restores them. Finally, hash trees that have a snapshot on disk are rebuilt from
the index and compared with the loaded trees.

Keys and partitions that are suspect after a failed commit or a damaged record are checked without
waiting for the scan, as is every key on a disk that predates the hash tree index. Both checks run
before the trees are loaded.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence

from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.errors import DynamoError, StorageError
from dynamo.node.calls import await_commit
from dynamo.node.pacing import Pacer
from dynamo.node.part import Job, Part
from dynamo.node.repair.scrub_position import ScrubPosition
from dynamo.storage.objects import ObjectStore
from dynamo.storage.tree_index import TreeEntry
from dynamo.storage.trees import MerkleTrees

log = logging.getLogger(__name__)

ROWS_AT_ONCE = 200
"""Number of index entries read per step, which takes about 1 ms."""

OBJECTS_AT_ONCE = 32

PARTITIONS_AT_ONCE = 16
"""How many partitions' hash trees are loaded together.

Meanwhile, the changes that writes make to those trees are kept in memory.
"""

LOAD_RATE_MIN = 10_000.0
"""The minimum number of index entries loaded per second, however busy the node is.

This costs a few per cent of a core. Anti-entropy needs the hash trees, and at the pacer's minimum
rate a million keys would take 17 minutes to load.
"""

ROUND_S_MIN = 86_400.0
"""Minimum duration of a full scan: a day."""

RATE_MIN = 100.0
RATE_MAX = 500.0
"""Rows per second of the scrubbing scan. The maximum is 40 million a day, at over 1% of a core."""

COALESCE_S = 0.05
"""How long the scrubber collects keys whose hash tree entries need a recheck, before it begins.

A full disk fails a thousand commits at once, and each of their keys must be rechecked.
"""

FETCH_S_MAX = 60.0

RETRY_S = 1.0
"""Pause after a failure."""


class Scrubber(Part):
    """Keeps this node's hash trees correct and loaded, and reads its whole disk regularly.

    Attributes:
        rows: number of objects and index entries checked by scans.
        entries_repaired: number of index entries that were corrected.
        on_object: additional checks, called with each key and its durable state.
    """

    def __init__(
        self,
        trees: MerkleTrees,
        objects: ObjectStore,
        pacer: Pacer,
        *,
        partitions: int,
        position: ScrubPosition | None = None,
    ) -> None:
        self.rows = 0
        self.entries_repaired = 0
        self.on_object: list[Callable[[bytes, bytes | None], Awaitable[None]]] = []
        self._trees = trees
        self._objects = objects
        self._run_step = objects.steps.run
        self._pacer = pacer
        self._partitions = partitions
        self._position = position
        self._has_suspects = asyncio.Event()
        self._has_suspects.set()
        trees.on_suspect.append(self._has_suspects.set)

    def jobs(self) -> Mapping[str, Job]:
        return {"trees": self.keep_trees_loaded, "scrubbing": self.scan}

    def metrics(self) -> Sequence[Metric]:
        return [
            CounterMetric("scrubbed_rows", "records checked for damage", lambda: self.rows),
            CounterMetric(
                "tree_entries_mended",
                "hash tree (Merkle tree) index entries repaired",
                lambda: self.entries_repaired,
            ),
            CounterMetric(
                "trees_mended",
                "partitions whose stored hash trees were replaced because they differed from their"
                " index",
                lambda: self._trees.mended,
            ),
            Gauge(
                "trees_unloaded",
                "partitions whose hash trees are not loaded",
                lambda: len(self._trees.unloaded_partitions()),
            ),
        ]

    # -- rechecking keys, and loading hash trees -------------------------------------------------

    async def keep_trees_loaded(self) -> None:
        """Wait until keys need a recheck or hash trees are unloaded; then check and load them."""
        await self._has_suspects.wait()
        await asyncio.sleep(COALESCE_S)
        self._has_suspects.clear()
        try:
            if not self._trees.complete:
                await self._complete()
            await self._check_suspects()
            await self._load()
        except DynamoError as error:
            log.warning("failed to load hash trees; will retry", extra={"reason": str(error)})
            self._has_suspects.set()
            await asyncio.sleep(RETRY_S)

    async def _complete(self) -> None:
        """Index all objects of a disk that was written before hash trees had an index."""
        for partition in range(self._partitions):
            await self.scrub_partition(partition)
        await await_commit(self._trees.mark_complete)

    async def _check_suspects(self) -> None:
        suspects = self._trees.take_suspect_keys()
        while suspects:
            partition, keys = suspects.popitem()
            try:
                if keys is None:
                    await self.scrub_partition(partition)
                for key in keys or ():
                    await self._check(key)
                if self._trees.trees_of(partition) is not None:  # loaded before the check
                    self._trees.unload([partition])
            except DynamoError:
                self._trees.recheck_partitions([partition, *suspects])
                raise

    async def _load(self) -> None:
        unloaded = self._trees.unloaded_partitions()
        for start in range(0, len(unloaded), PARTITIONS_AT_ONCE):
            partitions = unloaded[start : start + PARTITIONS_AT_ONCE]
            self._trees.begin_load(partitions)
            await await_commit(self._trees.call_when_durable)
            for partition in partitions:
                while await self._run_step(self._trees.load_page, partition, ROWS_AT_ONCE):
                    await self._pace_load()

    async def _pace_load(self) -> None:
        await self._pacer.admit(ROWS_AT_ONCE // 50, rate_min=LOAD_RATE_MIN / 50)
        await asyncio.sleep(0)  # an idle node's pacer admits faster than pages are read

    async def rebuild_and_compare_trees(self, partition: int) -> None:
        """Rebuild a partition's hash trees from the index; replace and store them if they differ.

        Raises:
            StorageError: the disk failed.
            Overloaded: too many writes wait for the disk.
        """
        trees = self._trees
        held = self._trees.trees_of(partition)
        if held is None or not trees.index.journal.is_on:
            return

        def load_page() -> bool:  # if the trees were unloaded meanwhile, `_load` takes over
            return trees.trees_of(partition) is held and trees.load_page(partition, ROWS_AT_ONCE)

        trees.begin_load([partition])
        try:
            await await_commit(trees.call_when_durable)
            while await self._run_step(load_page):
                await self._pace_load()
        except DynamoError:
            trees.unload([partition])
            raise

    # -- the scan --------------------------------------------------------------------------------

    async def scan(self) -> None:
        """Check all objects and hash tree entries once, spread over at least a day."""
        loop = asyncio.get_running_loop()
        rate = RATE_MIN
        partition_s = ROUND_S_MIN / self._partitions
        first = self._position.partition if self._position else 0
        for offset in range(self._partitions):
            partition = (first + offset) % self._partitions
            due_s = loop.time() + partition_s
            rows_before = self.rows
            try:
                await self.scrub_partition(partition, rate_max=rate)
                await self.rebuild_and_compare_trees(partition)
            except DynamoError as error:
                log.warning(
                    "partition scrub failed",
                    extra={"partition": partition, "reason": str(error)},
                )
            # Partitions are about equally large. Aim to read the next in half of its time slot.
            rate = min(max(rate, 2 * (self.rows - rows_before) / partition_s), RATE_MAX)
            await asyncio.sleep(max(due_s - loop.time(), RETRY_S))
            if self._position:
                self._position.move_to((partition + 1) % self._partitions)

    async def scrub_partition(self, partition: int, *, rate_max: float = math.inf) -> None:
        """Check all index entries and all objects of a partition, and correct wrong entries.

        Raises:
            StorageError: the disk failed.
            Overloaded: too many writes wait for the disk.
        """
        objects = self._objects
        after = b""
        more = True
        while more:
            entries, more = await self._run_step(
                self._trees.index.page, partition, after, OBJECTS_AT_ONCE
            )
            await self._fetch([key for _, key, _ in entries if key and key not in objects.large])
            for entry in entries:
                await self._check_entry(entry)
                after = entry.storage_key
            await self._pace(len(entries), rate_max)
        after = b""
        while storage_keys := await self._run_step(
            objects.storage_keys, partition, after, OBJECTS_AT_ONCE
        ):
            keys = [await objects.fetch_key_at(storage_key) for storage_key in storage_keys]
            if unindexed := await self._run_step(self._unindexed, list(filter(None, keys))):
                await self._fetch([key for key in unindexed if key not in objects.large])
            for key in unindexed:
                await self._check(key)
            after = storage_keys[-1]
            await self._pace(len(storage_keys), rate_max)

    def _unindexed(self, keys: Sequence[bytes]) -> list[bytes]:
        self._objects.fetcher.require_tree_index_cached(keys)
        return [key for key in keys if not self._trees.index.has_entry(key)]

    def _inspect(self, key: bytes) -> tuple[bytes | None, bool]:
        """The durable state of a key, and whether its index entry matches it."""
        self._objects.fetcher.require_tree_index_cached([key])
        state = self._objects.get_and_repair_summary(key)
        return state, self._trees.index.is_up_to_date(key, state)

    async def _fetch(self, keys: Sequence[bytes]) -> None:
        until_s = asyncio.get_running_loop().time() + FETCH_S_MAX
        if not await self._objects.fetcher.fetch_for_write(keys, until_s):
            raise StorageError(f"the disk has not responded for {FETCH_S_MAX:.0f} s")

    async def _pace(self, rows: int, rate_max: float) -> None:
        self.rows += rows
        if rows:
            await self._pacer.admit(1 + rows // 10)
            await asyncio.sleep(rows / rate_max)

    async def _check_entry(self, entry: TreeEntry) -> None:
        index = self._trees.index
        if entry.key is None or (
            entry.digest is None and index.storage_key(entry.key) != entry.storage_key
        ):
            # The key of the entry is damaged. If its object exists, it gets a new entry later.
            self.entries_repaired += 1
            await await_commit(
                lambda on_commit: self._trees.remove_unreadable_entry(entry, on_commit)
            )
        if entry.key is not None:
            await self._check(entry.key)

    async def _check(self, key: bytes) -> None:
        """Compare the index entry of a key with its object, and correct it if it is wrong.

        Both are read from disk. A write that is being committed may be visible in only one of them,
        so a difference is checked again after the commit.
        """
        if key in self._objects.large:
            await self._fetch([key])
        state, is_right = await self._run_step(self._inspect, key)
        for check in self.on_object:
            await check(key, state)
        if state is not None and len(state) >= LARGE_STATE_BYTES_MIN:
            await asyncio.sleep(0)  # without a valid summary, it was read on the event loop
        if is_right:
            return
        with contextlib.suppress(StorageError):
            await await_commit(lambda on_commit: self._objects.call_when_durable(key, on_commit))
        if (await self._run_step(self._inspect, key))[1]:
            return
        self.entries_repaired += 1
        await await_commit(
            lambda on_commit: self._trees.repair_index_entry(
                key, self._objects.newest_state(key), on_commit
            )
        )

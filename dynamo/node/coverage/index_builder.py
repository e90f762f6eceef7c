"""Adds older data to the secondary index, and repairs index entries.

Each write stores its own index entries (`storage/secondary_index.py`), but data from before
release 0.3.0 has none. One pass over the disk adds them, and then marks the index complete. Until
then this node answers no query for index terms. A restart begins the pass again.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import count
from typing import Final

from dynamo.core.encoding.codec import index_entries
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.errors import Corrupted, DynamoError
from dynamo.node.calls import await_commit, await_commit_after_reads
from dynamo.node.context import NodeContext
from dynamo.node.part import Job, Part
from dynamo.node.stores.stores import Stores
from dynamo.storage.engine import OnCommit

log = logging.getLogger(__name__)

OBJECTS_AT_ONCE: Final = 100
BYTES_AT_ONCE: Final = 2**20

PAGES_PER_S_MIN: Final = 50.0
"""The minimum rate of building the index, even on a busy node: queries fail until it is built."""

RETRY_S: Final = 5.0
_WARNING_INTERVAL_S: Final = 60


class IndexBuilder(Part):
    """Builds the secondary index for this node's older values, and repairs wrong entries."""

    def __init__(self, ctx: NodeContext, stores: Stores) -> None:
        self._objects = stores.objects
        self._terms = stores.terms
        self._pacer = ctx.pacer
        self._repaired_count = 0
        self._due = asyncio.Event()
        if not self._terms.is_complete:
            self._due.set()

    def jobs(self) -> Mapping[str, Job]:
        return {"indexing": self._complete_index}

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "index_building",
                "1 while values written before the upgrade are being indexed",
                lambda: int(self._due.is_set()),
            ),
            CounterMetric(
                "index_entries_mended",
                "keys whose incorrect index entries were repaired",
                lambda: self._repaired_count,
            ),
        ]

    async def _complete_index(self) -> None:
        await self._due.wait()
        try:
            # An empty commit, to wait until all earlier changes are on disk.
            await await_commit(partial(self._terms.repair, ()))
            await self._index_all()
            await self._wait_for_repairs()
            await await_commit(self._terms.mark_complete)
        except DynamoError as error:
            log.warning("index build incomplete", extra={"reason": str(error)})
            await asyncio.sleep(RETRY_S)
        else:
            self._terms.is_complete = True
            self._due.clear()

    async def _wait_for_repairs(self) -> None:
        """Wait until no record is damaged, since the index terms of such a record are unknown."""
        for waited_s in count():
            if not self._objects.has_lost_records:
                return
            if waited_s % _WARNING_INTERVAL_S == 0:
                log.warning("index build is waiting for damaged records to be replaced")
            await asyncio.sleep(1)

    async def _index_all(self) -> None:
        start = b""
        while True:
            page = start, None, OBJECTS_AT_ONCE, BYTES_AT_ONCE
            fetched = asyncio.Event()
            self._objects.prefetch_range(*page, fetched.set)
            await fetched.wait()
            keys, states, start = await self._objects.steps.run(self._objects.read_range, *page)
            pairs = zip(keys, states, strict=True)
            await self._index([key for key, state in pairs if index_entries(state)])
            if not start:
                return
            await self._pacer.admit(rate_min=PAGES_PER_S_MIN)
            await asyncio.sleep(0)

    async def repair_entries_of_key(self, key: bytes, state: bytes | None) -> None:
        """Correct the index entries of a key, unless they match its stored `state`.

        Raises:
            StorageError: the disk failed.
            Overloaded: too many writes wait for the disk.
        """
        terms = self._terms
        run = self._objects.steps.run
        if (
            terms.is_complete
            and state
            and not await run(terms.is_up_to_date, self._objects.storage_key(key), key, state)
            and not await run(self._is_right, key)  # it may have changed meanwhile
        ):
            self._repaired_count += 1
            await self._index([key])

    def _is_right(self, key: bytes) -> bool:
        state = self._objects.summary(key)
        return not state or self._terms.is_up_to_date(self._objects.storage_key(key), key, state)

    async def _index(self, keys: Sequence[bytes]) -> None:
        """Store the index entries of the durable states of some keys.

        A key with an uncommitted write is skipped, because that write stores its own entries. If
        that write fails and the entries are wrong, this raises `Corrupted`.
        """
        objects = self._objects

        def repair(on_done: OnCommit) -> set[bytes]:
            objects.fetcher.require_summaries_cached(keys)
            durable = {key: state for key in keys if (state := objects.summary(key))}
            changing = set(filter(objects.has_pending_change, durable))
            self._terms.repair(
                [
                    (objects.storage_key(key), key, held)
                    for key, held in durable.items()
                    if key not in changing
                ],
                on_done,
            )
            return changing

        for key in sorted(await await_commit_after_reads(objects.steps, repair) if keys else ()):
            await await_commit(partial(objects.call_when_durable, key))
            if not await objects.steps.run(self._is_right, key):
                raise Corrupted("a write failed while its key was being indexed")

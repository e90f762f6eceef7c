"""Background work on chunks: expires pins, frees unreferenced chunks, replaces damaged ones.

Freeing is not rate-limited, because it must keep up with the writes that leave the garbage.

A damaged chunk is fetched by its id from another primary. If all primaries answer and none has that
chunk, the local copy cannot be repaired. If another primary holds a different version of the key,
the local copy then counts as lost, and that version replaces it.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from dynamo.core.chunks.chunk import ChunkId, chunk_id_of
from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.ids import decode_key
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.errors import DynamoError
from dynamo.node.calls import Send, await_commit, call_all
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.stores.stores import Stores
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.messages.chunks import ChunksReply, ReadChunks
from dynamo.rpc.messages.replicas import CopyReply, ReplicaGet
from dynamo.storage.chunks.key_chunks import ChunkBatch, ChunkPin, KeyChunks
from dynamo.storage.chunks.sweep import MissingChunk, missing_roots, sweep_rows
from dynamo.storage.records import PARTITION_BYTES, next_storage_key, prefix_range_end
from dynamo.storage.tables import KeyRange, Table

log = logging.getLogger(__name__)

CHECK_S: Final = 1.0
RETRY_S: Final = 5.0

SWEPT_ROWS: Final = 64
SWEPT_BYTES: Final = 2**18
SWEEP_PAUSE_S: Final = 0.01
"""The pause in a scan for unreferenced chunks, after a full page in which none was freed.

It keeps the scan from using much of an idle node.
"""

SLICES_AT_ONCE: Final = 16
"""How many batches of freed chunks may wait for their commits at a time."""

MISSING_MAX: Final = 4096
"""The most damaged chunks queued for repair. The rest are found by the scan after each repair."""


class ChunkUpkeep(Part):
    """The background work on the table of chunks."""

    def __init__(self, ctx: NodeContext, view: ClusterView, stores: Stores, send: Send) -> None:
        self._view = view
        self._objects = stores.objects
        self._run_step = stores.engine.steps.run
        self._rebuild = stores.rebuild
        self._store = stores.objects.chunks
        self._ask = partial(call_all, send, timeout_s=ctx.config.replica_timeout_s)
        self._pacer = ctx.pacer
        self._clock_s = asyncio.get_running_loop().time
        self._checks_at_s = 0.0
        self._cursors: dict[bytes, bytes] = {}  # by prefix, the position of each running sweep
        self._missing: dict[MissingChunk, None] = {}
        self._has_sweeps = asyncio.Event()
        self._has_missing = asyncio.Event()
        self._repaired_count = 0

    def jobs(self) -> Mapping[str, Job]:
        return {
            "free chunks": self._free,
            "sweep chunks": self._sweep,
            "repair chunks": self._repair,
        }

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge("chunks_damaged", "damaged chunks awaiting repair", lambda: len(self._missing)),
            Gauge(
                "chunk_cleanups_waiting",
                "removed large collections that still have chunks, and scans for such chunks",
                self._count_cleanups,
            ),
            CounterMetric(
                "chunks_repaired", "damaged chunks that were replaced", lambda: self._repaired_count
            ),
        ]

    def _count_cleanups(self) -> int:
        removed = [chunks for chunks in self._store.busy.values() if chunks.is_removed]
        return len(removed) + len(self._store.sweeps) + len(self._cursors)

    async def check_chunks_of_key(self, key: bytes, state: bytes | None) -> None:
        """Check the root chunks of a key that the scrubber has reached.

        Also schedule a scan of all the key's chunks for unreferenced and damaged ones.
        """
        if state and root_chunk_ids_in_encoded(state):
            chunks = self._store.chunks_of(key)
            await self._run_step(lambda: self._note(missing_roots(chunks)))
            chunks.sweep_later()

    # -- freeing ---------------------------------------------------------------------------------

    async def _free(self) -> None:
        store = self._store
        if not store.with_garbage:
            await (wait_for_event(store.has_work, CHECK_S) if store.busy else store.has_work.wait())
        store.has_work.clear()
        if store.sweeps:
            self._has_sweeps.set()
        if (now_s := self._clock_s()) >= self._checks_at_s:
            self._checks_at_s = now_s + CHECK_S
            for chunks in list(store.busy.values()):
                for roots, pin in list(chunks.pins.items()):
                    if pin.until_s <= now_s:
                        await self._run_step(self._expire_pin, chunks, roots)
        slices: list[asyncio.Event] = []
        while store.with_garbage and len(slices) < SLICES_AT_ONCE:
            chunks = store.with_garbage.pop(next(iter(store.with_garbage)))
            slices.append(ended := asyncio.Event())
            await self._run_step(chunks.delete_next_garbage_chunks, partial(_set, ended))
            await asyncio.sleep(0)
        for ended in slices:
            await ended.wait()

    def _expire_pin(self, chunks: KeyChunks, roots: tuple[ChunkId, ...]) -> None:
        pin = chunks.pins.get(roots)
        if pin and pin.until_s <= self._clock_s() and not self._pin_awaits_root_record(chunks, pin):
            chunks.unpin(roots)

    def _pin_awaits_root_record(self, chunks: KeyChunks, pin: ChunkPin) -> bool:
        """Whether a pin protects chunks that were copied here ahead of their key's root record.

        Such a pin is kept until the partition move or rebuild that will bring the root record has
        ended. Only the pins of the key's latest transfer and of unfinished transfers count.
        """
        placement = self._view.ring.placement
        if placement is None or (pin.is_complete and pin is not chunks.last_copy):
            return False
        targets = placement.targets.get(int.from_bytes(chunks.storage_key[:PARTITION_BYTES]), ())
        return (
            self._view.me in targets or not self._rebuild.has_all_data
        ) and not chunks.newest_roots()

    # -- sweeping --------------------------------------------------------------------------------

    async def _sweep(self) -> None:
        """Scan one page of each requested range for unreferenced or damaged chunks.

        A range that is requested again during its sweep is swept once more.
        """
        store = self._store
        cursors = self._cursors
        if not cursors:
            if not store.sweeps:
                self._has_sweeps.clear()
                await self._has_sweeps.wait()
            await asyncio.sleep(CHECK_S)
        for prefix in [swept for swept in store.sweeps if swept not in cursors]:
            del store.sweeps[prefix]
            cursors[prefix] = prefix
        try:
            for prefix in list(cursors):
                await self._sweep_page(prefix)
        except DynamoError as error:
            log.warning("chunk sweep failed", extra={"reason": str(error)})
            await asyncio.sleep(RETRY_S)

    async def _sweep_page(self, prefix: bytes) -> None:
        engine = self._store.engine
        fetched = asyncio.Event()
        page = (
            Table.CHUNKS,
            self._cursors[prefix],
            prefix_range_end(prefix),
            SWEPT_ROWS,
            SWEPT_BYTES,
        )
        engine.prefetch_ranges([KeyRange(*page)], fetched.set)
        await wait_for_event(fetched, RETRY_S)
        rows, freed, missing = await self._run_step(
            lambda: (rows := engine.scan(*page), *sweep_rows(self._store, rows))
        )
        await self._run_step(self._note, missing)
        # A damaged row key may be out of order. The cursor must not move back to it, or the scan
        # could loop forever.
        if rows and rows[-1][0] >= self._cursors[prefix]:
            self._cursors[prefix] = next_storage_key(rows[-1][0])
        else:
            del self._cursors[prefix]
        if not (freed and self._objects.space.is_below_target):
            await self._pacer.admit(len(rows) / SWEPT_ROWS)
        await asyncio.sleep(SWEEP_PAUSE_S * (len(rows) - freed) / SWEPT_ROWS)

    # -- repairing -------------------------------------------------------------------------------

    def _note(self, missing: Sequence[MissingChunk]) -> None:
        for missing_chunk in missing:
            if (
                missing_chunk not in self._missing
                and len(self._missing) < MISSING_MAX
                and missing_chunk.is_needed
            ):
                self._missing[missing_chunk] = None
                self._has_missing.set()
                log.error(
                    "damaged chunk detected",
                    extra={"storage_key": f"{missing_chunk.chunks.storage_key!r:.100}"},
                )

    async def _repair(self) -> None:
        await self._has_missing.wait()
        self._has_missing.clear()
        for missing_chunk in list(self._missing):
            await self._pacer.admit()
            try:
                if await self._is_needed(missing_chunk):
                    await self._replace(missing_chunk)
                if not await self._is_needed(missing_chunk):
                    del self._missing[missing_chunk]
                    missing_chunk.chunks.sweep_later()
            except DynamoError as error:
                log.warning("chunk repair failed", extra={"reason": str(error)})
        if self._missing:
            self._has_missing.set()
            await asyncio.sleep(RETRY_S)

    async def _is_needed(self, missing: MissingChunk) -> bool:
        return await self._run_step(lambda: missing.is_needed)

    async def _replace(self, missing: MissingChunk) -> None:
        chunks = missing.chunks
        me = self._view.me
        if (
            key := await self._run_step(self._objects.key_at_storage_key, chunks.storage_key)
        ) is None:
            return
        others = [node for node in self._view.primaries(key) if node != me]
        request = ReadChunks(key, [], [missing.id], False, 0, 0)
        replies = (await self._ask(dict.fromkeys([me, *others], request))).values()
        answers = [reply.chunks for reply in replies if isinstance(reply, ChunksReply)]
        if found := [data for some in answers for data in some if chunk_id_of(data) == missing.id]:
            await await_commit(partial(chunks.commit, ChunkBatch(None, {missing.id: found[0]})))
            self._repaired_count += 1
        elif len(answers) == len(replies):
            own = await self._run_step(self._objects.clock, key)
            clocks = await self._ask(
                dict.fromkeys(others, ReplicaGet(key, stands_in_for="", version_only=True))
            )
            # A replica with the same clock has the same damage, and is no replacement.
            is_elsewhere = any(
                isinstance(reply, CopyReply) and reply.data not in (b"", own)
                for reply in clocks.values()
            )
            if is_elsewhere and await self._is_needed(missing):
                log.error(
                    "discarding damaged copy of a large collection",
                    extra={"key": f"{decode_key(key)}"[:200]},
                )
                await await_commit(partial(self._objects.mark_lost, key))


def _set(event: asyncio.Event, _error: object) -> None:
    event.set()

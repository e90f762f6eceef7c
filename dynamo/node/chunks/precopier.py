"""Pre-copies the chunks of large collections to a partition's new replicas, before it moves.

A replica refuses a collection's root record (its *head*) until it has all the chunks. While a
partition is *joint* (its quorums need both the old and the new replicas), writes of such a key
would therefore fail until the copy ends. So the partition move stays queued
(`core/rebalancing/waves.py`) while the first old replica sends the chunks in rounds, as Raft
catches up a new server. Each round sends what was written during the previous round, including new
keys. Rounds continue until the partition is joint.

No root record is sent, so the proof in `core/cluster/placement.py` is not affected, and tombstones
can be collected meanwhile. The receiver keeps the chunks pinned (`upkeep.py`).
"""

import asyncio
import logging
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from dynamo.core.chunks.heads import bytes_with_chunks, root_chunk_ids_in_encoded
from dynamo.core.cluster.placement import Replicas
from dynamo.core.rebalancing.rebalance_progress import ChunkProgress, copy_sources_of
from dynamo.errors import DynamoError, StorageError
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.streaming.copy_budget import PARTITIONS_AT_ONCE
from dynamo.rpc.messages.chunks import TransferKind
from dynamo.storage.chunks import key_chunks
from dynamo.storage.chunks.rows import chunk_row_prefix, storage_key_in
from dynamo.storage.objects import ObjectStore
from dynamo.storage.records import (
    PARTITION_BYTES,
    next_storage_key,
    partition_prefix,
    prefix_range_end,
)
from dynamo.storage.tables import KeyRange, Table

log = logging.getLogger(__name__)

ROUND_PAUSE_S: Final = 0.25

SHORT_ROUND_S: Final = 1.0
"""New replicas count as caught up after a copy round that took at most this long.

A short round leaves few new chunks, so a client's write can wait until they are copied.
"""

STEADY_ROUND_TIME_RATIO: Final = 1.25
"""New replicas also count as caught up if two successive rounds' times are within this factor.

Further copy rounds would not shrink the backlog.
"""

FAILED_ROUNDS_MAX: Final = 20
"""After this many failed copy rounds, the partition's move starts without the pre-copied chunks.

It then does not block the queued moves of other partitions, and its status shows why it is stuck.
"""

_KEYS_PER_PACER_UNIT: Final = 16  # checking this many collections takes about 1 ms


@dataclass(slots=True)
class _PrecopyProgress:
    """The progress of copying one partition's chunks to `targets`, its new replicas."""

    targets: Replicas
    caught_up_until_s: float = -math.inf
    last_s: float = math.inf
    failures: int = 0


class ChunkPrecopier(Part):
    """Pre-copies chunks for each queued partition move whose first old replica is this node."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, objects: ObjectStore, copier: ChunkCopier
    ) -> None:
        self._view = view
        self._objects = objects
        self._engine = objects.chunks.engine
        self._copier = copier
        self._pacer = ctx.pacer
        self._clock_s = ctx.clock_s
        self._rounds: dict[int, _PrecopyProgress] = {}
        self._changed = asyncio.Event()
        view.on_placement.append(self._changed.set)

    def jobs(self) -> Mapping[str, Job]:
        return {f"chunks ahead {number}": self._step for number in range(PARTITIONS_AT_ONCE)}

    def progress(self) -> ChunkProgress:
        """Return which partitions have chunks here, and which need no more pre-copying to move."""
        sent = (
            partition
            for partition, rounds in self._rounds.items()
            if self._is_due(partition, rounds.targets)
            and (self._clock_s() < rounds.caught_up_until_s or rounds.failures >= FAILED_ROUNDS_MAX)
        )
        return ChunkProgress(frozenset(self._partitions_with_chunks()), frozenset(sent))

    def _partitions_with_chunks(self) -> Iterator[int]:
        start: bytes | None = b"" if self._objects.chunks.exist else None
        if start is not None and self._engine.steps.may_restart:
            starts = map(partition_prefix, range(self._view.ring.partitions))
            self._engine.steps.require_ranges_cached(
                *[KeyRange(Table.CHUNKS, start, None, 1, values=False) for start in starts]
            )
        try:
            while start is not None and (rows := self._engine.keys(Table.CHUNKS, start, None, 1)):
                prefix = rows[0][:PARTITION_BYTES]
                yield int.from_bytes(prefix)
                # Stop if a damaged row key sorts before `start`, or the scan could loop forever.
                start = prefix_range_end(prefix) if prefix >= start else None
        except StorageError as error:
            log.warning("failed to list chunks", extra={"reason": str(error)})

    def _is_due(self, partition: int, targets: Replicas) -> bool:
        view = self._view
        placement = self._view.placement
        return (
            partition in placement.queued
            and placement.targets[partition] == targets
            and copy_sources_of(placement, partition)[:1] == [view.me]
            and view.reachable.issuperset(targets)
        )

    async def _step(self) -> None:
        """Pick a partition that waits to move, and send its chunks to its new replicas.

        Rounds of sending repeat until the partition's move starts.
        """
        placement = self._view.ring.placement
        if placement is None or not placement.queued:
            self._changed.clear()
            await self._changed.wait()
            return
        for partition in await self._engine.steps.run(lambda: list(self._partitions_with_chunks())):
            targets = placement.targets.get(partition, ())
            if partition not in self._rounds and self._is_due(partition, targets):
                rounds = self._rounds[partition] = _PrecopyProgress(targets)
                try:
                    while self._is_due(partition, targets):
                        await self._round(partition, rounds)
                        await asyncio.sleep(ROUND_PAUSE_S)
                finally:
                    del self._rounds[partition]
                return
        await asyncio.sleep(ROUND_PAUSE_S)

    async def _round(self, partition: int, rounds: _PrecopyProgress) -> None:
        began_s = self._clock_s()
        try:
            start: bytes | None = partition_prefix(partition)
            while storage_key := await self._engine.steps.run(self._next_key, partition, start):
                start = prefix_range_end(chunk_row_prefix(storage_key))
                if not self._is_due(partition, rounds.targets):
                    return
                await self._send(partition, storage_key, rounds)
                await self._pacer.admit(1 / _KEYS_PER_PACER_UNIT)
                await asyncio.sleep(0)
        except DynamoError as error:
            log.debug(
                "failed to send chunks ahead of a partition transfer", extra={"reason": str(error)}
            )
            rounds.caught_up_until_s = -math.inf
            rounds.failures = rounds.failures + 1
            return
        took_s = self._clock_s() - began_s
        before_s = rounds.last_s
        is_steady = max(took_s, before_s) < STEADY_ROUND_TIME_RATIO * min(took_s, before_s)
        rounds.caught_up_until_s = -math.inf
        rounds.last_s = took_s
        rounds.failures = 0
        if took_s < SHORT_ROUND_S or is_steady:
            next_s = max(SHORT_ROUND_S, STEADY_ROUND_TIME_RATIO * took_s)
            rounds.caught_up_until_s = self._clock_s() + ROUND_PAUSE_S + next_s

    def _next_key(self, partition: int, start: bytes | None) -> bytes | None:
        """The storage key of the next object that has chunks in a partition; None at the end.

        The search begins at the row `start` of the table of chunks.
        """
        stop = prefix_range_end(partition_prefix(partition))
        while start and (rows := self._engine.scan(Table.CHUNKS, start, stop, 1)):
            if rows[0][0] < start:  # a damaged row key, which could make the scan loop forever
                break
            if (storage_key := storage_key_in(*rows[0])) is not None:
                return storage_key
            start = next_storage_key(rows[0][0])
        return None

    async def _send(self, partition: int, storage_key: bytes, rounds: _PrecopyProgress) -> None:
        """Send a key's chunks to its new replicas. Skip a key whose chunks fit in one message."""
        run_step = self._engine.steps.run
        if (key := await run_step(self._objects.key_at_storage_key, storage_key)) is None:
            return
        n = len(self._view.primaries(key))
        old = self._view.placement.replicas[partition][:n]
        # Only the first round is rate-limited. Later rounds must keep up with clients' writes.
        pace = TransferKind.MOVE if rounds.last_s == math.inf else TransferKind.NONE
        for node in rounds.targets[:n]:
            state = None if node in old else await run_step(self._objects.get, key)
            if not (state and (roots := root_chunk_ids_in_encoded(state))):
                continue
            if await run_step(self._exceeds_one_message, storage_key, state):
                await self._copier.copy_chunks_to(node, key, roots, pace=pace)

    def _exceeds_one_message(self, storage_key: bytes, state: bytes) -> bool:
        if bytes_with_chunks(state) > self._copier.page_bytes_max:
            return True
        prefix = chunk_row_prefix(storage_key)
        most = key_chunks.SLICE_CHUNKS
        return (
            len(self._engine.keys(Table.CHUNKS, prefix, prefix_range_end(prefix), most + 1)) > most
        )

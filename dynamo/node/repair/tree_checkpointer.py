"""Checkpoints the hash trees, which keeps their journal short and startup fast.

The partitions are checkpointed in rotation, all of them once per `JOURNAL_BYTES` of journal rows.
The journal therefore stays at about that size, and half of its entries are in memory.
`storage/tree_journal.py` explains why this is safe.

A checkpoint of a group of partitions has four steps, and a crash may occur between any two:

1. Take snapshots of their hash trees, and wait until the writes in them are durable.
2. Store their journal entries in the index.
3. Store the snapshots, without the trees if a gap in the journal has invalidated them meanwhile.
4. Remove the journal rows that all snapshots include.

If disk space is short, the journal is *drained* from its beginning instead, which frees its space
and invalidates the snapshots. Draining never uses the disk reserve: a new index entry can split a
page, so it is data like any other. An entry that does not fit is *deferred* and stays in its row,
while the rows of later removals are still drained. A pass over the journal defers all later changes
of that key too, or a restart would replay the old entry over a newer one.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import filterfalse
from typing import Final

from dynamo.errors import DynamoError, NoDiskSpace
from dynamo.node.calls import await_commit
from dynamo.node.part import Job, Part
from dynamo.node.tasks import wait_for_event
from dynamo.storage import tree_journal
from dynamo.storage.engine import Batch, DeleteRow, Engine, Operation
from dynamo.storage.objects import ObjectStore
from dynamo.storage.records import next_storage_key
from dynamo.storage.tables import Table
from dynamo.storage.tree_journal import journal_row_key
from dynamo.storage.tree_snapshots import (
    HEADER_KEY,
    TreeSnapshot,
    snapshot_key,
    snapshot_put_operation,
    take_snapshot,
)
from dynamo.storage.trees import COMPLETE_MARK, MerkleTrees

log = logging.getLogger(__name__)

KEYS_MIN = 2**17
"""A node begins to journal its hash tree entries once it has this many keys.

A smaller index does not need a journal: it loads in a second or two at startup, and many writes
share each of its disk pages.
"""

JOURNAL_BYTES = 24 * 2**20
"""The size of the hash trees' journal: about 450,000 entries with short keys.

All partitions are checkpointed once per this many bytes. At half the size, the whole index would be
rewritten twice as often. With four million keys, that adds 700 bytes of disk traffic to each write.
"""

ROWS_AT_ONCE = 256
"""The index rows that a checkpoint writes per commit.

It is multiplied by the number of partition groups that are due, to keep up with any write rate.
"""

_TURNS_MAX: Final = 256
_TURNS_AT_ONCE_MAX: Final = 32
_PAGE_BYTES: Final = 2**20
_SHORT_ROWS_AT_ONCE: Final = 16
_SHORT_PAGE_BYTES: Final = 2**16

_INSERT_BYTES: Final = 2**17
"""The free space that draining needs to add index entries: enough for each to split a page."""

_STALE_ENTRIES_MAX: Final = 64
"""Draining starts a new pass once this many deferred entries have changed again."""

PAUSE_S: Final = 0.05
"""The pause between checkpoints that only replace missing or invalid snapshots of hash trees."""

RETRY_S: Final = 1.0
CLOSE_S_MAX: Final = 5.0
_CLOSE_STEPS_MIN: Final = 16

_Row = tuple[bytes, bytes]


class TreeCheckpointer(Part):
    """Starts the hash trees' journal once the node has enough keys, and makes its checkpoints."""

    def __init__(self, engine: Engine, trees: MerkleTrees, objects: ObjectStore) -> None:
        self._engine = engine
        self._trees = trees
        self._journal = trees.index.journal
        self._objects = objects
        self._partitions = len(trees.stored.numbers)
        self._turns = min(self._partitions, _TURNS_MAX)
        self._header_row: Operation | None = None
        self._trimmed = tree_journal.PREFIX  # no journal row is left before this storage key
        self._drained = tree_journal.PREFIX  # the position of the current drain pass
        self._deferred: set[bytes] = set()
        self._stale_entries = 0
        self._is_due = asyncio.Event()
        self.wake = trees.on_checkpoint_due = self._is_due.set
        self._turn_bytes = JOURNAL_BYTES // self._turns
        self._journal.new_bytes = max(self._journal.new_bytes - JOURNAL_BYTES, 0)

    def jobs(self) -> Mapping[str, Job]:
        return {"tree checkpoints": self.checkpoint_when_due}

    async def checkpoint_when_due(self) -> None:
        """Wait until a checkpoint may be due, and make it."""
        await self._is_due.wait()
        self._is_due.clear()
        if not self._journal.is_on:
            if self._trees.loaded_key_count() < KEYS_MIN:
                return
            self._journal.is_on = True
        try:
            if self._objects.has_free_space:
                await self._checkpoint_due()
                return
            if not await self._drain():
                await wait_for_event(self._is_due, RETRY_S)
        except DynamoError as error:
            log.debug("hash tree checkpoint failed; will retry", extra={"reason": str(error)})
            await asyncio.sleep(RETRY_S)
        self.wake()

    async def close(self) -> None:
        """Checkpoint all hash trees at shutdown, within `CLOSE_S_MAX`, to empty their journal.

        This speeds up the next start and `dynamo compact`. It proceeds in steps, oldest snapshots
        first, so that a shutdown that runs out of time still shortens the journal.
        """
        is_loaded = self._trees.key_count() is not None  # false if the node failed to start
        if self._journal.is_on and is_loaded and self._objects.has_free_space:
            with suppress(DynamoError, TimeoutError):
                async with asyncio.timeout(CLOSE_S_MAX):
                    oldest = self._oldest_first()
                    step = min(-(-self._partitions // _CLOSE_STEPS_MIN), _TURNS_MAX)
                    for at in range(0, self._partitions, step):
                        await self.checkpoint(oldest[at : at + step], _TURNS_AT_ONCE_MAX)

    async def _checkpoint_due(self) -> None:
        per_turn = -(-self._partitions // self._turns)
        if turns := min(self._journal.new_bytes // self._turn_bytes, _TURNS_AT_ONCE_MAX):
            await self.checkpoint(self._oldest_first()[: turns * per_turn], turns)
            self._journal.new_bytes -= turns * self._turn_bytes
        elif unsaved := self._without_snapshot()[: _TURNS_AT_ONCE_MAX * per_turn]:
            await self.checkpoint(unsaved, 1)
            await asyncio.sleep(PAUSE_S)
        else:
            return
        self.wake()

    async def checkpoint(self, partitions: Sequence[int], turns: int = 1) -> None:
        """Store these partitions' journal entries in the index, then snapshots of their hash trees.

        Raises:
            StorageError: the disk failed, or is full.
            Overloaded: too many writes wait for the disk.
        """
        trees = self._trees
        journal = self._journal
        rows_max = turns * ROWS_AT_ONCE
        self._restart_drain()
        number = journal.next_number
        snapshots = {
            partition: take_snapshot(number, trees.trees_of(partition)) for partition in partitions
        }
        await await_commit(trees.call_when_durable)
        storage_keys = [
            key for partition in partitions for key in journal.storage_keys_in_partition(partition)
        ]
        for at in range(0, len(storage_keys), rows_max):
            await self._store_entries(
                journal.index_write_operations(storage_keys[at : at + rows_max])
            )
        if number < journal.valid_from:
            snapshots = dict.fromkeys(partitions, TreeSnapshot(number))
        batch: list[Operation] = [
            snapshot_put_operation(snapshot_key(p), snapshot) for p, snapshot in snapshots.items()
        ]
        if (
            header_row := snapshot_put_operation(HEADER_KEY, trees.stored.header())
        ) != self._header_row:
            batch.append(header_row)
        await self._commit(batch + self._incompleteness())
        self._header_row = header_row
        trees.stored.note_snapshots_stored(snapshots)
        stop = journal_row_key(min(trees.stored.numbers))
        while old := await self._read_rows(self._trimmed, stop, 4 * rows_max, _PAGE_BYTES):
            await self._commit([DeleteRow(Table.META, key) for key, _ in old])
            self._trimmed = next_storage_key(old[-1][0])

    async def _drain(self) -> bool:
        """Move the journal's oldest rows to the index, to free disk space.

        Returns True if it moved a full page of rows, so that more may be left.
        """
        journal = self._journal
        journal.new_bytes = 0
        stop = journal_row_key(journal.next_number)
        rows = await self._read_rows(self._drained, stop, ROWS_AT_ONCE, _SHORT_PAGE_BYTES)
        if rows:
            await self._store_or_defer(journal.storage_keys_changed_by(rows))
            await self._reduce_rows(rows)
            self._drained = next_storage_key(rows[-1][0])
        if len(rows) == ROWS_AT_ONCE or sum(len(row[1]) for row in rows) > _SHORT_PAGE_BYTES:
            return True
        if self._deferred and (self._can_insert or self._stale_entries >= _STALE_ENTRIES_MAX):
            self._restart_drain()
        return False

    def _restart_drain(self) -> None:
        self._drained = self._trimmed
        self._stale_entries = 0
        self._deferred.clear()

    @property
    def _can_insert(self) -> bool:
        return self._engine.size.room_bytes >= _INSERT_BYTES

    async def _store_or_defer(self, storage_keys: Sequence[bytes]) -> None:
        """Store the journal's entries for these keys in the index, as far as they fit."""
        engine = self._engine
        keys = [key for key in storage_keys if key not in self._deferred]
        self._stale_entries += len(storage_keys) - len(keys)
        entries = self._journal.index_write_operations(keys)
        if not self._can_insert:
            puts = [entry.key for entry in entries if entry.value is not None]
            held = await engine.steps.run(engine.get_all, Table.TREES, puts)
            self._deferred.update(key for key, old in zip(puts, held, strict=True) if old is None)
            entries = [entry for entry in entries if entry.key not in self._deferred]
        step = _SHORT_ROWS_AT_ONCE
        batches = [entries[at : at + step] for at in range(0, len(entries), step)]
        outcomes = await asyncio.gather(*map(self._store_entries, batches), return_exceptions=True)
        for batch, outcome in zip(batches, outcomes, strict=True):
            if isinstance(outcome, NoDiskSpace):
                self._deferred.update(entry.key for entry in batch)
            elif isinstance(outcome, BaseException):
                raise outcome

    async def _reduce_rows(self, rows: Sequence[_Row]) -> None:
        """Remove everything but the deferred entries from these journal rows."""
        batch: list[Operation] = []
        for key, record in rows:
            if not self._deferred:
                batch.append(DeleteRow(Table.META, key))
            elif (left := self._journal.reduce_row((key, record), self._deferred)).value != record:
                batch.append(left)
        if batch:
            self._journal.invalidate_snapshots()
            self._header_row = None
            await self._commit([*batch, DeleteRow(Table.META, HEADER_KEY), *self._incompleteness()])
        else:
            await asyncio.sleep(0)  # a pass that commits nothing must not block the event loop

    def _oldest_first(self) -> list[int]:
        """All partitions, oldest snapshot first."""
        return sorted(range(self._partitions), key=self._trees.stored.numbers.__getitem__)

    def _without_snapshot(self) -> list[int]:
        """The loaded partitions without a valid snapshot, whose trees a restart would rebuild."""
        invalid = filterfalse(self._trees.stored.is_valid, range(self._partitions))
        return [partition for partition in invalid if self._trees.trees_of(partition) is not None]

    def _incompleteness(self) -> list[Operation]:
        """The operations that mark an incomplete hash tree index on disk; none if it is complete.

        The mark makes the next start check the index. The damaged journal row that revealed the
        problem may have been removed by then.
        """
        return [] if self._trees.complete else [DeleteRow(Table.META, COMPLETE_MARK)]

    async def _read_rows(self, start: bytes, stop: bytes, limit: int, bytes_max: int) -> list[_Row]:
        engine = self._engine
        if start >= stop:
            return []
        rows = await engine.steps.run(engine.scan, Table.META, start, stop, limit, bytes_max)
        # Skip rows before `start`: a damaged storage key may be out of order, and would move the
        # cursor backwards.
        return [row for row in rows if row[0] >= start]

    async def _store_entries(self, entries: Batch) -> None:
        await self._commit(entries)
        self._journal.forget_stored_entries(entries)

    async def _commit(self, batch: Batch) -> None:
        await await_commit(partial(self._engine.commit, batch))

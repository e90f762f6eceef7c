"""Stores hints: writes that this node keeps for nodes that are down (Dynamo 4.6).

A hint is a state, kept by target and key. A second write for the same target and key is joined to
the first. A hint may be the only copy of an acknowledged write, so none is dropped to make room for
others: a hint that does not fit is refused, and the writer is told.

Changes are stored in batches, one at a time. Those that come while a batch is being committed
gather, and the next batch is made of them and of what is on the disk by then. So no hint is ever
built on a commit that fails. The ledger (`HintCounts`) is stored in the same batch, which keeps it
exact in every state that a crash can leave. The price is that a hint may wait for one commit more
than a write of the node's own.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice, starmap
from typing import Final, Literal, NamedTuple

from dynamo.core.encoding.codec import clock_of, decode_siblings, has_one_sibling
from dynamo.core.hints.held_keys import HeldKeys
from dynamo.core.ids import NodeId, decode_key
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN, SPARE_ROOM_ROW_BYTES_MAX
from dynamo.errors import BadRequest, Corrupted, DynamoError, Overloaded, StorageError, if_unused
from dynamo.storage.commits import fits_in_queue, report_callback_failure
from dynamo.storage.engine import Engine, Operation, PutRow
from dynamo.storage.hints.hint_format import (
    LEDGER_STORAGE_KEY,
    HintCounts,
    HintRow,
    replace_hint_operations,
    seal_hint_counts,
    unseal_hint,
    unseal_hint_counts,
)
from dynamo.storage.hints.hint_limits import HintLimits
from dynamo.storage.hints.hint_quota import HintQuota
from dynamo.storage.hints.hint_reader import HintReader
from dynamo.storage.hints.hint_repair import HintRepairPlanner
from dynamo.storage.hints.hint_totals import HintChange, HintTotals
from dynamo.storage.hints.large_hints import Name
from dynamo.storage.tables import Table

BATCH_BYTES_MAX: Final = 4 * 2**20
"""The most bytes that one batch reads and writes.

A larger hint has a batch of its own: if the disk has no free space for it, no other hint fails with
it.
"""

_MERGE_BYTES: Final = 256
"""The memory that a queued write to a hint takes besides its key and state."""

_REMOVAL_BYTES: Final = 2**16
_REMOVALS_MIN: Final = 64
"""A batch may always remove this many hints.

To remove more, it needs `_REMOVAL_BYTES` of free space for each, for the rewritten pages.
"""

_COLD_HINTS_MAX: Final = 512
"""The most hints per batch while reads miss the page cache. Checking their pages takes 5 ms."""

OnDone = Callable[[DynamoError | None], None]
"""Called once on the event loop: None if the change is durable, else why nothing of it is."""


class _Merge(NamedTuple):
    """A queued write to merge into a hint. Its space in the quota is already reserved."""

    name: Name
    state: bytes
    hinted_at_ms: int
    reserved_bytes: int
    size_bytes: int
    on_done: OnDone


class _Removal(NamedTuple):
    """A queued request to delete a hint, provided that its clock is still `clock`."""

    clock: bytes
    outcome: Literal["delivered", "expired"]
    on_done: OnDone


@dataclass(slots=True)
class _HintBatch:
    """Changes that are committed atomically.

    Attributes:
        sequence: the last sequence number assigned.
        counted: the increments of the `HintCounts`, by field name.
        operations: what to store, except the `HintCounts`.
        changes: the hints that change.
        merges: the merges whose reserved space is released at the end.
        callbacks: each is paired with an error that overrides the commit's outcome, or None.
        work_bytes: the bytes that the batch reads and writes.
        large_states: the large hints that it stores.
        corrupted: how many records and rows it repairs.
        repaired: the unreadable hints that it repairs, each as target and key or sequence.
    """

    sequence: int
    counted: Counter[str] = field(default_factory=Counter)
    operations: list[Operation] = field(default_factory=list)
    changes: list[HintChange] = field(default_factory=list)
    merges: list[_Merge] = field(default_factory=list)
    callbacks: list[tuple[OnDone, DynamoError | None]] = field(default_factory=list)
    work_bytes: int = 0
    large_states: list[tuple[HintRow, bytes]] = field(default_factory=list)
    corrupted: int = 0
    repaired: set[tuple[NodeId, bytes | int]] = field(default_factory=set)


class HintStore(HintReader):
    """The hints of one node. Keys and states are encoded.

    Attributes:
        on_stored: each is called with the encoded key and state of each durable hinted write.
        held_keys: a summary of the hints' keys, by target.
        quota: how much may be held.
        counts: how many hints were ever stored, delivered, superseded and expired; durable.
        corrupted: how many records and rows were unreadable, and were repaired or dropped.
    """

    def __init__(
        self,
        engine: Engine,
        partition_of: Callable[[bytes], int],
        *,
        bytes_max: int = 2**30,
        siblings_max: int = 100,
        siblings_bytes_max: int = 60 * 2**20,
        queued_bytes_max: int = 32 * 2**20,
        on_change: Callable[[bytes, int], None] = lambda key, change: None,
    ) -> None:
        """Serve the hints of an engine; reads all their rows once.

        Args:
            engine: the storage engine.
            partition_of: the partition of an encoded key.
            bytes_max: the quota for keys and states; hints that would exceed it are refused.
            siblings_max: the most siblings in one hint.
            siblings_bytes_max: the most bytes of these values, if there are several.
            queued_bytes_max: hints are refused while so much waits for the disk, objects included.
                Less than the engine's own bound, so that under load hints give way to objects.
            on_change: called with a hint's encoded key (b"" if unreadable) and a number: 1 if the
                hint was loaded or added, 0 if it is about to change or go, -1 if it has gone. A
                write that waits for the disk counts like a hint.

        Raises:
            StorageError: the disk cannot be read.
        """
        self.on_stored: list[Callable[[bytes, bytes], None]] = []
        self.check_write: Callable[[bytes, bytes], None] | None = None  # may refuse a key and state
        self.held_keys = HeldKeys(partition_of)
        totals = HintTotals(on_change, self.held_keys)
        super().__init__(engine, partition_of, totals, self._repair_soon)
        self._count_all()
        self.quota = HintQuota(self._totals, bytes_max)
        self.counts = unseal_hint_counts(
            engine.get(Table.META, LEDGER_STORAGE_KEY), held=self.hint_count
        )
        self.corrupted = 0
        self._limits = HintLimits(siblings_max, siblings_bytes_max)
        self._queued_bytes_max = queued_bytes_max
        self._on_change = on_change
        # What waits for the next batches. Each hint is read and written once for all its changes.
        self._removals: dict[Name, list[_Removal]] = {}
        self._merges: dict[Name, list[_Merge]] = {}
        self._waiting_bytes = 0
        self._large_merges: set[Name] = set()  # may include hints that have left `_merges`
        self._repair_planner: HintRepairPlanner | None = None
        self._unreadable: set[tuple[NodeId, bytes | int]] = set()
        self._is_busy = False
        self._has_failed = False
        self._is_closing = False
        self._idle: asyncio.Future[None] | None = None

    @property
    def is_empty(self) -> bool:
        """Whether there is no hint, and none is on its way to the disk."""
        return not self._is_busy and not self.hint_count

    def has_hint(self, key: bytes) -> bool:
        """Whether there is a hint of a key for any node, or one is on its way to the disk.

        Raises:
            StorageError: the disk cannot be read.
        """
        if not (self._is_busy or self._totals.by_target):
            return False
        # An unreadable hint does not count: it will never be delivered. A large one is not read
        # here, so it counts until an attempt to deliver it finds the damage.
        return self.quota.has_reservation(key) or any(
            (target, key) in self.large.rows or self.get(target, key)
            for target in list(self._totals.by_target)
        )

    # -- what is asked for -----------------------------------------------------------------------

    def merge(
        self, target: NodeId, key: bytes, incoming: bytes, hinted_at_ms: int, on_done: OnDone
    ) -> None:
        """Merge a write into the key's hint for `target`; `on_done` is called once that is durable.

        `on_done` gets `BadRequest` if the hint would grow past the limits of a key. Nothing was
        stored then.

        Raises:
            CodecError: `incoming` or `key` does not decode; nothing was stored.
            HintsFull: there is no free space; nothing was stored.
            Overloaded: the disk write queue is full or the store is closed; nothing was stored.
            StorageError: the disk cannot be read; nothing was stored.
        """
        if self._is_closing:  # a write may still arrive just after the connections were closed
            raise Overloaded("this node is stopping")
        # Decode only to validate: a malformed state or key would be stored, but never be readable.
        if not has_one_sibling(incoming):
            decode_siblings(incoming)
        decode_key(key)
        if self.check_write is not None:
            self.check_write(key, incoming)
        queued_bytes = self._engine.queued_bytes + self._waiting_bytes
        hint_bytes = len(key) + len(incoming)
        if not (
            fits_in_queue(queued_bytes, hint_bytes, self._queued_bytes_max)
            or self._fits_beside_large_writes(queued_bytes, hint_bytes)
        ):
            raise Overloaded(
                f"disk write queue is full: {queued_bytes} bytes are queued, the limit for hints"
                f" is {self._queued_bytes_max}"
            )
        reserved_bytes = self.require_room_for_merge(target, key, incoming)
        size_bytes = hint_bytes + _MERGE_BYTES
        merge = _Merge((target, key), incoming, hinted_at_ms, reserved_bytes, size_bytes, on_done)
        self.quota.reserve(target, key, reserved_bytes)
        self._on_change(key, 1)
        self._waiting_bytes += merge.size_bytes
        if size_bytes > SPARE_ROOM_ROW_BYTES_MAX:
            self._large_merges.add(merge.name)
        self._merges.setdefault(merge.name, []).append(merge)
        self._begin_soon()

    def has_waiting_merge(self, prefix: bytes) -> bool:
        """Whether a write of a key with this prefix has yet to be passed to the engine."""
        return any(key.startswith(prefix) for _, key in self._merges)

    def _fits_beside_large_writes(self, queued_bytes: int, hint_bytes: int) -> bool:
        """Whether a hint is small, and would fit if no large writes were queued."""
        large_bytes = self._engine.large_queued_bytes + sum(
            merge.size_bytes
            for name in self._large_merges
            for merge in self._merges.get(name, ())
            if merge.size_bytes > SPARE_ROOM_ROW_BYTES_MAX
        )
        return hint_bytes + _MERGE_BYTES <= SPARE_ROOM_ROW_BYTES_MAX and fits_in_queue(
            queued_bytes - large_bytes, hint_bytes, self._queued_bytes_max
        )

    def end_restarts(self, names: Iterable[Name]) -> None:
        """In a restartable read, wait until these hints are cached, and then forbid restarts."""
        if self.steps.may_restart:
            self.steps.require_cached(Table.HINTS, list(starmap(self._storage_key, names)))
            self.steps.may_restart = False

    def require_room_for_merge(self, target: NodeId, key: bytes, incoming: bytes) -> int:
        """By how many bytes the hints would grow if `incoming` were merged into this hint now.

        Raises:
            HintsFull: there is no free space for that.
            StorageError: the disk cannot be read.
        """
        return self.quota.require_room_for_merge(
            target,
            key,
            incoming,
            lambda: self.get(target, key) if self.totals_for(target).hints else None,
        )

    def remove_delivered(
        self, target: NodeId, key: bytes, delivered: bytes, on_done: OnDone
    ) -> None:
        """Remove a delivered hint, unless another write was merged into it since.

        `on_done` is called once the hint is durably gone, or soon if it stays.
        """
        self._remove((target, key), _Removal(clock_of(delivered), "delivered", on_done))

    def expire(self, target: NodeId, key: bytes, clock: bytes, on_done: OnDone) -> None:
        """Remove an undelivered hint, unless its clock has changed.

        Other replicas must hold its state durably. `on_done` is called as by `remove_delivered`.
        """
        self._remove((target, key), _Removal(clock, "expired", on_done))

    def _remove(self, name: Name, removal: _Removal) -> None:
        self._removals.setdefault(name, []).append(removal)
        self._begin_soon()

    def _repair_soon(self, target: NodeId, what: bytes | int) -> None:
        """Schedule the repair of a record or row. A closing store leaves it to the next start."""
        if not self._is_closing:
            self._unreadable.add((target, what))
            self._begin_soon()

    async def close(self) -> None:
        """Finish the queued changes. No change may be requested afterwards."""
        self._is_closing = True
        if self._is_busy:
            self._idle = asyncio.get_running_loop().create_future()
            await self._idle

    # -- batches ---------------------------------------------------------------------------------

    def _begin_soon(self) -> None:
        assert not self._is_closing, "a change after close"
        if not self._is_busy:
            self._is_busy = True
            # Deferred, so that all changes of this event loop iteration form one batch.
            asyncio.get_running_loop().call_soon(self._begin)

    def _begin(self) -> None:
        """Choose the next batch's hints. Changes to other hints wait while its pages are loaded."""
        if self._unreadable:
            self.steps.start(partial(self._commit, self._repair))
            return
        # After a failed batch the disk may be full, so try the removals alone, which may still fit.
        merges = {} if self._has_failed and self._removals else self._merges
        removals_max = max(self._engine.size.room_bytes // _REMOVAL_BYTES, _REMOVALS_MIN)
        names = list(dict.fromkeys((*islice(self._removals, removals_max), *merges)))
        if large := self._large_merges:
            # A full disk queue rejects a batch with a large hint, so small ones must not share it.
            large.intersection_update(self._merges)
            oldest = next(iter(merges or names), None)
            names = [name for name in names if (name in large) == (oldest in large)]
        if self._engine.is_cold:
            del names[_COLD_HINTS_MAX:]
        self.steps.start(partial(self._commit, partial(self._fill, names, merges)))

    def _commit(self, fill: Callable[[_HintBatch], None]) -> None:
        """Make a batch, and send it to the disk."""
        batch = _HintBatch(self._sequence)
        try:
            fill(batch)
            counts = self.counts.plus(batch.counted)
            if counts != self.counts:
                batch.operations.append(
                    PutRow(Table.META, LEDGER_STORAGE_KEY, seal_hint_counts(counts))
                )
            for before, _ in batch.changes:
                if before is not None:
                    self._on_change(before.key, 0)
            if batch.operations:
                self._engine.commit(
                    batch.operations, lambda error: self._end(batch, counts, if_unused(error))
                )
        except (Overloaded, StorageError) as error:
            self._end(batch, self.counts, error)
        else:
            if not batch.operations:
                self._end(batch, counts, None)

    def _repair(self, batch: _HintBatch) -> None:
        """Repair the unreadable hints of one target, before any other change."""
        if self._repair_planner is None:
            target, _ = next(iter(self._unreadable))
            unreadable = [what for node, what in self._unreadable if node == target]
            self._repair_planner = HintRepairPlanner(
                self._engine, self._storage_key, target, unreadable
            )
        planner = self._repair_planner
        batch.repaired = {(planner.target, what) for what in planner.unreadable}
        repaired = planner.advance()
        if repaired is None:  # this batch stays empty, and the next one continues the search
            batch.repaired = set()
            return
        batch.operations += repaired.operations
        batch.changes += [HintChange(row, None) for row in repaired.gone]
        batch.counted["expired"] = len(repaired.gone)
        batch.corrupted = repaired.corrupted

    def _fill(self, names: list[Name], merges: dict[Name, list[_Merge]], batch: _HintBatch) -> None:
        """Fill a batch with the queued changes of some hints."""
        read = [name for name in names if name in merges or name not in self.large.summaries]
        self.end_restarts(read)  # a restart would lose the changes dequeued below
        for name in names:
            waiting = merges.get(name, [])
            taken = self._change(batch, name, self._removals.get(name, ()), waiting)
            if taken is None:
                break
            self._removals.pop(name, None)
            if taken:
                self._waiting_bytes -= sum([merge.size_bytes for merge in waiting[:taken]])
                del waiting[:taken]
            if waiting:  # the batch is full
                break
            merges.pop(name, None)

    def _change(
        self, batch: _HintBatch, name: Name, removals: Sequence[_Removal], merges: Sequence[_Merge]
    ) -> int | None:
        """Add one hint's changes to a batch.

        Returns the number of merges taken, or None if all its changes must wait for a later batch.
        """
        target, key = name
        storage_key = self._storage_key(target, key)
        summary = None if merges else self.large.summaries.get(name)  # a removal needs no bodies
        if batch.work_bytes > BATCH_BYTES_MAX:
            return None
        try:
            record = None if summary else self._engine.get(Table.HINTS, storage_key)
        except StorageError as error:  # only this hint's changes fail
            batch.callbacks += [(removal.on_done, error) for removal in removals]
            batch.callbacks += [(merge.on_done, error) for merge in merges]
            batch.merges += merges
            return len(merges)
        first_bytes = merges[0].size_bytes + len(record or b"") if merges else 0
        if first_bytes and batch.work_bytes and batch.work_bytes + first_bytes > BATCH_BYTES_MAX:
            return None
        try:
            before, state = (None, b"") if record is None else unseal_hint(storage_key, record)
        except Corrupted:
            self.large.forget(name)
            self._unreadable.add(name)
            return None
        if summary:
            before = self.large.rows[name]
            state = summary
        if not merges:
            batch.work_bytes += len(state)
        row = before
        for clock, outcome, on_done in removals:
            batch.callbacks.append((on_done, None))
            if row is not None and clock_of(state) == clock:
                batch.counted[outcome] += 1
                row = None
        taken = 0
        for merge in merges:
            # Each join reads the whole hint.
            work_bytes = merge.size_bytes + (0 if row is None else len(state))
            if taken and batch.work_bytes + work_bytes > BATCH_BYTES_MAX:
                break
            batch.work_bytes += work_bytes
            taken += 1
            refusal = None
            try:
                joined = (
                    merge.state if row is None else self._limits.join_states(state, merge.state)
                )
            except BadRequest as error:
                joined = None
                refusal = error
            batch.callbacks.append((merge.on_done, refusal))
            if joined is None:
                continue
            batch.sequence += 1
            batch.counted["stored"] += 1
            if row is not None:
                batch.counted["superseded"] += 1
            since = batch.sequence if row is None else row.since
            size_bytes = len(key) + len(joined)
            row = HintRow(target, batch.sequence, since, merge.hinted_at_ms, size_bytes, key)
            state = joined
        batch.merges += merges[:taken]
        if row != before:
            batch.changes.append(HintChange(before, row))
            batch.operations += replace_hint_operations(storage_key, before, row, state)
            if row is not None and row.size_bytes >= LARGE_STATE_BYTES_MIN:
                batch.large_states.append((row, state))
        return taken

    def _end(self, batch: _HintBatch, counts: HintCounts, error: DynamoError | None) -> None:
        """Finish a batch: count it if it was stored, release its space and run its callbacks."""
        self.steps.may_restart = False
        if batch.repaired:
            self._unreadable -= batch.repaired
            self._repair_planner = None
        self._has_failed = error is not None
        if error is None:
            self.counts = counts
            self.corrupted += batch.corrupted
            self._sequence = batch.sequence
            for change in batch.changes:
                self._totals.record_change(change)
            if batch.large_states or self.large.rows:
                self.large.record_changes(batch.changes)
            for row, state in batch.large_states:
                self.large.remember_summary(row, state)
        elif batch.repaired:
            # The repair failed. Fail the target's queued changes too, or each would retry it.
            self._take_waiting(batch)
        for (target, key), incoming, _, reserved_bytes, _, _ in batch.merges:
            for listener in self.on_stored if error is None else ():
                try:
                    listener(key, incoming)
                except Exception as failure:
                    report_callback_failure(failure)
            self.quota.release(target, key, reserved_bytes)
            self._on_change(key, -1)
        if self._merges or self._removals or self._unreadable:
            asyncio.get_running_loop().call_soon(self._begin)
        else:
            self._is_busy = False
            if self._idle is not None:
                self._idle.set_result(None)
        for on_done, refusal in batch.callbacks:
            try:
                on_done(refusal or error)
            except Exception as failure:
                report_callback_failure(failure)

    def _take_waiting(self, batch: _HintBatch) -> None:
        """Move a target's queued changes into its failed repair batch, so that they fail too."""
        [target] = {target for target, _ in batch.repaired}
        for name in [name for name in self._removals if name[0] == target]:
            batch.callbacks += [(removal.on_done, None) for removal in self._removals.pop(name)]
        for name in [name for name in self._merges if name[0] == target]:
            merges = self._merges.pop(name)
            batch.callbacks += [(merge.on_done, None) for merge in merges]
            batch.merges += merges
            self._waiting_bytes -= sum([merge.size_bytes for merge in merges])

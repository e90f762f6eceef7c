"""An in-memory engine with fault injection, for simulations and tests.

A `SimulatedDisk` outlives the engines that are opened on it, as a disk outlives processes. An
engine does group commit, as the real one does: batches that were queued while the last group was
committed become durable together, after a delay that the simulation chooses.

A crash may keep any part of a group that `Engine` allows, while LMDB keeps all of it or nothing. So
a store that is right on this disk is right on LMDB.
"""

import asyncio
import enum
import random
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import accumulate, filterfalse
from typing import TypeVar

from dynamo.errors import CommitFailed, NoDiskSpace, StorageError
from dynamo.storage.commits import GroupCommitter, QueuedCommit, added_bytes, may_use_reserve
from dynamo.storage.engine import Operation, PutRow, StoreSize
from dynamo.storage.memory_cache import SimulatedPageCache
from dynamo.storage.pending_reads import PendingReads
from dynamo.storage.steps import RestartableReadRunner
from dynamo.storage.tables import KeyRange, Table, TableKeys, first_key_between

_T = TypeVar("_T")


class SimulatedDisk:
    """The durable key-value tables of a simulated node. They survive the crash of its engine.

    Attributes:
        held_bytes: the size of all values.
        values: by table and key.
        sorted_keys: the keys of each table.
        bytes_max: the limit of `held_bytes`; data beyond it is refused.
        full: another program has taken all free space, so batches that add data are refused.
        reserve_bytes: how much removals may add to a full disk.
        exhausted: the reserve is gone too, so every batch is refused.
    """

    def __init__(self) -> None:
        self.held_bytes = 0
        self.bytes_max = 2**40
        self.reserve_bytes = 2**20
        self._reserve_used_bytes = 0
        self.full = self.exhausted = False
        self._kept: SimulatedDisk | None = (
            None  # what a power cut leaves, if `start_losing_fsyncs` was called
        )
        self.values: dict[Table, dict[bytes, bytes]] = {table: {} for table in Table}
        self.sorted_keys: dict[Table, list[bytes]] = {table: [] for table in Table}

    @property
    def room_bytes(self) -> int:
        """How much more data fits."""
        return 0 if self.full or self.exhausted else max(self.bytes_max - self.held_bytes, 0)

    @property
    def spare_bytes(self) -> int:
        """The bytes that removals may add: the free space plus the unused reserve."""
        left_bytes = max(self.reserve_bytes - self._reserve_used_bytes, 0)
        return 0 if self.exhausted else self.room_bytes + left_bytes

    def copy(self) -> "SimulatedDisk":
        """An independent copy of the disk's current content."""
        copy = SimulatedDisk()
        copy.restore(self)
        return copy

    def restore(self, source: "SimulatedDisk") -> None:
        """Replace the disk's content by a copy of `source`'s, which then survives a power cut."""
        self._kept = None
        self.held_bytes = source.held_bytes
        self.values = {table: dict(values) for table, values in source.values.items()}
        self.sorted_keys |= {table: list(keys) for table, keys in source.sorted_keys.items()}

    def wipe(self) -> None:
        """Erase the disk."""
        self.restore(SimulatedDisk())

    def start_losing_fsyncs(self) -> None:
        """From now on, acknowledge commits as durable although a power cut would lose them."""
        if self._kept is None:
            self._kept = self.copy()

    def lose_unsynced_commits(self) -> None:
        """Simulate a power cut: undo all commits since `start_losing_fsyncs`, and end that mode."""
        if self._kept is not None:
            self.restore(self._kept)

    def corrupt(self, table: Table, key: bytes, rng: random.Random) -> None:
        """Flip one bit of a stored value; the key must exist."""
        value = bytearray(self.values[table][key])
        bit = rng.randrange(len(value) * 8)
        value[bit // 8] ^= 1 << bit % 8
        self.values[table][key] = bytes(value)

    def get(self, table: Table, key: bytes) -> bytes | None:
        """The value of a key, or None."""
        return self.values[table].get(key)

    def scan(
        self,
        table: Table,
        start: bytes,
        stop: bytes | None,
        limit: int,
        bytes_max: int | None = None,
        *,
        reverse: bool = False,
    ) -> list[tuple[bytes, bytes]]:
        """As `Engine.scan`."""
        keys = self.sorted_keys[table]
        values = self.values[table]
        first = bisect_left(keys, start)
        end = len(keys) if stop is None else bisect_left(keys, stop)
        indexes = range(end - 1, first - 1, -1) if reverse else range(first, end)
        rows = [(keys[at], values[keys[at]]) for at in indexes[: max(limit, 0)]]
        if bytes_max is None:
            return rows
        before = accumulate((len(value) for _, value in rows), initial=0)
        return [row for row, size in zip(rows, before, strict=False) if size <= bytes_max]

    def count(self, table: Table) -> int:
        """How many pairs there are."""
        return len(self.sorted_keys[table])

    def store(self, batch: Sequence[Operation]) -> bool:
        """Apply all operations in order, or none if they do not fit; returns whether it did."""
        excess_bytes = added_bytes(batch, self.get) - self.room_bytes
        fits = excess_bytes <= 0 or may_use_reserve(batch, self.get, self.spare_bytes)
        if self.exhausted or not fits:
            return False
        self._reserve_used_bytes = max(self._reserve_used_bytes + excess_bytes, 0)
        for operation in batch:
            self.apply(operation)
        return True

    def apply(self, operation: Operation) -> None:
        """Apply one operation, even if the disk is full."""
        keys = self.sorted_keys[operation.table]
        values = self.values[operation.table]
        key = operation.key
        self.held_bytes -= len(values.get(key, b""))
        if isinstance(operation, PutRow):
            self.held_bytes += len(operation.value)
            if key not in values:
                insort(keys, key)
            values[key] = operation.value
        elif values.pop(key, None) is not None:
            del keys[bisect_left(keys, key)]


class CommitFault(enum.Enum):
    """How a commit fails.

    FULL: the batch does not fit; others may.
    FLUSH: the flush failed, so this group and all later ones fail.
    """

    FULL = enum.auto()
    FLUSH = enum.auto()


class MemoryEngine(GroupCommitter):
    """An `Engine` over a `SimulatedDisk`.

    Attributes:
        is_cold: simulates a store far larger than memory. While it is set, background reads take
            time. Otherwise they end at once.
        read_s: returns the duration of the next background read, in seconds.
        cache: the rows that a cold store has in memory.
        on_stall: called when a read of a cold store would block the event loop.
    """

    def __init__(
        self,
        disk: SimulatedDisk,
        *,
        delay_s: Callable[[], float] = lambda: 0.0,
        queued_bytes_max: int = 64 * 2**20,
    ) -> None:
        """Open the disk; no other engine may be open on it.

        Args:
            disk: what is durable.
            delay_s: returns how long the next group commit takes, in seconds.
            queued_bytes_max: as for the real engine.
        """
        super().__init__(queued_bytes_max, RestartableReadRunner(self))
        self.is_cold = False
        self.on_cold_changed: list[Callable[[], None]] = []
        self.read_s: Callable[[], float] = lambda: 0.001
        self.cache = SimulatedPageCache(disk.sorted_keys)
        self.on_stall: Callable[[Table], None] = lambda _table: None
        self._disk = disk
        self._delay_s = delay_s
        self._pending_reads = PendingReads()
        self._next_step: asyncio.Handle | None = None
        self._under_way: list[QueuedCommit] = []
        self._faults: deque[CommitFault | None] = deque()  # the outcomes of the next batches
        self.failure: CommitFailed | None = None
        self._idle: asyncio.Future[None] | None = None

    def set_cold(self, is_cold: bool) -> None:
        """Change `is_cold`."""
        self.is_cold = is_cold
        for listener in self.on_cold_changed:
            listener()

    def get(self, table: Table, key: bytes) -> bytes | None:
        if self.is_cold and self.cache.uncached_keys(table, (key,)):
            self.steps.require_cached(table, (key,))
            self.on_stall(table)
            self.cache.load(table, (key,))
        return self._disk.values[table].get(key)

    def get_all(self, table: Table, keys: Sequence[bytes]) -> list[bytes | None]:
        if self.is_cold:
            self.steps.require_cached(table, keys)
        return [self.get(table, key) for key in keys]

    def scan(
        self,
        table: Table,
        start: bytes,
        stop: bytes | None,
        limit: int,
        bytes_max: int | None = None,
    ) -> list[tuple[bytes, bytes]]:
        if self.is_cold:
            self._read_ranges(KeyRange(table, start, stop, limit, bytes_max))
        return self._disk.scan(table, start, stop, limit, bytes_max)

    def keys(
        self, table: Table, start: bytes, stop: bytes | None, limit: int, *, reverse: bool = False
    ) -> list[bytes]:
        if self.is_cold:
            self._read_ranges(KeyRange(table, start, stop, limit, values=False, reverse=reverse))
        return [key for key, _ in self._disk.scan(table, start, stop, limit, reverse=reverse)]

    def first_keys(
        self, table: Table, ranges: Sequence[tuple[bytes, bytes]], *, reverse: bool = False
    ) -> list[bytes]:
        if self.is_cold:
            self._read_ranges(
                *[KeyRange(table, *between, 1, values=False, reverse=reverse) for between in ranges]
            )
        keys = self._disk.sorted_keys[table]
        return [first_key_between(keys, start, stop, reverse) for start, stop in ranges]

    def may_hold(self, table: Table, ranges: Sequence[tuple[bytes, bytes]]) -> list[bool]:
        return list(map(bool, self.first_keys(table, ranges)))

    def count(self, table: Table) -> int:
        return self._disk.count(table)

    def _read_ranges(self, *ranges: KeyRange) -> None:
        self.steps.require_ranges_cached(*ranges)
        for rows in filterfalse(self.is_range_cached, ranges):
            self.on_stall(rows.table)
            self.cache.load(rows.table, self._keys_in(rows))

    def _keys_in(self, rows: KeyRange) -> list[bytes]:
        found = self._disk.scan(
            rows.table, rows.start, rows.stop, rows.limit, rows.bytes_max, reverse=rows.reverse
        )
        return [rows.start, *[key for key, _ in found]]

    def uncached_keys(self, table: Table, keys: Sequence[bytes]) -> Sequence[bytes]:
        return self.cache.uncached_keys(table, keys) if self.is_cold else ()

    def is_range_cached(self, rows: KeyRange) -> bool:
        return not (self.is_cold and self.cache.uncached_keys(rows.table, self._keys_in(rows)))

    def prefetch(self, keys: TableKeys, bytes_max: int, on_done: Callable[[], None]) -> None:
        def load() -> None:
            for table, some in keys.items():
                self.cache.load(table, some)

        self._after_reading(load, on_done)

    def prefetch_ranges(self, ranges: Sequence[KeyRange], on_done: Callable[[], None]) -> None:
        def load() -> None:
            for rows in ranges:
                self.cache.load(rows.table, self._keys_in(rows))

        self._after_reading(load, on_done)

    def read(
        self,
        table: Table,
        key: bytes,
        convert: Callable[[bytes | memoryview], _T],
        on_done: Callable[[_T | None], None],
    ) -> None:
        value = self._disk.get(table, key)
        self._after_reading(
            partial(self.cache.load, table, [key]),
            lambda: on_done(None if value is None else convert(value)),
        )

    def _after_reading(self, load: Callable[[], None], on_done: Callable[[], None]) -> None:
        def end() -> None:
            self._pending_reads.record_end(began_s, loop.time())
            if not self._is_closing:
                load()
                on_done()

        if self.is_cold:
            loop = asyncio.get_running_loop()
            began_s = loop.time()
            self._pending_reads.record_start(began_s)
            loop.call_later(self.read_s(), end)
        else:
            on_done()

    def _schedule_group(self) -> None:
        self._next_step = asyncio.get_running_loop().call_soon(self._start_group)

    @property
    def read_delay_s(self) -> float:
        return self._pending_reads.delay_s

    @property
    def size(self) -> StoreSize:
        """How much is stored."""
        return StoreSize(self._disk.held_bytes, self._disk.room_bytes)

    async def settle_size(self) -> None:
        """Return at once, because `size` is always exact."""

    @property
    def disk_space(self) -> None:
        return None

    @property
    def has_open_snapshot(self) -> bool:
        return False

    @property
    def spare_bytes(self) -> int:
        return self._disk.spare_bytes

    async def close(self) -> None:
        self._is_closing = True
        if self._is_group_under_way:
            self._idle = asyncio.get_running_loop().create_future()
            await self._idle

    @property
    def pending_commit_count(self) -> int:
        """The number of commits in the group being flushed, which may survive a crash now.

        After a failed flush this still counts the failed group, any part of which may have reached
        the disk.
        """
        return len(self._under_way)

    def crash(self, survivors: int = 0) -> None:
        """End like a killed process: what is not durable is lost, and no callback is called.

        Args:
            survivors: how many of the commits under way become durable anyway, oldest first.
        """
        if self._next_step is not None:
            self._next_step.cancel()
        self._is_closing = True
        for commit in self._under_way[:survivors]:
            self._disk.store(commit.batch)

    def fail_next_commit(self, fault: CommitFault, *, after: int = 0) -> None:
        """Make one batch fail, once `after` other batches have been committed.

        If an earlier fault is still pending, `after` counts from that faulty batch on.
        """
        self._faults.extend([*[None] * after, fault])

    def _start_group(self) -> None:
        group = self._take_group()
        if self.failure is None:
            self._under_way = group
        delay_s = self._delay_s()
        if delay_s > 0:
            loop = asyncio.get_running_loop()
            self._next_step = loop.call_later(delay_s, self._end_group, group)
        else:
            self._end_group(group)

    def _end_group(self, group: Sequence[QueuedCommit]) -> None:
        errors = self._store(group)
        if self.failure is None:
            self._under_way = []
        if self._next_group:
            self._schedule_group()
        else:
            self._is_group_under_way = False
            if self._idle is not None:
                self._idle.set_result(None)
        self._finish_group(group, errors)

    def _store(self, group: Sequence[QueuedCommit]) -> list[StorageError | None]:
        faults = [self._faults.popleft() if self._faults else None for _ in group]
        if CommitFault.FLUSH in faults:
            self.failure = CommitFailed("the disk failed to flush")
        if self.failure is not None:
            return [self.failure] * len(group)
        errors: list[StorageError | None] = []
        for commit, fault in zip(group, faults, strict=True):
            is_stored = fault is not CommitFault.FULL and self._disk.store(commit.batch)
            if is_stored and self.is_cold:
                self.cache.load_changed(commit.batch)
            errors.append(None if is_stored else NoDiskSpace("no room on the disk"))
        return errors

"""The disk engine: a write-ahead log in front of LMDB, with group commit in a thread.

Reads run on the event loop, or ahead of it in threads (`readers.py`). Writes run in a thread, one
group of batches at a time, because a flush takes up to milliseconds, for which the loop must not
stand still. The two alternate: the thread makes a group durable (`log/logged_store.py`), then the
loop lets reads see it (`log/overlay.py`) and hands over the next.
"""

import asyncio
import queue
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final, Literal, TypeVar

import lmdb

from dynamo.core.rebalancing.shared_disks import DiskSpace
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import Corrupted, StartupError, StorageError
from dynamo.settings.schema import MAP_BYTES_UNLIMITED
from dynamo.storage.commits import SLOW_COMMIT_S, GroupCommitter, QueuedCommit
from dynamo.storage.disk.cached_keys import CachedKeys
from dynamo.storage.disk.lmdb_check import DAMAGE_ERRORS, DATA_FILE, REMEDY, describe_damage
from dynamo.storage.disk.lmdb_store import LmdbStore
from dynamo.storage.disk.log.logged_store import Errors, LoggedStore, LogLimits
from dynamo.storage.disk.log.memtable import Memtable
from dynamo.storage.disk.log.schedule import is_due
from dynamo.storage.disk.readers import ReaderThreads
from dynamo.storage.engine import Batch, StoreSize
from dynamo.storage.steps import RestartableReadRunner
from dynamo.storage.tables import KeyRange, Table, TableKeys

Durability = Literal["fsync", "os"]
"""When a batch counts as durable: once it is on the disk, or once the operating system has it.

With "os" a batch survives the end of the process. After a power cut the whole store may be damaged,
not only its last batches.
"""

_SWITCH_INTERVAL_S: Final = 20e-6
"""How long a thread waits for the interpreter's lock before it demands it (5 ms by default).

The writer thread releases the lock for each flush, and the checkpoint thread for each put. A busy
event loop then takes it. The loop releases it at every system call, too briefly for another thread
to take it, yet each such release restarts that thread's 5 ms wait.
"""

_GROUP_BYTES_MAX: Final = 2**22
"""The size limit of a group commit. Its flush takes milliseconds, so more would save nothing."""

_SETTLE_POLL_S: Final = 0.005
_SETTLE_S_MAX: Final = 60.0

_LOG_LIMITS: Final = LogLimits()

_T = TypeVar("_T")


class LmdbEngine(GroupCommitter):
    """An `Engine` backed by a directory. Created and used on the event loop."""

    def __init__(
        self,
        path: Path,
        *,
        durability: Durability = "fsync",
        map_bytes_max: int = MAP_BYTES_UNLIMITED,
        partitions: int = 0,
        queued_bytes_max: int = 64 * 2**20,
        log_limits: LogLimits = _LOG_LIMITS,
    ) -> None:
        """Open the store in an existing directory, and start its writer.

        This lowers the interpreter's switch interval for the whole process, and for good.

        Args:
            path: the directory; the caller has locked it.
            durability: when `on_commit` is called.
            map_bytes_max: the most that the store may hold.
            partitions: the cluster's number of partitions, which sizes the reserve for placements.
            queued_bytes_max: the most that may wait for the disk.
            log_limits: when the log is written to LMDB.

        Raises:
            StartupError: the store cannot be opened.
        """
        super().__init__(queued_bytes_max, RestartableReadRunner(self, time.thread_time))
        sync = durability == "fsync"
        try:
            with ExitStack() as opened:
                self._lmdb = LmdbStore(
                    path, sync=sync, map_bytes_max=map_bytes_max, partitions=partitions
                )
                opened.callback(self._lmdb.close)
                self._store = LoggedStore(path, self._lmdb, log_limits, sync=sync)
                opened.pop_all()
        except Corrupted as error:
            raise StartupError(f"{error}; {REMEDY}") from error
        except DAMAGE_ERRORS as error:
            raise StartupError(describe_damage(path, error)) from error
        except (lmdb.Error, OSError) as error:
            raise StartupError(f"cannot open the store in {path}: {error}") from error
        self._overlay = overlay = self._store.overlay
        self.get = overlay.get
        self.scan = overlay.scan
        self.count = overlay.count
        self.get_all = overlay.get_all
        self.keys = overlay.keys
        self.first_keys = overlay.first_keys
        self.may_hold = overlay.may_hold
        self.is_cold = False
        self.on_cold_changed: list[Callable[[], None]] = []
        self._cached_keys = CachedKeys(overlay, self._lmdb.pages)
        sys.setswitchinterval(min(_SWITCH_INTERVAL_S, sys.getswitchinterval()))
        self._loop = asyncio.get_running_loop()
        self._closed: asyncio.Future[None] = self._loop.create_future()
        self._removed_memtables: list[Memtable] = []
        self._idle_s = log_limits.rest_s
        self._idle_timer = self._loop.call_later(self._idle_s, self._tick, 0)
        self._checkpoint_step: Callable[[], None] | None = None
        # An empty group only wakes the writer for `_checkpoint_step`. None tells it to close.
        self._groups: queue.SimpleQueue[list[QueuedCommit] | None] = queue.SimpleQueue()
        self._writer = threading.Thread(target=self._write_groups, name="commit", daemon=True)
        self._writer.start()
        self._readers = ReaderThreads(
            path / DATA_FILE, self._set_cold, self._lmdb.pages.pages_read_count
        )

    @property
    def failure(self) -> StorageError | None:
        return self._store.failure

    def _set_cold(self, is_cold: bool) -> None:
        self.is_cold = self._lmdb.is_cold = is_cold
        self._overlay.steps = self.steps if is_cold else None
        self._cached_keys.clear()
        for listener in self.on_cold_changed:
            listener()

    def uncached_keys(self, table: Table, keys: Sequence[bytes]) -> Sequence[bytes]:
        return self._cached_keys.uncached_keys(table, keys) if self.is_cold else ()

    def is_range_cached(self, rows: KeyRange) -> bool:
        return not self.is_cold or self._lmdb.pages.is_range_cached(
            self._overlay.lmdb_range_for_scan(rows)
        )

    def prefetch(self, keys: TableKeys, bytes_max: int, on_done: Callable[[], None]) -> None:
        def end(touched: TableKeys | None) -> None:
            # After a failure the keys count as cached too, so that the real read reports the error.
            self._cached_keys.add(touched or stored)
            on_done()

        unchanged = self._overlay.keys_not_in_memtables
        if stored := {table: some for table in keys if (some := unchanged(table, keys[table]))}:
            self._readers.run(partial(self._lmdb.load_into_cache, stored, bytes_max), end)
        else:
            on_done()

    def prefetch_ranges(self, ranges: Sequence[KeyRange], on_done: Callable[[], None]) -> None:
        stored = list(map(self._overlay.lmdb_range_for_scan, ranges))
        self._readers.run(partial(self._lmdb.load_ranges_into_cache, stored), lambda _: on_done())

    def read(
        self,
        table: Table,
        key: bytes,
        convert: Callable[[bytes | memoryview], _T],
        on_done: Callable[[_T | None], None],
    ) -> None:
        self._readers.run(self._overlay.prepare_read(table, key, convert), on_done)

    def _schedule_group(self) -> None:
        # Deferred, so that all batches of this event loop iteration form one group commit. Deferred
        # a second time, until this iteration's messages are sent: a writer thread that wakes
        # earlier only competes with the loop for the interpreter's lock.
        self._loop.call_soon(self._loop.call_soon, self._start_group)

    @property
    def read_delay_s(self) -> float:
        return self._readers.pending.delay_s

    @property
    def size(self) -> StoreSize:
        """How much is stored: the pages of LMDB's tables, and the memtables."""
        space = self._lmdb.space
        fresh_bytes = sum(memtable.size_bytes for memtable in self._overlay.memtables)
        held_bytes = space.used_bytes + fresh_bytes
        return StoreSize(
            held_bytes,
            max(space.free_bytes_for_data - fresh_bytes, 0),
            max(space.file_bytes - held_bytes, 0),
        )

    async def settle_size(self) -> None:
        for memtable in self._overlay.memtables:
            memtable.is_awaited = memtable.keys > 0
        until_s = self._loop.time() + _SETTLE_S_MAX
        while any(memtable.is_awaited for memtable in self._overlay.memtables):
            if self.failure is not None:
                raise StorageError(str(self.failure))
            if self._loop.time() >= until_s:
                raise StorageError(f"a checkpoint took over {_SETTLE_S_MAX:.0f} s; check the disk")
            self._request_checkpoint_step(self._store.advance_due_checkpoint)
            await asyncio.sleep(_SETTLE_POLL_S)

    @property
    def has_open_snapshot(self) -> bool:
        return self._lmdb.space.has_open_snapshot

    @property
    def disk_space(self) -> DiskSpace:
        return self._lmdb.space.disk_space(self.size.held_bytes)

    @property
    def spare_bytes(self) -> int:
        return self._lmdb.space.spare_bytes

    def metrics(self) -> list[Metric]:
        """The metrics that apply only to a real disk."""
        return [
            CounterMetric(
                "commits_slow",
                f"group commits that took longer than {SLOW_COMMIT_S * 1000:.0f} ms",
                lambda: self.slow_group_count,
            ),
            CounterMetric(
                "checkpoint_transactions",
                "LMDB transactions, used by checkpoints and by every commit when the disk is"
                " nearly full",
                lambda: self._lmdb.transaction_count,
            ),
        ]

    async def close(self) -> None:
        self._is_closing = True
        self._idle_timer.cancel()
        self._readers.close()
        if not self._is_group_under_way:
            self._groups.put(None)
        await asyncio.shield(self._closed)
        self._writer.join()
        self._lmdb.close()

    def _start_group(self) -> None:
        self._groups.put(self._take_group(_GROUP_BYTES_MAX))

    def _end_group(self, group: list[QueuedCommit], stored: list[Batch], errors: Errors) -> None:
        self._overlay.make_visible(stored)
        if removed := self._overlay.take_removed_memtables():
            self._removed_memtables.clear()  # frees what `_free_memtables` has not reached
            self._removed_memtables = removed
            self._free_memtables(removed)
        # Start the next group first, so that the disk works while this group's callbacks run.
        if self._next_group:
            self._start_group()
        else:
            self._is_group_under_way = False
            if self._is_closing:
                self._groups.put(None)
        self._finish_group(group, errors)

    def _free_memtables(self, memtables: list[Memtable]) -> None:
        """Free memtables piece by piece. All at once would block the event loop for over 10 ms."""
        if any(memtable.free_some_keys() for memtable in memtables):
            self._loop.call_soon(self._free_memtables, memtables)
        else:
            memtables.clear()

    def _tick(self, groups_before: int) -> None:
        """Check that the store still exists, and checkpoint the log if it is idle or due."""
        groups = self.commit_counts.groups
        self._idle_timer = self._loop.call_later(self._idle_s, self._tick, groups)
        self._store.fail_if_deleted()
        if self._store.needs_no_idle_checkpoint:
            return
        memtables = self._overlay.memtables
        for memtable in memtables:
            if memtable.keys:
                memtable.age_ticks += 1
        is_idle = groups == groups_before and not self._is_group_under_way
        # An idle checkpoint pauses, so its step must not displace that of `settle_size`.
        if is_idle and not any(memtable.is_awaited for memtable in memtables):
            self._request_checkpoint_step(self._store.advance_idle_checkpoint)
        elif any(map(is_due, memtables)):
            self._request_checkpoint_step(self._store.advance_due_checkpoint)

    def _request_checkpoint_step(self, step: Callable[[], None]) -> None:
        """Have the writer call `step` before its next group.

        A request may be lost while the writer takes the previous one, so callers repeat theirs.
        """
        self._checkpoint_step = step
        if not self._is_group_under_way and not self._is_closing:
            self._is_group_under_way = True
            self._groups.put([])

    # -- on the writer's thread ------------------------------------------------------------------

    def _write_groups(self) -> None:
        tell = self._loop.call_soon_threadsafe
        with suppress(RuntimeError):  # the loop was closed before the engine, so nobody waits
            while (group := self._groups.get()) is not None:
                tell(self._end_group, group, *self._write(group))
                del group  # or its values would stay in memory until the next group arrives
            self._store.close()
            tell(self._closed.set_result, None)

    def _write(self, group: list[QueuedCommit]) -> tuple[list[Batch], Errors]:
        """Store a group; returns the batches that are durable, and the error of each commit."""
        if (step := self._checkpoint_step) is not None:
            self._checkpoint_step = None
            step()
        batches = [commit.batch for commit in group]
        errors = self._store.write(batches)
        if any(errors):
            batches = [batch for batch, error in zip(batches, errors, strict=True) if error is None]
        if self.is_cold:
            self._overlay.load_pages_for_counts(batches)
        return batches, errors

"""The bounded, ordered disk write queue on which both engines are built.

While one group is flushed, later batches gather and become the next group (group commit). So under
load one flush serves hundreds of writes, and without load a write waits for no other.
"""

import asyncio
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import cached_property

import msgspec

from dynamo.core.sizes import SPARE_ROOM_ROW_BYTES_MAX
from dynamo.errors import Overloaded, StorageError
from dynamo.storage.engine import (
    KEY_BYTES_MAX,
    TREES_PREFIX,
    Batch,
    CommitCounts,
    OnCommit,
    RemovalBatch,
)
from dynamo.storage.steps import RestartableReadRunner
from dynamo.storage.tables import Table

_OPERATION_BYTES = 256
"""The memory of an operation besides its key and value: tuples, objects, a callback."""

SLOW_COMMIT_S = 0.01


def report_callback_failure(failure: Exception) -> None:
    """Log the exception of a commit's callback, so that the caller can run the other callbacks."""
    asyncio.get_running_loop().call_exception_handler(
        {"message": "commit callback failed", "exception": failure}
    )


def fits_in_queue(queued_bytes: int, size: int, bytes_max: int) -> bool:
    """Whether a queue that holds `queued_bytes` takes a commit of this size.

    A queue that is at most half full takes any size. Otherwise a busy node would never take a
    large one.
    """
    return queued_bytes + size <= bytes_max or 2 * queued_bytes <= bytes_max


def added_bytes(batch: Batch, get: Callable[[Table, bytes], bytes | None]) -> int:
    """How many bytes a batch adds to the data that `get` reads. Metadata is not counted."""
    size_bytes = 0
    for row in batch:
        if row.table is not Table.META or row.key.startswith(TREES_PREFIX):
            # A row of a secondary index has an empty value, and keeps its data in its key.
            if row.value is not None:
                size_bytes += len(row.value or row.key)
            if (held := get(row.table, row.key)) is not None:
                size_bytes -= len(held or row.key)
    return size_bytes


def may_use_reserve(
    batch: Batch, get: Callable[[Table, bytes], bytes | None], spare_bytes: int
) -> bool:
    """Whether a batch may use the space that is reserved for a full disk.

    It may if it adds no bytes, or is a `RemovalBatch` that adds at most `spare_bytes`.
    `docs/design/storage.md` lists how this rule applies to each writer.
    """
    return added_bytes(batch, get) <= (spare_bytes if isinstance(batch, RemovalBatch) else 0)


class QueuedCommit(msgspec.Struct):
    """One call of `Engine.commit`."""

    batch: Batch
    on_commit: OnCommit
    size: int
    is_large: bool = False


class GroupCommitter(ABC):
    """The part of an `Engine` that queues commits, and hands them out in groups to be flushed.

    Attributes:
        queued_bytes: the size of all queued commits, including those being flushed.
        large_queued_bytes: the size of those that have a row above `SPARE_ROOM_ROW_BYTES_MAX`.
        slow_group_count: the number of group commits that took longer than `SLOW_COMMIT_S`.
    """

    def __init__(self, bytes_max: int, steps: RestartableReadRunner) -> None:
        """Start empty. `bytes_max` limits the size of the queued commits (see `fits_in_queue`)."""
        self.steps = steps
        self.queued_bytes = 0
        self.large_queued_bytes = 0
        self.slow_group_count = 0
        self._group_count = 0
        self._batch_count = 0
        self._bytes_written = 0
        self._bytes_max = bytes_max
        self._is_closing = False
        self._is_group_under_way = False
        self._next_group: list[QueuedCommit] = []
        self._commit_started_at_s = self._last_commit_duration_s = 0.0

    @abstractmethod
    def _schedule_group(self) -> None:
        """Start a group commit soon, once the other batches of this moment are queued too."""

    @cached_property
    def _clock_s(self) -> Callable[[], float]:
        # Cached, since Python 3.11 makes a system call to find the running loop.
        return asyncio.get_running_loop().time

    @property
    def commit_counts(self) -> CommitCounts:
        """The numbers of flushes, batches and bytes committed since the engine was opened."""
        return CommitCounts(self._group_count, self._batch_count, self._bytes_written)

    @property
    def commit_delay_s(self) -> float:
        """How long the last commit took, or the pending one if longer."""
        if not self.queued_bytes:
            return self._last_commit_duration_s
        return max(self._clock_s() - self._commit_started_at_s, self._last_commit_duration_s)

    def commit(self, batch: Batch, on_commit: OnCommit) -> None:
        """Queue a batch for the next group commit.

        Raises:
            Overloaded: the queue is full.
        """
        assert not self._is_closing, "commit after close"
        size = 0
        is_large = False
        for operation in batch:
            key_bytes = len(operation.key)
            assert 0 < key_bytes <= KEY_BYTES_MAX, "a key is empty or too long"
            value_bytes = len(operation.value or b"")
            size += _OPERATION_BYTES + key_bytes + value_bytes
            if value_bytes > SPARE_ROOM_ROW_BYTES_MAX:
                is_large = True
        ignored_bytes = 0 if is_large else self.large_queued_bytes
        if not fits_in_queue(self.queued_bytes - ignored_bytes, size, self._bytes_max):
            raise Overloaded(
                f"disk write queue is full: {self.queued_bytes} bytes are queued, the limit is"
                f" {self._bytes_max}"
            )
        if not self.queued_bytes:
            self._commit_started_at_s = self._clock_s()
        self.queued_bytes += size
        if is_large:
            self.large_queued_bytes += size
        self._next_group.append(QueuedCommit(batch, on_commit, size, is_large))
        self.steps.may_restart = False
        if not self._is_group_under_way:
            self._is_group_under_way = True
            self._schedule_group()

    def _take_group(self, bytes_max: int = sys.maxsize) -> list[QueuedCommit]:
        """Take the next commits to flush together.

        The group ends with the first commit that brings its size above `bytes_max`.
        """
        group = self._next_group
        self._next_group = []
        if self.queued_bytes > bytes_max:
            for taken, commit in enumerate(group, 1):
                bytes_max -= commit.size
                if bytes_max < 0:
                    self._next_group = group[taken:]
                    return group[:taken]
        return group

    def _finish_group(
        self, group: Sequence[QueuedCommit], errors: Sequence[StorageError | None]
    ) -> None:
        """Call the callback of each commit in a group, in order, with its error or None."""
        if None in errors:
            self._group_count += 1
        if group:
            now_s = self._clock_s()
            self._last_commit_duration_s = now_s - self._commit_started_at_s
            self._commit_started_at_s = now_s
            if self._last_commit_duration_s > SLOW_COMMIT_S:
                self.slow_group_count += 1
        for at, commit in enumerate(group):
            error = errors[at]
            self.queued_bytes -= commit.size
            if commit.is_large:
                self.large_queued_bytes -= commit.size
            if error is None:
                self._batch_count += 1
                self._bytes_written += commit.size - _OPERATION_BYTES * len(commit.batch)
            try:
                commit.on_commit(error)
            except Exception as failure:
                report_callback_failure(failure)

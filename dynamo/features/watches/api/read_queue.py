"""Schedules the reads of watched keys, so that they never crowd out clients' requests.

Reads for changes start at once, since there are no more of them than writes. All others can come
in bursts, as after a restart, and are paced. A bucket whose reads hang holds up only itself.
"""

import asyncio
import enum
from collections import Counter, OrderedDict
from collections.abc import Callable, Coroutine
from typing import Final

from dynamo.core.ids import Bucket
from dynamo.errors import Overloaded
from dynamo.node.requests.sources import TASK_SOURCE
from dynamo.node.tasks import Tasks

READS_MAX: Final = 1024
BUCKET_READS_MAX: Final = 128

PACE_INTERVAL_S: Final = 0.064
PACED_READS_MAX: Final = 256
"""The most paced reads that start in one interval, which is 4,000 a second."""


class Urgency(enum.IntEnum):
    """Why a key is read. Lower values go first.

    Attributes:
        CHANGE: it has changed or expired.
        NEWCOMER: a watch needs its current state.
        CHECK: it may have changed unnoticed.
    """

    CHANGE = 0
    NEWCOMER = 1
    CHECK = 2


_URGENCIES: Final = tuple(Urgency)

_Read = tuple[Bucket, bytes, Urgency]


class ReadQueue:
    """A queue of keys, in which each occurs at most once. Buckets take turns."""

    def __init__(self, tasks: Tasks, read: Callable[[bytes], Coroutine[None, None, None]]) -> None:
        self._tasks = tasks
        self._read = read
        self._loop = asyncio.get_running_loop()
        self._waiting = [OrderedDict[Bucket, OrderedDict[bytes, None]]() for _ in Urgency]
        self._urgencies: dict[bytes, Urgency] = {}
        self._running = Counter[Bucket]()
        self._running_count = 0
        self._paced_count = 0
        self._is_starting_soon = False

    def add(self, bucket: Bucket, key: bytes, urgency: Urgency) -> None:
        """Queue a key, unless it is already queued with at least this urgency."""
        if key in self._urgencies:
            if self._urgencies[key] <= urgency:
                return
            self.discard(bucket, key)
        self._enqueue(bucket, key, urgency)
        self._start_soon()

    def _enqueue(self, bucket: Bucket, key: bytes, urgency: Urgency) -> None:
        self._urgencies[key] = urgency
        waiting = self._waiting[urgency]
        if bucket not in waiting:
            waiting[bucket] = OrderedDict()
        waiting[bucket][key] = None

    def discard(self, bucket: Bucket, key: bytes) -> None:
        """Remove a key from the queue, if it is there."""
        urgency = self._urgencies.pop(key, None)
        if urgency is not None:
            keys = self._waiting[urgency][bucket]
            del keys[key]
            if not keys:
                del self._waiting[urgency][bucket]

    def _start_soon(self) -> None:
        if self._urgencies and not self._is_starting_soon:
            self._is_starting_soon = True
            self._loop.call_soon(self._start_reads)

    def _start_reads(self) -> None:
        self._is_starting_soon = False
        while read := self._take_next():
            try:
                self._tasks.spawn(self._run(read), "reads of watched keys")
            except Overloaded:  # the node is stopping
                bucket, key, urgency = read
                self._count_end(bucket)
                self._enqueue(bucket, key, urgency)
                return

    def _take_next(self) -> _Read | None:
        """The most urgent read that may start now, which is then counted as running."""
        for urgency in _URGENCIES:
            waiting = self._waiting[urgency]
            if waiting and self._has_capacity(urgency) and (bucket := self._next_bucket(urgency)):
                key = next(iter(waiting[bucket]))
                self.discard(bucket, key)
                self._count_start(bucket, urgency)
                return bucket, key, urgency
        return None

    def _has_capacity(self, urgency: Urgency) -> bool:
        is_paced_out = urgency is not Urgency.CHANGE and self._paced_count >= PACED_READS_MAX
        return self._running_count < READS_MAX and not is_paced_out

    def _next_bucket(self, urgency: Urgency) -> Bucket | None:
        # Paced reads leave half of a bucket's share to its changes.
        reads_max = BUCKET_READS_MAX if urgency is Urgency.CHANGE else BUCKET_READS_MAX // 2
        waiting = self._waiting[urgency]
        for bucket in waiting:
            if self._running[bucket] < reads_max:
                waiting.move_to_end(bucket)
                return bucket
        return None

    def _count_start(self, bucket: Bucket, urgency: Urgency) -> None:
        self._running[bucket] += 1
        self._running_count += 1
        if urgency is not Urgency.CHANGE:
            if not self._paced_count:
                self._loop.call_later(PACE_INTERVAL_S, self._begin_interval)
            self._paced_count += 1

    def _begin_interval(self) -> None:
        self._paced_count = 0
        self._start_soon()

    def _count_end(self, bucket: Bucket) -> None:
        self._running_count -= 1
        self._running[bucket] -= 1
        if not self._running[bucket]:
            del self._running[bucket]

    async def _run(self, read: _Read | None) -> None:
        """Continue with further reads, which is cheaper than a task for each."""
        TASK_SOURCE.set(None)  # the reads serve all watches, not the connection that caused them
        while read is not None:
            bucket, key, _ = read
            try:
                await self._read(key)
            finally:
                self._count_end(bucket)
                self._start_soon()
            read = self._take_next()

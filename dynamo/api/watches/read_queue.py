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

READS_MAX: Final = 512
BUCKET_READS_MAX: Final = 64

PACE_INTERVAL_S: Final = 0.01
PACED_READS_MAX: Final = 40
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
        if self._urgencies.get(key, len(Urgency)) <= urgency:
            return
        self.discard(bucket, key)
        self._urgencies[key] = urgency
        self._waiting[urgency].setdefault(bucket, OrderedDict())[key] = None
        self._start_soon()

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
        for urgency in Urgency:
            while self._has_capacity(urgency) and (bucket := self._next_bucket(urgency)):
                key = next(iter(self._waiting[urgency][bucket]))
                try:
                    self._tasks.spawn(self._run(bucket, key), "read of a watched key")
                except Overloaded:  # the node is stopping
                    return
                self.discard(bucket, key)
                self._count_start(bucket, urgency)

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

    async def _run(self, bucket: Bucket, key: bytes) -> None:
        TASK_SOURCE.set(None)  # the read serves all watches, not the connection that caused it
        try:
            await self._read(key)
        finally:
            self._running_count -= 1
            self._running[bucket] -= 1
            if not self._running[bucket]:
                del self._running[bucket]
            self._start_soon()

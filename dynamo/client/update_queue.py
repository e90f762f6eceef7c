"""A FIFO queue for each key, so that the updates of one client do not compete with each other.

The queue only saves work. Contexts and conditions keep an update safe, as they do between clients,
so an update may always run out of turn, and waiting never raises an error.

One rule covers a blocked function, functions that wait for each other, a stopped event loop and an
unreachable cluster: a queue that makes no progress for a second admits one more update, and then
twice as many at each check. One blocked update is therefore passed without a stampede, whereas in
an outage all updates soon run, and fail, concurrently. Those that lose a race join the queue again.

The waiting updates make these checks, so there is no background task. A stall is measured in checks
rather than seconds, so that a pause of the whole process or event loop does not count as one.

Consecutive updates can share their requests (`update_groups.py`).
"""

import _thread
import asyncio
import os
import threading
import time
from collections import OrderedDict
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, Self, TypeVar

from dynamo.client.network.connections import Connections
from dynamo.client.network.threads import unpatched_attribute
from dynamo.client.update_groups import UpdateGroup, WriteOutcome
from dynamo.core.ids import Key
from dynamo.core.values import Value
from dynamo.errors import ConfigError, DynamoError

QUEUE_VARIABLE: Final = "DYNAMO_QUEUE_UPDATES"

_CHECK_INTERVAL_S: Final = 0.25
_STALLED_CHECKS_MAX: Final = 4
_WAKEUPS_PER_S_MAX: Final = 500
"""In a long queue, each update checks less often, so that the total cost stays constant."""

_WAIT_S_MIN: Final = 0.001

_R = TypeVar("_R")

_bypasses: Final[list[str | None]] = []
"""For each active bypass, the previous value of `QUEUE_VARIABLE`."""


@contextmanager
def bypass_update_queues() -> Iterator[None]:
    """Let the updates of every client in this process race, as those of separate processes do.

    The fault search needs this because a test often shares one client between callers that are
    separate processes in production. It also applies to threads and servers that started earlier,
    and to child processes that start meanwhile.
    """
    _bypasses.append(os.environ.get(QUEUE_VARIABLE))
    os.environ[QUEUE_VARIABLE] = "0"
    try:
        yield
    finally:
        if (previous := _bypasses.pop()) is None:
            os.environ.pop(QUEUE_VARIABLE, None)
        else:
            os.environ[QUEUE_VARIABLE] = previous


@dataclass(slots=True)
class _KeyQueue:
    """The updates of one key.

    Attributes:
        holder: the update that was admitted last. When it ends, it admits the next one.
        waiting: the waiting updates in order, each with the future that wakes it.
        stalled_checks: the number of checks since an attempt last completed.
        arrivals: the number of updates that have joined the queue.
        arrivals_before_read: how many had joined when the holder's read began, and may share it.
    """

    holder: "UpdateTurn"
    checked_at_s: float
    waiting: "OrderedDict[UpdateTurn, Future[None]]" = field(default_factory=OrderedDict)
    stalled_checks: int = 0
    arrivals: int = 0
    arrivals_before_read: int = 0

    def admit(self, count: int) -> None:
        while count and self.waiting:
            self.holder, wakeup = self.waiting.popitem(last=False)
            wakeup.set_result(None)
            count -= 1

    def record_progress(self, now_s: float) -> None:
        self.checked_at_s = now_s
        self.stalled_checks = 0

    def check_progress(self, now_s: float) -> None:
        if now_s - self.checked_at_s < _CHECK_INTERVAL_S - _WAIT_S_MIN:  # timers can fire early
            return
        self.checked_at_s = now_s
        self.stalled_checks += 1
        if self.stalled_checks >= _STALLED_CHECKS_MAX:
            self.admit(1 << (self.stalled_checks - _STALLED_CHECKS_MAX))


class _ProcessQueues:
    def __init__(self) -> None:
        # Reentrant, because a signal handler or a `__del__` may use the client.
        self.lock = unpatched_attribute(_thread, "RLock")()
        self.by_key: dict[Key, _KeyQueue] = {}


class UpdateQueues:
    """The queues of one client, for all its tasks, threads and event loops."""

    def __init__(self, is_enabled: bool = True) -> None:
        if (setting := os.environ.get(QUEUE_VARIABLE, "")) not in ("", "0", "1"):
            raise ConfigError(f"{QUEUE_VARIABLE} must be 0 or 1, got {setting!r:.80}")
        self._is_enabled = is_enabled
        self._by_pid: dict[int, _ProcessQueues] = {}

    def __reduce__(self) -> tuple[type[Self], tuple[bool]]:
        """A copy starts with empty queues and its own lock."""
        return type(self), (self._is_enabled,)

    @property
    def is_enabled(self) -> bool:
        return self._is_enabled and os.environ.get(QUEUE_VARIABLE) != "0"

    def record_write(self, key: Key) -> None:
        """Stop sharing the current read of `key`, which may have missed this client's write."""
        if self._by_pid and (queue := self.of_this_process().by_key.get(key)):
            queue.arrivals_before_read = 0

    def of_this_process(self) -> _ProcessQueues:
        """A forked child starts afresh, since nothing in it would end its parent's updates."""
        pid = os.getpid()
        return self._by_pid.get(pid) or self._by_pid.setdefault(pid, _ProcessQueues())


class UpdateTurn:
    """One update's place in its key's queue, which it gives up at the end of a `with` block.

    Attributes:
        settings: updates share requests only if their settings are equal, and not None.
        group: the group of the current attempt, once it has a read.
    """

    def __init__(
        self, queues: UpdateQueues, connections: Connections, key: Key, timeout_s: float
    ) -> None:
        """`timeout_s` is the longest time that the update waits in a stalled queue."""
        self._queues = queues
        self._connections = connections
        self._key = key
        self._timeout_s = timeout_s
        self._caller = threading.get_ident(), asyncio._get_running_loop() and asyncio.current_task()
        self._was_admitted = False
        self._arrival = 0
        self.settings: object = None
        self.group: UpdateGroup[UpdateTurn] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        process = self._queues.of_this_process()
        with process.lock:
            self.leave_group()
            if (queue := process.by_key.get(self._key)) is None:
                return
            queue.waiting.pop(self, None)
            # A failed request is not progress, or updates would time out one after the other.
            if self._was_admitted and not isinstance(error, DynamoError | asyncio.CancelledError):
                queue.record_progress(time.monotonic())
            if queue.holder is self:
                if queue.waiting:
                    queue.admit(1)
                else:
                    del process.by_key[self._key]

    async def wait(self, deadline_s: float) -> None:
        """Wait until the next attempt may start, but not beyond `deadline_s`."""
        if not self._queues.is_enabled:
            return
        process = self._queues.of_this_process()
        now_s = time.monotonic()
        with process.lock:
            queue = process.by_key.setdefault(self._key, _KeyQueue(self, now_s))
            if self._was_admitted:  # its previous attempt has completed
                queue.record_progress(now_s)
            self._was_admitted = queue.holder is self
            if queue.holder._caller == self._caller:  # it is the holder, or is nested in it
                return
            queue.arrivals += 1
            self._arrival = queue.arrivals
            wakeup: Future[None] = _new_wakeup()
            queue.waiting[self] = wakeup
        while True:
            interval_s = max(_CHECK_INTERVAL_S, len(queue.waiting) / _WAKEUPS_PER_S_MAX)
            wait_s = max(_WAIT_S_MIN, min(interval_s, deadline_s - now_s))
            with suppress(TimeoutError):
                await self._connections.wait(wakeup, wait_s)
            with process.lock:
                queue.check_progress(now_s := time.monotonic())
                if self not in queue.waiting:
                    self._was_admitted = True
                    return
                stalled_s = queue.stalled_checks * _CHECK_INTERVAL_S
                if now_s >= deadline_s or stalled_s >= self._timeout_s:
                    queue.waiting.pop(self, None)
                    return
                # Replace the future, because each asynchronous wait leaves a callback on it.
                wakeup = queue.waiting[self] = _new_wakeup()

    def begin_read(self) -> None:
        """Record which updates are already waiting, and may therefore share this one's read."""
        with self._held_queue() as queue:
            if queue:
                queue.arrivals_before_read = queue.arrivals

    async def pass_on(self, value: Value | None) -> WriteOutcome:
        """Offer the read to the next update. With a `value`, also wait for the group's write."""
        group = self.group
        with self._held_queue() as queue:
            if not (queue and queue.waiting and group and group.is_open(time.monotonic())):
                return None
            successor = next(iter(queue.waiting))
            has_same_settings = self.settings is not None and self.settings == successor.settings
            if not has_same_settings or successor._arrival > queue.arrivals_before_read:
                return None
            successor.group = group
            group.last = successor
            group.value = value
            queue.admit(1)
            if value is None:
                return None
            outcome: Future[WriteOutcome] = _new_wakeup()
            group.waiting[self] = outcome
        return await self._wait_for_write(group, value, outcome)

    async def _wait_for_write(
        self, group: "UpdateGroup[UpdateTurn]", value: Value, outcome: Future[WriteOutcome]
    ) -> WriteOutcome:
        # One more check than the queue allows, since the preceding functions also take time.
        for _ in range(_STALLED_CHECKS_MAX + 1):
            with suppress(TimeoutError):
                return await self._connections.wait(outcome, _CHECK_INTERVAL_S)
        if group.is_writing:
            with suppress(TimeoutError):  # a write that times out is followed by one more request
                return await self._connections.wait(outcome, 2 * self._timeout_s)
        with self._held_queue():
            if outcome.done():
                return outcome.result()
            group.leave(self)
            group.early_writes[self] = (value, _new_wakeup())
            group.is_uncertain = True
            return None

    async def wait_for_early_writes(self) -> bool:
        """Wait for the members that stopped waiting for this one. Returns whether there are any."""
        with self._held_queue():
            if not self.group or self.group.last is not self:
                return False
            self.group.is_writing = True  # so that the remaining members keep waiting
            early_writes = list(self.group.early_writes.values())
        deadline_s = time.monotonic() + self._timeout_s
        with suppress(TimeoutError):
            for _, ended in early_writes:
                await self._connections.wait(ended, max(_WAIT_S_MIN, deadline_s - time.monotonic()))
        return bool(early_writes)

    def finish_write(self, outcome: WriteOutcome) -> None:
        """Report this update's write to the members of its group."""
        with self._held_queue():
            if self.group:
                self.group.finish(self, outcome)

    def leave_group(self) -> None:
        """End an attempt. If the group has yet to write, the previous member regains the turn."""
        with self._held_queue() as queue:
            if self.group and (writer := self.group.leave(self)) and queue:
                queue.holder = writer
            self.group = None

    @contextmanager
    def _held_queue(self) -> Iterator[_KeyQueue | None]:
        """Take the lock, and yield the key's queue if this update is its holder."""
        process = self._queues.of_this_process()
        with process.lock:
            queue = process.by_key.get(self._key)
            yield queue if queue and queue.holder is self else None


def _new_wakeup() -> Future[_R]:
    wakeup: Future[_R] = Future()
    wakeup.set_running_or_notify_cancel()  # so that a wait that times out cannot cancel it
    return wakeup

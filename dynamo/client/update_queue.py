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
from typing import Final, Self

from dynamo.client.errors import ConditionFailed, Denied, RateLimited
from dynamo.client.network.connections import Connections
from dynamo.client.network.threads import unpatched_attribute
from dynamo.client.revisions import Revision
from dynamo.client.update_groups import SharedRead, UpdateGroup, Write, WriteResult, new_wakeup
from dynamo.core.ids import Key
from dynamo.errors import BadRequest, ConfigError, DynamoError

QUEUE_VARIABLE: Final = "DYNAMO_QUEUE_UPDATES"

_CHECK_INTERVAL_S: Final = 0.25
_STALLED_CHECKS_MAX: Final = 4
_WAKEUPS_PER_S_MAX: Final = 500
"""In a long queue, each update checks less often, so that the total cost stays constant."""

_WAIT_S_MIN: Final = 0.001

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
        was_stall_postponed: whether a group has restarted that count since then.
        arrivals: the number of updates that have joined the queue.
        arrivals_before_read: how many had joined when the holder's read began, and may share it.
    """

    holder: "UpdateTurn"
    checked_at_s: float
    waiting: "OrderedDict[UpdateTurn, Future[None]]" = field(default_factory=OrderedDict)
    stalled_checks: int = 0
    was_stall_postponed: bool = False
    arrivals: int = 0
    arrivals_before_read: int = 0

    def reserve_time_for_group(self, now_s: float) -> bool:
        """Keep the next check from admitting a reader that would miss a group's unwritten changes.

        Returns False if it cannot. A stall is postponed only once, so that updates still fail
        concurrently if reads succeed but writes time out.
        """
        if self.stalled_checks + 1 < _STALLED_CHECKS_MAX:
            return True
        if self.was_stall_postponed:
            return False
        self.record_progress(now_s)
        self.was_stall_postponed = True
        return True

    def admit(self, count: int) -> None:
        while count and self.waiting:
            self.holder, wakeup = self.waiting.popitem(last=False)
            wakeup.set_result(None)
            count -= 1

    def record_progress(self, now_s: float) -> None:
        self.checked_at_s = now_s
        self.stalled_checks = 0
        self.was_stall_postponed = False

    def record_sealed_group(self, now_s: float) -> None:
        """Do not count the time that a group waited for its members against its write."""
        if self.stalled_checks < _STALLED_CHECKS_MAX:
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
        group: the group that the current attempt has started, or was invited to join.
    """

    def __init__(
        self, queues: UpdateQueues, connections: Connections, key: Key, timeout_s: float
    ) -> None:
        """`timeout_s` is the longest time that the update waits in a stalled queue."""
        self._queues = queues
        self._connections = connections
        self._key = key
        self._timeout_s = timeout_s
        task = asyncio._get_running_loop() and asyncio.current_task()
        self._caller: object = (threading.get_ident(), task)
        self._was_admitted = False
        self._arrival = 0
        self.settings: object = None
        self.group: UpdateGroup | None = None
        self._offered_read: SharedRead | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        process = self._queues.of_this_process()
        with process.lock:
            self._caller = None  # the caller's next update is not nested in this one
            if queue := process.by_key.get(self._key):
                queue.waiting.pop(self, None)
                # A failed request is not progress, or updates would time out one after the other.
                has_failed = isinstance(error, DynamoError | asyncio.CancelledError)
                if self._was_admitted and not has_failed:
                    queue.record_progress(time.monotonic())
        if self.group:
            # Even if this update was cancelled, the next one must not read before the write.
            self.group.outcome.add_done_callback(lambda _: self._release())
            self._leave_group()
        else:
            self._release()

    def _release(self) -> None:
        with self._held_queue() as queue:
            if queue and queue.waiting:
                queue.admit(1)
            elif queue:
                del self._queues.of_this_process().by_key[self._key]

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
            wakeup: Future[None] = new_wakeup()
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
                wakeup = queue.waiting[self] = new_wakeup()

    def begin_read(self) -> None:
        """Record which updates are already waiting, and may therefore share this one's read."""
        with self._held_queue() as queue:
            if queue:
                queue.arrivals_before_read = queue.arrivals

    async def take_shared_read(self) -> SharedRead | None:
        """Return the previous update's read, or None once this update may make its own."""
        process = self._queues.of_this_process()
        with process.lock:
            read = self._offered_read
            self._offered_read = None
            group = self.group
            queue = process.by_key.get(self._key)
            if queue and queue.holder._caller == self._caller:
                group = queue.holder.group  # a nested update must also see the unwritten changes
                if read and self._may_use(read, queue) and not (group and group.is_sealed):
                    return read
        if group:
            group.seal()
            await group.wait(self._timeout_s)
            self._leave_group()
        return None

    async def commit(
        self, read: SharedRead, revision: Revision | None, write: Write, *, may_group: bool
    ) -> WriteResult | ConditionFailed:
        """Store the result of this update's function, which is None if it changed nothing."""
        if group := self.group:
            has_joined = group.join(revision)
            if has_joined:
                self._pass_on(read)
            result = await self._wait_for_group(is_first=False)
            if has_joined or revision is None or isinstance(result, ConditionFailed):
                return result
            late = revision.after(group.revision)
            return await write(result.read_back or read, late, returns=False)
        if revision is None:
            self._pass_on(read)
            return WriteResult(is_stored=False)
        if may_group and self._start_group(read, revision, write):
            self._pass_on(read)
            return await self._wait_for_group(is_first=True)
        return await write(read, revision, returns=False)

    def _pass_on(self, read: SharedRead) -> None:
        """Offer the read, and a place in the group, to the next update, or seal the group."""
        with self._held_queue() as queue:
            successor = self._successor(read, queue)
            if queue and successor and (self.group is None or self.group.invite()):
                successor._offered_read = read
                successor.group = self.group
                queue.admit(1)
                return
        if self.group:
            self.group.seal()

    def _start_group(self, read: SharedRead, revision: Revision, write: Write) -> bool:
        """Start a group with this update's value, if the next update can join it."""
        with self._held_queue() as queue:
            if (
                queue
                and self._successor(read, queue)
                and queue.reserve_time_for_group(time.monotonic())
            ):
                lock = self._queues.of_this_process().lock
                self.group = UpdateGroup(
                    read, revision, write, self._connections, lock, queue.record_sealed_group
                )
        return self.group is not None

    async def _wait_for_group(self, *, is_first: bool) -> WriteResult | ConditionFailed:
        """Wait for the group's write, and raise its error, if any.

        If the value was rejected, and another update may be the cause, this one starts over alone.
        """
        assert self.group is not None
        outcome = await self.group.wait(self._timeout_s)
        is_own_value = is_first and self.group.changes == 1
        self._leave_group()
        if isinstance(outcome, WriteResult):
            return outcome
        if isinstance(outcome, ConditionFailed) or (
            _may_be_due_to_value(outcome) and not is_own_value
        ):
            self.settings = None
            return ConditionFailed()
        raise outcome

    def _leave_group(self) -> None:
        if group := self.group:
            self.group = None
            group.leave()

    def _successor(self, read: SharedRead, queue: _KeyQueue | None) -> "UpdateTurn | None":
        """The next update in the queue, if it may share this one's requests."""
        if queue and queue.waiting and self.settings is not None:
            successor = next(iter(queue.waiting))
            if successor.settings == self.settings and successor._may_use(read, queue):
                return successor
        return None

    def _may_use(self, read: SharedRead, queue: _KeyQueue) -> bool:
        return read.fresh_for_s > 0 and self._arrival <= queue.arrivals_before_read

    @contextmanager
    def _held_queue(self) -> Iterator[_KeyQueue | None]:
        """Take the lock, and yield the key's queue if this update is its holder."""
        process = self._queues.of_this_process()
        with process.lock:
            queue = process.by_key.get(self._key)
            yield queue if queue and queue.holder is self else None


def _may_be_due_to_value(error: Exception) -> bool:
    """Whether a write had no effect, and might have succeeded with another value."""
    is_rejection = isinstance(error, BadRequest) and error.definite
    return is_rejection and not isinstance(error, Denied | RateLimited)

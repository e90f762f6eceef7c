"""Group commit: queued updates share one read and one write, so that a busy key does not starve.

Each member applies its function to the previous member's result. Separate concurrent writes would
leave the merge to the resolver, which can lose an increment or restore a removed item.

* Every member was waiting when the read began, so the read reflects all that preceded its call.
* A group is sealed once: when no update can join, its read expires, or a member leaves. Sealing
  starts its only write, in a separate task or thread, so that any member can be cancelled.
* An update that has seen the group's value reports nothing until the write has ended.
* A function that is still running when the group is sealed is late. If the group's write succeeds,
  the late update continues alone, as if it had read the key just after that write.

A late write may become a sibling, which is why only unconditional updates with a resolver form
groups, and only in a bucket that keeps siblings.
"""

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import AbstractContextManager, suppress
from contextvars import copy_context
from dataclasses import dataclass, replace
from typing import Final, Protocol, TypeVar

from dynamo.client.errors import ConditionFailed, Lost
from dynamo.client.headers import normalize_value
from dynamo.client.network.blocking import BlockingConnections, run_blocking
from dynamo.client.network.connections import Connections
from dynamo.client.revisions import Revision
from dynamo.client.values import Found
from dynamo.core.values import Value
from dynamo.errors import BadRequest

_MEMBERS_MAX: Final = 16
"""Limits the number of updates that one failed write affects."""

_READ_AGE_S_MAX: Final = 0.25
"""An older read is not shared. This is well below the time after which a queue has stalled."""

_SEND_GRACE_S: Final = 0.1
"""A cancelled member waits until this long after sealing, so that its change is sent first."""

_WRITE_OVERHEAD_S: Final = 5.0
"""How much longer than the timeouts of its requests a write may take."""

_UNFINISHED: Final = (
    "the write that this update shared with others did not finish, because its event loop or thread"
    " stopped; read the key to find out whether the change was applied"
)

_R = TypeVar("_R")


@dataclass(frozen=True, slots=True)
class SharedRead:
    """The state of a key on which one or more updates are based."""

    seen: Found[Value]
    asked_at_s: float
    answered_at_s: float

    @property
    def fresh_for_s(self) -> float:
        """The remaining time for which other updates may use this read."""
        return max(0.0, self.answered_at_s + _READ_AGE_S_MAX - time.monotonic())


@dataclass(frozen=True, slots=True)
class WriteResult:
    """The result of an update's write.

    Attributes:
        is_stored: False if the update's function changed nothing.
        read_back: the key's new state, if it was requested and contains only the written value.
    """

    is_stored: bool
    read_back: SharedRead | None = None


class Write(Protocol):
    """Replaces what `read` saw with `revision`. `returns` requests `WriteResult.read_back`."""

    async def __call__(
        self, read: SharedRead, revision: Revision, *, returns: bool
    ) -> WriteResult | ConditionFailed: ...


class UpdateGroup:
    """The updates that share one write.

    Attributes:
        revision: the result of all changes so far.
        changes: the number of members that have changed the value.
        outcome: the write's result or error.
    """

    def __init__(
        self,
        read: SharedRead,
        revision: Revision,
        write: Write,
        connections: Connections,
        lock: AbstractContextManager[object],
        on_sealed: Callable[[float], None],
    ) -> None:
        """Start a group with its first `revision`. `lock` is the queue's reentrant lock."""
        self.revision = revision
        self.changes = 1
        self.outcome: Future[WriteResult | Exception] = new_wakeup()
        self._read = read
        self._write = write
        self._connections = connections
        self._lock = lock
        self._on_sealed = on_sealed
        self._invited = 1
        self._joined = 1
        self._departed = 0
        self._sealed_at_s: float | None = None
        self._writer: asyncio.Task[None] | None = None

    @property
    def is_sealed(self) -> bool:
        return self._sealed_at_s is not None

    def invite(self) -> bool:
        """Reserve a place for an update, which must later `leave`. Returns False if it cannot."""
        with self._lock:
            if self.is_sealed or self._invited >= _MEMBERS_MAX:
                return False
            self._invited += 1
            return True

    def join(self, revision: Revision | None) -> bool:
        """Add the result of the invited update's function. Returns False if it is late."""
        with self._lock:
            if self.is_sealed:
                return False
            self._joined += 1
            if revision is not None:
                self.revision = revision.after(self.revision)
                self.changes += 1
            return True

    def leave(self) -> None:
        """End an update's part in the group. The last one cancels an unfinished writer task."""
        self.seal()
        with self._lock:
            self._departed += 1
            if self._departed == self._invited and self._writer and not self.outcome.done():
                with suppress(RuntimeError):  # the loop is closed
                    self._writer.get_loop().call_soon_threadsafe(self._writer.cancel)

    def seal(self) -> None:
        """Stop accepting changes, and start the write. Further calls have no effect."""
        with self._lock:
            if self.is_sealed:
                return
            self._sealed_at_s = time.monotonic()
            self._on_sealed(self._sealed_at_s)
        if isinstance(self._connections, BlockingConnections):
            commit = self._commit()
            try:
                threading.Thread(
                    target=copy_context().run,
                    args=(run_blocking, commit),
                    name="dynamo-update",
                    daemon=True,
                ).start()
            except RuntimeError:  # no thread is available, as in an `atexit` function
                run_blocking(commit)
        elif loop := asyncio._get_running_loop():
            self._writer = loop.create_task(self._commit())
            self._writer.add_done_callback(lambda _: self._abandon())
        else:  # the update's coroutine is being garbage collected
            self._abandon()

    async def wait(self, timeout_s: float) -> WriteResult | Exception:
        """Wait for the write's outcome. Seals the group if its read expires meanwhile."""
        try:
            if not self.is_sealed:
                await self._wait_at_most(self._read.fresh_for_s)
                self.seal()
            # A write that times out is followed by one more request.
            await self._wait_at_most(2 * timeout_s + _WRITE_OVERHEAD_S)
        except GeneratorExit:
            raise
        except BaseException:
            self.seal()
            assert self._sealed_at_s is not None
            await self._wait_at_most(self._sealed_at_s + _SEND_GRACE_S - time.monotonic())
            raise
        self._abandon()
        return self.outcome.result()

    async def _wait_at_most(self, wait_s: float) -> None:
        if wait_s > 0 and not self.outcome.done():
            with suppress(TimeoutError):
                await self._connections.wait(self.outcome, min(wait_s, threading.TIMEOUT_MAX))

    async def _commit(self) -> None:
        if self.outcome.done():  # the members gave up before this task or thread could start
            return
        has_late_update = self._joined < self._invited
        try:
            self._finish(await self._write(self._read, self.revision, returns=has_late_update))
        except Exception as error:
            self._finish(error)

    def _abandon(self) -> None:
        """Report an unknown outcome, unless the write has ended."""
        self._finish(Lost(_UNFINISHED, definite=False))

    def _finish(self, outcome: WriteResult | Exception) -> None:
        with self._lock:
            if not self.outcome.done():
                self.outcome.set_result(outcome)


def new_wakeup() -> Future[_R]:
    """A future that a wait cannot cancel by timing out."""
    wakeup: Future[_R] = Future()
    wakeup.set_running_or_notify_cancel()
    return wakeup


def as_if_read(value: Value) -> Value:
    """An unwritten value as a read would return it: recently modified, with normalized headers."""
    with suppress(BadRequest):  # the write of such a value reports the error
        value = normalize_value(value)
    return replace(value, modified_at_ms=int(time.time() * 1000))


def contains_only(found: Found[Value], written: Value) -> bool:
    """Whether a write with the context of `found` would replace no value other than `written`."""
    return {_content(value) for value in found.values} == {_content(as_if_read(written))}


def _content(value: Value) -> tuple[object, ...]:
    entries = map(frozenset, (value.meta, value.indexes, value.links))
    return value.body, value.content_type, value.content_encoding, *entries

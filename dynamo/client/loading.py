"""One loader at a time for each key, so that a cold cache does not overload its source.

A delete of a key, or a flush of its bucket, *invalidates* its load in progress, which may have read
the source before the change that the delete announces. Such a result is not stored, and the callers
that have joined the load start another.
"""

import os
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field

from dynamo.client.network.connections import Connections
from dynamo.core.ids import Bucket, Key
from dynamo.core.values import Value
from dynamo.errors import DeadlineExceeded


@dataclass(slots=True)
class PendingLoad:
    """A load in progress.

    Attributes:
        outcome: None if its caller was cancelled: a waiting caller then loads the key.
    """

    outcome: Future[Value | Exception | None] = field(default_factory=Future)
    is_invalidated: bool = False
    is_storing: bool = False

    def begin_storing(self) -> bool:
        """Return whether the result may be stored. If so, any later delete waits for that."""
        # `invalidate` uses the flags in the opposite order, so one thread sees the other's flag.
        self.is_storing = True
        return not self.is_invalidated


class SingleFlightLoads:
    """The loads in progress in one client, for all its tasks and threads."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        # Keyed by process id too: a forked child inherits entries that nothing in it will finish.
        self._running: dict[tuple[int, Key], PendingLoad] = {}

    async def join_or_load(
        self, key: Key, load: Callable[[PendingLoad], Awaitable[Value]], wait_s: float
    ) -> Value:
        """Wait for the load of `key` that is in progress, or run `load` if there is none.

        Raises:
            DeadlineExceeded: another caller's load took longer than `wait_s`.
        """
        load_id = (os.getpid(), key)
        own = PendingLoad()
        own.outcome.set_running_or_notify_cancel()  # so a waiter that gives up cannot cancel it
        is_newer_than_call = False
        while (running := self._running.setdefault(load_id, own)) is not own:
            value = await self._wait(running, wait_s)
            if value is not None and (is_newer_than_call or not running.is_invalidated):
                return value
            is_newer_than_call = True
        outcome: Value | Exception | None = None
        try:
            outcome = await load(own)
            return outcome
        except Exception as error:
            outcome = error
            raise
        finally:
            del self._running[load_id]
            own.outcome.set_result(outcome)

    async def invalidate(self, key: Key, wait_s: float) -> None:
        """Prepare a delete of `key`: keep its load from being stored, or wait until it has been."""
        if not self._running or (running := self._running.get((os.getpid(), key))) is None:
            return
        running.is_invalidated = True
        if running.is_storing:
            with suppress(TimeoutError):
                await self._connections.wait(running.outcome, wait_s)

    async def invalidate_bucket(self, bucket: Bucket, wait_s: float) -> None:
        """Prepare a flush of `bucket`, as `invalidate` does for each of its keys."""
        for _, key in self._running.copy():  # other threads may change the original
            if key[:2] == bucket:
                await self.invalidate(key, wait_s)

    async def _wait(self, running: PendingLoad, wait_s: float) -> Value | None:
        try:
            outcome = await self._connections.wait(running.outcome, wait_s)
        except TimeoutError:
            text = f"another caller has been loading this key for over {wait_s:g} s (timeout_s)"
            raise DeadlineExceeded(text, definite=True) from None
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

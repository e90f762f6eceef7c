"""One loader at a time for each key, so that a cold cache does not overload its source."""

import os
from collections.abc import Awaitable, Callable
from concurrent.futures import Future

from dynamo.client.network.connections import Connections
from dynamo.core.ids import Key
from dynamo.core.values import Value
from dynamo.errors import DeadlineExceeded

_Outcome = Value | Exception | None
"""The result of a load. None if its caller was cancelled: a waiting caller then loads the key."""


class SingleFlightLoads:
    """The loads in progress in one client, for all its tasks and threads."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        # Keyed by process id too: a forked child inherits entries that nothing in it will finish.
        self._running: dict[tuple[int, Key], Future[_Outcome]] = {}

    async def join_or_load(
        self, key: Key, load: Callable[[], Awaitable[Value]], wait_s: float
    ) -> Value:
        """Wait for the load of `key` that is in progress, or run `load` if there is none.

        Raises:
            DeadlineExceeded: another caller's load took longer than `wait_s`.
        """
        load_id = (os.getpid(), key)
        own: Future[_Outcome] = Future()
        own.set_running_or_notify_cancel()  # so that a waiter that gives up cannot cancel it
        while (running := self._running.setdefault(load_id, own)) is not own:
            if (value := await self._wait(running, wait_s)) is not None:
                return value
        outcome: _Outcome = None
        try:
            outcome = await load()
            return outcome
        except Exception as error:
            outcome = error
            raise
        finally:
            del self._running[load_id]
            own.set_result(outcome)

    async def _wait(self, running: Future[_Outcome], wait_s: float) -> Value | None:
        try:
            outcome = await self._connections.wait(running, wait_s)
        except TimeoutError:
            text = f"another caller has been loading this key for over {wait_s:g} s (timeout_s)"
            raise DeadlineExceeded(text, definite=True) from None
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

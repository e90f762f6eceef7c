"""The registry of a server's client connections: their limits, and graceful shutdown."""

import asyncio
import logging
import math
from collections.abc import Callable
from typing import Final, Protocol

from dynamo.http.server.heads import LargeHeadBudget

log = logging.getLogger(__name__)

FULL_LOG_PAUSE_S: Final = 60.0
"""Least time between two log lines about connections closed for being too many."""

GRACE_S = 0.25
"""How long a stopping node goes on serving connections that are open."""

STOP_S_MAX = 4.0
"""How long requests in flight may take to end after `GRACE_S`."""


class ClientConnection(Protocol):
    """The methods of a connection that shutdown uses."""

    def advance(self) -> None: ...
    def abort(self) -> None: ...


class ClientConnections:
    """All client connections.

    Attributes:
        open: the connections, oldest first, so that a simulation closes them in the same order.
        tasks: the connections' tasks, each of which ends soon after its connection.
        heads: limits the memory that all connections use for large request headers.
        rejected_count: connections that were closed at once, as there were too many.
        is_draining: the node is stopping, so the next answer on each connection is its last.
        is_stopped: no further request is served.
    """

    def __init__(self, connections_max: int, exempt_count: Callable[[], int] = lambda: 0) -> None:
        """`exempt_count` returns how many connections do not count towards the limit."""
        self._exempt_count = exempt_count
        self.open: dict[ClientConnection, None] = {}
        self.tasks: set[asyncio.Task[None]] = set()
        self.heads = LargeHeadBudget()
        self.rejected_count = 0
        self.is_draining = False
        self.is_stopped = False
        self._connections_max = connections_max
        self._full_logged_s = -math.inf
        self._none_open = asyncio.Event()

    def add(self, client: ClientConnection) -> bool:
        """Register a new connection. At the limit, count and log it, and return False."""
        excess = len(self.open) - self._connections_max
        if excess < 0 or excess < self._exempt_count():
            self.open[client] = None
            self._none_open.clear()
            return True
        self.rejected_count += 1
        now_s = asyncio.get_running_loop().time()
        if now_s - self._full_logged_s >= FULL_LOG_PAUSE_S:
            self._full_logged_s = now_s
            log.warning(
                "client connection limit reached; closing new connections",
                extra={"limit": self._connections_max, "closed": self.rejected_count},
            )
        return False

    def remove(self, client: ClientConnection) -> None:
        """Unregister a closed connection."""
        self.open.pop(client, None)
        if not self.open:
            self._none_open.set()

    async def drain(self) -> None:
        """End all connections, so that no client is left in doubt about a request.

        A connection that is in use ends with an answer with `Connection: close`. An idle one is
        sent a 503 before it is closed. If a request is on its way just then, the client takes that
        503 as its answer, and knows that the request had no effect.
        """
        self.is_draining = True
        await self._until_none_open(GRACE_S)
        self.is_stopped = True
        for client in tuple(self.open):
            client.advance()
        await self._until_none_open(STOP_S_MAX)
        for client in tuple(self.open):
            client.abort()
        await self._until_none_open(GRACE_S)
        if self.tasks:
            await asyncio.wait(self.tasks, timeout=GRACE_S)

    async def _until_none_open(self, timeout_s: float) -> None:
        if self.open:
            closing = asyncio.create_task(self._none_open.wait())
            try:
                await asyncio.wait([closing], timeout=timeout_s)
            finally:
                closing.cancel()

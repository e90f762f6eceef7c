"""The link to one peer, which dials, holds the connection until it ends, and dials again."""

import asyncio
import logging
from collections.abc import Set
from contextlib import nullcontext, suppress
from typing import Protocol

from dynamo.core.ids import NodeId
from dynamo.core.support.backoff import next_backoff_s
from dynamo.errors import PeerError, PeerUnreachable
from dynamo.rpc.caller import OutgoingConnection

log = logging.getLogger(__name__)

REDIAL_S_MIN = 0.05
REDIAL_S_MAX = 1.0
"""The bounds of the pause between dials, which doubles after each failure.

A peer that stays down costs one dial a second. If it is silent, the upper bound is
`silent_redial_s_max`. A peer that has restarted ends the pause by dialling this node (`on_hello`).
"""

REDIALS_AT_ONCE = 8
"""The most concurrent dials to peers whose last dial got no answer. Further such dials queue.

Without this limit, a busy node that dials a hundred peers at once would complete no handshake in
time, and its retries would keep it just as busy. The closed port of a restarting peer refuses a
dial at once, so dials to that peer do not queue.
"""

_SILENT_S = 0.5
"""A dial that took this long to fail counts as unanswered, not as refused."""


class Dialler(Protocol):
    """The interface through which a `PeerLink` dials its peer. `Peers` implements it."""

    redials: asyncio.Semaphore
    urgent: Set[NodeId]
    silent_redial_s_max: float

    async def dial(self, node: NodeId) -> OutgoingConnection: ...

    def add_connection(self, caller: OutgoingConnection) -> None: ...

    def on_dial_failed(self, node: NodeId, error: PeerError) -> None: ...

    def redial_backoff_s(self, redial_s: float) -> float: ...


class PeerLink:
    """Maintains a peer connection in a dedicated task.

    Attributes:
        attempt: done when the current dial has succeeded or failed; None between dials.
        failure: why the last dial failed or the last connection ended.
        tried: at least one dial has ended.
    """

    def __init__(self, peers: Dialler, node: NodeId) -> None:
        self._peers = peers
        self._node = node
        self._loop = asyncio.get_running_loop()
        self.failure: PeerError = PeerUnreachable(f"still connecting to {node}")
        self.tried = False
        self._peer_start_id = b""
        self._has_restarted = asyncio.Event()
        self.attempt: asyncio.Future[None] | None = self._loop.create_future()
        self.task = self._loop.create_task(self._run(), name=f"link to {node}")
        # A task that is cancelled before its first step never reaches its own `finally`.
        self.task.add_done_callback(lambda _task: self._end_attempt())

    def on_hello(self, start: bytes) -> None:
        """Note that the peer has dialled this node. `start` identifies the peer's process.

        Only the first hello of each process ends the pause before the next dial. Otherwise two
        nodes whose connections keep breaking would dial each other without a pause.
        """
        if start != self._peer_start_id:
            self._peer_start_id = start
            self._has_restarted.set()

    async def _run(self) -> None:
        redial_s = REDIAL_S_MIN
        was_silent = False
        while True:
            takes_turn = was_silent and self._node not in self._peers.urgent
            async with self._peers.redials if takes_turn else nullcontext():
                self.attempt = self.attempt or self._loop.create_future()
                began_s = self._loop.time()
                caller = await self._dial()
            was_silent = caller is None and self._loop.time() - began_s >= _SILENT_S
            # A connection that lasted less than `REDIAL_S_MAX` counts as a failed dial.
            if caller is not None and await self._hold(caller) >= REDIAL_S_MAX:
                redial_s = REDIAL_S_MIN
            del caller  # frees its buffers
            with suppress(TimeoutError):
                async with asyncio.timeout(self._peers.redial_backoff_s(redial_s)):
                    await self._has_restarted.wait()
                self._has_restarted.clear()
                redial_s = REDIAL_S_MIN
                was_silent = False
            redial_s_max = self._peers.silent_redial_s_max if takes_turn else REDIAL_S_MAX
            redial_s = next_backoff_s(redial_s, REDIAL_S_MIN, redial_s_max)

    async def _dial(self) -> OutgoingConnection | None:
        try:
            caller = await self._peers.dial(self._node)
            self.failure = PeerUnreachable(f"connection to {self._node} is closed")
            self._peers.add_connection(caller)
        except Exception as error:
            self.failure = self._failure(error)
            self._peers.on_dial_failed(self._node, self.failure)
            return None
        finally:
            self._end_attempt()
        return caller

    async def _hold(self, caller: OutgoingConnection) -> float:
        """Hold a connection until it ends. Returns the seconds that it lasted."""
        since_s = self._loop.time()
        try:
            await asyncio.wait([caller.lost])
        finally:
            caller.abort()
        return self._loop.time() - since_s

    def _end_attempt(self) -> None:
        self.tried = True
        if self.attempt is not None:
            self.attempt.set_result(None)
            self.attempt = None

    def _failure(self, error: Exception) -> PeerError:
        if isinstance(error, PeerError):
            return error
        # An address from another node can be malformed, which raises other errors than OSError.
        log.error("connection attempt failed", extra={"peer": self._node}, exc_info=error)
        return PeerUnreachable(f"cannot connect to {self._node}: {error}")

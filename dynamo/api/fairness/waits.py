"""Keeps a write that was delayed from starting after its client has left.

Such a write could overwrite a newer value, which the client has since written through another node.

The rule has two parts. Every kind of wait is recorded in the `RequestWait` of its connection, since
it also delays the requests that the client has sent behind the waiting one. Wherever a write is
about to start on a connection that has such a record, `RequestWait.late_write_error` decides. The
check comes after the write's last byte was read, because the kernel delivers all data before it
reports a close.

TCP does not distinguish a client that has closed its connection from one that has only finished
sending (`nc -N`). The end of the input therefore ends each wait that is not essential. The write
then starts if its delay is still too short to notice, and otherwise gets a definite error.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import AbstractContextManager, asynccontextmanager
from typing import Final, Protocol

from dynamo.errors import Overloaded, RequestError
from dynamo.system.sockets import has_hung_up, is_readable, is_reset

NOTICEABLE_DELAY_S: Final = 0.02
"""After waiting for longer than this in total, a write needs a connection that is fully open."""

_EARLIER_REQUEST_S_MAX: Final = 1.0
"""An earlier request that runs for longer than this is waiting, for a replica or for the client.

Shorter ones do not count, so that a half-closed connection can send a pipeline of any length.
"""


class WaitingClient(Protocol):
    """The parts of a connection that its waits use. `ClientSource` documents them."""

    transport: asyncio.Transport | None
    descriptor: int
    has_more_input: Callable[[], bool]
    has_read_end_of_input: bool
    check_write: Callable[[], None] | None
    wait: "RequestWait | None"

    def track_memory_wait(self) -> AbstractContextManager[None]: ...


class RequestWait:
    """The delay of a connection's input, from its first wait until all of it has been answered."""

    __slots__ = ("_began_s", "_client", "_clock_s", "_memory_timeouts", "_waited_s", "_waiters")

    def __init__(self, client: WaitingClient) -> None:
        self._client = client
        self._clock_s = asyncio.get_running_loop().time
        self._waiters: dict[Hashable, Callable[[], None] | None] = {}
        self._memory_timeouts: dict[asyncio.Timeout, None] = {}
        self._waited_s = 0.0  # not including the time since `_began_s`
        self._began_s = 0.0

    # -- the decision ----------------------------------------------------------------------------

    def late_write_error(
        self, has_command_started: Callable[[], bool] = bool
    ) -> RequestError | None:
        """The definite error for a write that must no longer start; None if it may.

        Args:
            has_command_started: whether another write of the same MULTI or MSET has started. A
                disconnect must not leave such a command half done.
        """
        try:
            if self._client.check_write is not None:
                self._client.check_write()
        except RequestError as error:
            return error.with_traceback(None)
        if self._has_client_left() and not has_command_started():
            return Overloaded(
                "the client closed its connection while the write was queued;"
                " send it again, and keep the connection open until the response arrives"
            )
        return None

    def _has_client_left(self) -> bool:
        client = self._client
        if client.transport is None or not has_input_ended(client):
            return False
        if client.transport.is_closing():
            return True
        if client.descriptor >= 0 and is_reset(client.descriptor):
            client.transport.abort()  # a reset is reported only once
            return True
        return self._total_wait_s() > NOTICEABLE_DELAY_S

    def _total_wait_s(self) -> float:
        if self._waiters:
            return self._waited_s + self._clock_s() - self._began_s
        return self._waited_s

    # -- recording waits -------------------------------------------------------------------------

    def begin(self, waiter: Hashable, hurry: Callable[[], None] | None = None) -> None:
        """Record that something waits. `hurry` ends that wait, and is called if the input ends."""
        if not self._waiters:
            self._began_s = self._clock_s()
        self._waiters[waiter] = hurry

    def end(self, waiter: Hashable) -> None:
        """Record that something no longer waits, if it did."""
        if waiter in self._waiters:
            self._waited_s = self._total_wait_s()
            self._began_s = self._clock_s()
            del self._waiters[waiter]

    def is_waiting(self, waiter: Hashable) -> bool:
        """Whether `begin` was called for this waiter, and `end` was not."""
        return waiter in self._waiters

    def record_slow_request(self, waited_s: float) -> None:
        """Record the time for which an earlier request has held up the current one."""
        if waited_s > _EARLIER_REQUEST_S_MAX:
            self._waited_s = max(self._waited_s, waited_s)

    @asynccontextmanager
    async def for_memory(
        self, waiter: Hashable, hurry: Callable[[], None] | None = None
    ) -> AsyncIterator[None]:
        """Record and report the wait for memory within this block.

        Raises:
            Overloaded: `reject_memory_waits` was called.
        """
        timeout = asyncio.timeout(None)
        self.begin(waiter, hurry)
        try:
            async with timeout:
                self._memory_timeouts[timeout] = None
                with self._client.track_memory_wait():
                    yield
        except TimeoutError:
            raise Overloaded(
                "the client closed its connection while the request was waiting for memory;"
                " send it again, and keep the connection open until the response arrives"
            ) from None
        finally:
            self._memory_timeouts.pop(timeout, None)
            self.end(waiter)

    # -- events of the connection ----------------------------------------------------------------

    def hurry(self) -> None:
        """End the waits that are not essential."""
        for hurry in list(self._waiters.values()):
            if hurry is not None:
                hurry()

    def reject_memory_waits(self) -> bool:
        """Make the requests that are waiting for memory fail. Returns whether there were any."""
        timeouts = list(self._memory_timeouts)
        self._memory_timeouts.clear()
        for timeout in timeouts:
            timeout.reschedule(self._clock_s())
        return bool(timeouts)

    def forget_if_drained(self) -> None:
        """Drop this record, unless it applies to further input.

        Call this before sending a response, so that the next request is not taken for old input.
        """
        client = self._client
        transport = client.transport
        if transport is not None:
            if transport.is_closing() or client.has_more_input() or not transport.is_reading():
                return
            if client.descriptor >= 0 and is_readable(client.descriptor):
                return
        client.wait = None


def wait_of(client: WaitingClient) -> RequestWait:
    """The record of a connection's delay, which is created on first use."""
    if client.wait is None:
        client.wait = RequestWait(client)
    return client.wait


def record_wait_behind_request(client: WaitingClient, waited_s: float) -> None:
    """Record that a request has waited for an earlier one on the same connection."""
    if waited_s > NOTICEABLE_DELAY_S:
        wait_of(client).record_slow_request(waited_s)


def has_input_ended(client: WaitingClient) -> bool:
    """Whether a client has closed its side, even if the event loop has not reported that yet."""
    if client.has_read_end_of_input:
        return True
    if client.transport is None:
        return False
    if client.transport.is_closing():
        return True
    return client.descriptor >= 0 and has_hung_up(client.descriptor)

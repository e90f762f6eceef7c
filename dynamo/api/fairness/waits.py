"""Measures the delays of a client's connection, and applies the rule in `delayed_writes.py`.

Every kind of wait is recorded in the `RequestWait` of its connection, since it also delays the
requests that the client has sent behind the waiting one. Wherever a write is about to start on a
connection that has such a record, `RequestWait.late_write_error` is called. The last such check
comes after the write's last byte was read. A close is visible by then, unless the client has sent
further input that is still unread.

The end of the input ends each wait that is not essential, so that a half-closed connection is
served if possible.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import AbstractContextManager, asynccontextmanager
from typing import Final, Protocol

from dynamo.api.fairness.delayed_writes import (
    CLIENT_PATIENCE_S,
    NOTICEABLE_DELAY_S,
    ClientPresence,
    may_write_start,
)
from dynamo.errors import Overloaded, RequestError
from dynamo.system.sockets import has_hung_up, is_readable, is_reset

_EARLIER_REQUEST_S_MAX: Final = 1.0
"""An earlier request that runs for longer than this is waiting, for a replica or for the client.

Shorter ones do not count, so that a half-closed connection can send a pipeline of any length.
"""

_RESET_DELIVERY_S: Final = 1.0
"""How long a stall still counts after the next response, not including further waits.

A client that closed its connection during the stall answers that response with a reset. If none has
arrived after this time, the client is still there, and the rest of its pipeline may run.
"""


class WaitingClient(Protocol):
    """The parts of a connection that its waits use. `ClientSource` documents them."""

    transport: asyncio.Transport | None
    descriptor: int
    has_more_input: Callable[[], bool]
    is_body_arriving: Callable[[], bool]
    input_ended_s: float
    has_closed_at_once: bool
    resumed_reading_s: float
    check_write: Callable[[], None] | None
    wait: "RequestWait | None"

    def track_memory_wait(self) -> AbstractContextManager[None]: ...


class RequestWait:
    """The delay of a connection's input, from its first wait until all of it has been answered."""

    __slots__ = (
        "_began_s",
        "_behind_requests_s",
        "_client",
        "_clock_s",
        "_delayed_since_s",
        "_long_stall_expires_s",
        "_long_stall_s",
        "_memory_timeouts",
        "_stall_offset_s",
        "_waited_s",
        "_waiters",
    )

    def __init__(self, client: WaitingClient) -> None:
        self._client = client
        self._clock_s = asyncio.get_running_loop().time
        self._waiters: dict[Hashable, Callable[[], None] | None] = {}
        self._memory_timeouts: dict[asyncio.Timeout, None] = {}
        self._delayed_since_s = self._clock_s()
        self._waited_s = 0.0  # for resources, not including the time since `_began_s`
        self._began_s = 0.0
        self._behind_requests_s = 0.0  # what slow earlier requests add to that
        self._stall_offset_s = 0.0  # `_resource_wait_s` exceeds the current stall by this much
        self._long_stall_s = 0.0  # an earlier stall, during which the client may have given up
        self._long_stall_expires_s = -math.inf  # compared with `_active_clock_s`

    # -- the decision ----------------------------------------------------------------------------

    def late_write_error(self, *, has_command_started: bool = False) -> RequestError | None:
        """The definite error for a write that must no longer start; None if it may.

        Args:
            has_command_started: another write of the same MULTI or MSET has started. A disconnect
                must not leave such a command half done.
        """
        try:
            if self._client.check_write is not None:
                self._client.check_write()
        except RequestError as error:
            return error.with_traceback(None)
        if has_command_started or self.is_write_wanted():
            return None
        if has_input_ended(self._client):
            return Overloaded(
                "the client closed its connection while the write was queued;"
                " send it again, and keep the connection open until the response arrives"
            )
        return Overloaded(
            f"the write was queued for over {CLIENT_PATIENCE_S:g} s, and the unread requests behind"
            " it could hide a disconnect; send it again"
        )

    def is_write_wanted(self) -> bool:
        """Whether the client can be assumed to be still waiting for a write that starts now."""
        stalled_s = self.stalled_s
        if self._active_clock_s() < self._long_stall_expires_s:
            stalled_s = max(stalled_s, self._long_stall_s)
        presence = self.observe_client()
        return may_write_start(presence, waited_s=self._total_wait_s(), stalled_s=stalled_s)

    # -- measurements ----------------------------------------------------------------------------

    def observe_client(self) -> ClientPresence:
        """What the node can see of the client now."""
        client = self._client
        transport = client.transport
        if transport is None:
            return ClientPresence.OPEN
        if client.has_closed_at_once:
            return ClientPresence.ENDED  # a reset only shows that it does not read the responses
        if has_input_ended(client):
            if (
                client.descriptor >= 0
                and not transport.is_closing()
                and is_reset(client.descriptor)
            ):
                transport.abort()  # a reset is reported only once
            return ClientPresence.RESET if transport.is_closing() else ClientPresence.ENDED
        if client.is_body_arriving():
            return ClientPresence.OPEN  # the write is checked again after its last byte
        # The socket can be empty for a moment while input that was held back is still on its way.
        was_held_back = client.resumed_reading_s >= self._delayed_since_s
        if has_unread_input(client, transport) or (was_held_back and client.has_more_input()):
            return ClientPresence.UNKNOWN
        return ClientPresence.OPEN

    @property
    def stalled_s(self) -> float:
        """For how long the connection has waited since it last made progress."""
        return self._resource_wait_s() - self._stall_offset_s

    def _total_wait_s(self) -> float:
        return self._resource_wait_s() + self._behind_requests_s

    def _resource_wait_s(self) -> float:
        if self._waiters:
            return self._waited_s + self._clock_s() - self._began_s
        return self._waited_s

    def _active_clock_s(self) -> float:
        """A clock that stands still while the connection waits for a resource."""
        return self._clock_s() - self._resource_wait_s()

    # -- recording waits -------------------------------------------------------------------------

    def begin(self, waiter: Hashable, hurry: Callable[[], None] | None = None) -> None:
        """Record that something waits. `hurry` ends that wait, and is called if the input ends."""
        if not self._waiters:
            self._began_s = self._clock_s()
        self._waiters[waiter] = hurry

    def end(self, waiter: Hashable) -> None:
        """Record that something no longer waits, if it did."""
        if waiter in self._waiters:
            self._waited_s = self._resource_wait_s()
            self._began_s = self._clock_s()
            del self._waiters[waiter]

    @property
    def has_waiters(self) -> bool:
        """Whether anything is waiting now."""
        return bool(self._waiters)

    def is_waiting(self, waiter: Hashable) -> bool:
        """Whether `begin` was called for this waiter, and `end` was not."""
        return waiter in self._waiters

    def record_slow_request(self, waited_s: float) -> None:
        """Record the time for which an earlier request has held up the current one."""
        if waited_s > _EARLIER_REQUEST_S_MAX:
            self._behind_requests_s = max(self._behind_requests_s, waited_s - self._waited_s)

    def record_stall(self, stalled_s: float) -> None:
        """Record that the connection has made no progress for at least this long."""
        self._stall_offset_s = min(self._stall_offset_s, self._resource_wait_s() - stalled_s)
        self._delayed_since_s = min(self._delayed_since_s, self._clock_s() - stalled_s)

    def record_progress(self) -> None:
        """End the current stall. A long one still counts until a response has been delivered."""
        stalled_s = self.stalled_s
        self._stall_offset_s += stalled_s
        if stalled_s > CLIENT_PATIENCE_S:
            self._long_stall_s = stalled_s
            self._long_stall_expires_s = math.inf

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

    def on_response(self) -> None:
        """Record progress. Call this before sending a response, and then `forget_if_drained`."""
        self.record_progress()
        if self._long_stall_expires_s == math.inf:
            self._long_stall_expires_s = self._active_clock_s() + _RESET_DELIVERY_S

    def forget_if_drained(self) -> None:
        """Drop this record, unless it applies to further input.

        Call this before sending a response, so that the next request is not taken for old input.
        """
        client = self._client
        transport = client.transport
        if transport is not None and (
            transport.is_closing() or client.has_more_input() or has_unread_input(client, transport)
        ):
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


def require_write_is_wanted_after_read(client: WaitingClient, read_s: float) -> None:
    """Check a write that has waited for a read of its key, which counts as an earlier request."""
    if read_s > NOTICEABLE_DELAY_S:
        wait = wait_of(client)
        wait.record_slow_request(read_s)
        if error := wait.late_write_error():
            raise error


def is_overwrite_wanted_after_read(client: WaitingClient, read_s: float) -> bool:
    """Whether a client is known to be waiting for a write whose read took this long.

    If that is unknown, the write may replace only values that were written before it arrived.

    Raises:
        RequestError: the client has left, or its request has expired.
    """
    if read_s <= NOTICEABLE_DELAY_S:
        return True
    if client.check_write is not None:
        client.check_write()
    presence = (client.wait or RequestWait(client)).observe_client()
    if presence is ClientPresence.RESET:
        raise Overloaded(
            "the client closed its connection while the key was being read;"
            " send the write again, and keep the connection open until the response arrives"
        )
    return may_write_start(presence, waited_s=read_s, stalled_s=read_s)


def record_stall_before_response(client: WaitingClient, stalled_s: float) -> None:
    """Record for how long further input has waited for the response that is about to be sent.

    The time that the client takes to read a response is not a stall: a client that closes its
    connection without having read everything sends a reset, which unread input cannot hide.
    """
    if stalled_s > CLIENT_PATIENCE_S:
        wait = wait_of(client)
        wait.record_stall(stalled_s)
        wait.on_response()


def has_unread_input(client: WaitingClient, transport: asyncio.Transport) -> bool:
    """Whether input may be waiting in the socket, or in the buffers of a paused TLS transport."""
    return not transport.is_reading() or (client.descriptor >= 0 and is_readable(client.descriptor))


def has_input_ended(client: WaitingClient) -> bool:
    """Whether a client has closed its side, even if the event loop has not reported that yet."""
    if client.input_ended_s < math.inf:
        return True
    if client.transport is None:
        return False
    if client.transport.is_closing():
        return True
    return client.descriptor >= 0 and has_hung_up(client.descriptor)

"""Keeps a write that was delayed from starting after its client has given up.

Such a write could overwrite a newer value, which the client has since written through another node.

TCP does not distinguish a client that has closed its connection from one that has only finished
sending (`nc -N`). The latter does so right after its last request, whereas a client that gives up
has waited first. An early end of input therefore ends the delay, and a later one rejects the write.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from dynamo.api.client_source import ClientSource
from dynamo.api.freezes import FreezeGuard
from dynamo.errors import Overloaded, RequestError
from dynamo.system.sockets import has_hung_up, is_reset

HALF_CLOSE_S_MAX: Final = 0.02
"""A client whose input ends within this time of its request is still waiting for the response."""


class DisconnectWatch:
    """Tells whether a client has abandoned its request since the creation of this object."""

    __slots__ = ("_client", "_clock_s", "_first_wait_s", "_had_hung_up", "began_s")

    def __init__(self, client: ClientSource, clock_s: Callable[[], float]) -> None:
        self._client = client
        self._clock_s = clock_s
        self._had_hung_up = self.has_client_hung_up()
        self.began_s = clock_s()
        self._first_wait_s = self.began_s
        if (ticket := client.ticket) is not None:
            ticket.first_wait_s = min(ticket.first_wait_s, self.began_s)
            self._first_wait_s = ticket.first_wait_s
        if not self._had_hung_up and client.transport and not client.transport.is_reading():
            # The event loop will not report when the input ends.
            asyncio.get_running_loop().call_later(HALF_CLOSE_S_MAX, self._poll_for_half_close)

    @property
    def may_begin(self) -> bool:
        """Whether the request can be delayed. It cannot if a disconnect would go unnoticed."""
        return not self._had_hung_up

    def has_client_hung_up(self) -> bool:
        """Whether the client's input has ended, even if the event loop has not reported that."""
        client = self._client
        if client.input_ended_s is not None:
            return True
        if client.transport is None:
            return False
        if client.transport.is_closing():
            return True
        return client.descriptor >= 0 and has_hung_up(client.descriptor)

    def disconnect_error(self) -> RequestError | None:
        """The definite error for a write that its client has abandoned; otherwise None."""
        if self.has_client_hung_up() and not self._is_only_half_closed():
            return Overloaded(
                "the client closed its connection while the write was queued;"
                " send it again, and keep the connection open until the response arrives"
            )
        return None

    def _poll_for_half_close(self) -> None:
        if self._clock_s() - self._first_wait_s <= 2 * HALF_CLOSE_S_MAX:  # the timer may be late
            self._had_hung_up = self.has_client_hung_up()

    def _is_only_half_closed(self) -> bool:
        client = self._client
        if (transport := client.transport) is None or transport.is_closing():
            return False
        if client.descriptor >= 0 and is_reset(client.descriptor):
            transport.abort()  # a reset is reported only once
            return False
        ended_s = self._clock_s() if client.input_ended_s is None else client.input_ended_s
        sent_s = max(self._first_wait_s, client.uploaded_s)
        is_early = self._had_hung_up or ended_s - sent_s <= HALF_CLOSE_S_MAX
        return is_early or client.has_more_input()


class RequestWait(DisconnectWatch):
    """The delay of one request, which a freeze invalidates too."""

    __slots__ = ("_freeze_count", "_freezes")

    def __init__(
        self, client: ClientSource, freezes: FreezeGuard, clock_s: Callable[[], float]
    ) -> None:
        super().__init__(client, clock_s)
        self._freezes = freezes
        self._freeze_count = freezes.count

    def late_write_error(self) -> RequestError | None:
        """The definite error for a write that must no longer start; None if it may.

        The caller must have called `FreezeGuard.check`.
        """
        if self._freezes.count != self._freeze_count:
            return self._freezes.reject_write()
        return self.disconnect_error()

    async def check_from_task(self) -> RequestError | None:
        """Like `late_write_error`, including the check for a freeze."""
        self._freezes.check()
        if self._freezes.count != self._freeze_count:
            await asyncio.sleep(0)  # the connection may just have responded and cancelled this task
        return self.late_write_error()

"""Relays bytes between one real connection and a simulated node."""

import asyncio
import select
import socket
import struct
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Final

from chaos.simulation.application import Application
from chaos.simulation.connection import Endpoint
from chaos.simulation.requests import RequestTap
from chaos.testing.runs.ports import ForwardingPort

_READ_BYTES_MAX: Final = 1 << 20
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)


class RealConnectionBridge(asyncio.Protocol):
    """Bridges an application's real socket to a simulated node, connecting at its first bytes.

    Attributes:
        unsent: data from the application that has not been written to the node's connection yet.
        active_s: when data was last transferred in either direction.
    """

    def __init__(
        self, client: socket.socket, listener: ForwardingPort, on_output: Callable[[], None]
    ) -> None:
        self.socket = client
        self.node = listener.target.host
        self.unsent = b""
        self.is_closed = False
        self.active_s = 0.0
        self._listener = listener
        self._on_output = on_output
        self._dial: asyncio.Task[None] | None = None
        self._end: Endpoint | None = None
        self._unwritten = b""
        self._has_client_finished = self._has_node_finished = self._is_node_full = False
        client.setblocking(False)
        with suppress(OSError):  # macOS rejects options once the client has reset the connection
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    @property
    def awaits_node(self) -> bool:
        """Whether this connection waits only for the nodes: to connect, to reply, or to read."""
        if self._end is None:
            return self._dial is not None
        assert isinstance(self._end.tap, RequestTap)
        is_due = self._end.tap.awaits_node_reply or self._is_node_full
        return is_due and not self._end.outgoing.is_held and not self._unwritten

    @property
    def wanted_events(self) -> int:
        """The poll events to register for the socket."""
        can_read = not (self._has_client_finished or self._is_node_full or self.unsent)
        events = select.POLLIN if can_read else 0
        if self._unwritten:
            events |= select.POLLOUT
        return events

    def exchange_with_client(self) -> None:
        """Write to and read from the socket, as far as is possible without blocking."""
        self.write_to_client()
        if not self.is_closed and self.wanted_events & select.POLLIN:
            try:
                self.unsent = self.socket.recv(_READ_BYTES_MAX)
                self._has_client_finished = not self.unsent
            except BlockingIOError:
                pass
            except OSError:
                self._close(resets=True)

    def send_to_node(self, app: Application) -> None:
        """Forward the data that `exchange_with_client` has read."""
        self.active_s = asyncio.get_running_loop().time()
        if self._end is not None:
            unsent = self.unsent
            self.unsent = b""
            self._end.write(unsent)
            if self._has_client_finished:
                self._end.write_eof()
        elif self.unsent:
            self._dial = self._dial or asyncio.create_task(self._connect(app))
        elif self._has_client_finished:
            self._close()

    async def _connect(self, app: Application) -> None:
        beside = self._listener.beside
        try:
            with app.beside(beside) if beside else nullcontext():
                self._end, _ = await app.create_connection(lambda: self, *self._listener.target)
        except OSError:
            self._close(resets=True)
        else:
            self.send_to_node(app)

    # -- callbacks from the simulated connection -------------------------------------------------

    def data_received(self, data: bytes) -> None:
        self.active_s = asyncio.get_running_loop().time()
        self._unwritten += data
        self._on_output()

    def connection_lost(self, error: Exception | None) -> None:
        self._has_node_finished = True
        self.write_to_client()
        if error or not self._unwritten:
            self._close(resets=error is not None)

    def pause_writing(self) -> None:
        self._is_node_full = True

    def resume_writing(self) -> None:
        self._is_node_full = False
        self._on_output()

    def write_to_client(self) -> None:
        """Forward as much of the node's data as the socket accepts."""
        if self._end is None or not self._unwritten:
            return
        try:
            self._unwritten = self._unwritten[self.socket.send(self._unwritten) :]
        except BlockingIOError:
            pass
        except OSError:
            self._close(resets=True)
        if self._unwritten:
            self._end.pause_reading()
        elif self._has_node_finished:
            self._close()
        else:
            self._end.resume_reading()

    def _close(self, *, resets: bool = False) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        self._unwritten = b""
        if resets:
            with suppress(OSError):  # it has been reset already
                self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
        self.socket.close()
        if self._end is not None:
            self._end.resets_on_close = resets
            self._end.close()
        self._on_output()

"""A connection pool that tracks whether a request was sent, and withdraws abandoned writes.

Until a request has a connection, nothing has been sent, so even a write can fail definitely or move
to another endpoint.

After a normal close, the kernel keeps retransmitting a request for minutes, so an abandoned write
could arrive after an outage and overwrite a newer value. A connection that carries writes is
therefore closed with a reset. This is arranged before sending, in case the process is killed.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

import aiohttp
from aiohttp.connector import Connection

from dynamo.client.network.forks import new_uninherited_socket
from dynamo.credentials import CaFile
from dynamo.system.sockets import LINGER_RESET


class ConnectionUse:
    """A `with` block in which the current task sends one request and awaits its headers."""

    def __init__(self, mark_sent: Callable[[], None], *, is_read: bool) -> None:
        self._mark_sent = mark_sent
        self._is_read = is_read
        self._transport: asyncio.Transport | None = None

    def __enter__(self) -> None:
        self._token = _current_use.set(self)

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        _current_use.reset(self._token)
        transport = self._transport
        self._transport = None
        # aiohttp only closes the transport, which would first flush its buffer and shut down TLS.
        if error is not None and transport is not None:
            with suppress(AttributeError):  # asyncio can raise this if it has finished closing
                if transport.is_closing():  # otherwise it is back in the pool
                    transport.abort()

    def on_connected(self, transport: asyncio.Transport | None) -> None:
        """Called just before the request is written to `transport`."""
        self._mark_sent()
        if self._is_read or transport is None:
            return
        self._transport = transport
        if (endpoint := transport.get_extra_info("socket")) is not None:
            with suppress(OSError):  # the connection has already ended
                endpoint.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)


_current_use: ContextVar[ConnectionUse | None] = ContextVar("connection_use", default=None)


class ReportingConnector(aiohttp.TCPConnector):
    """Notifies the current `ConnectionUse` before it hands out a connection.

    If a certificate is not trusted, it reads the CA file again, since the CA may have been rotated.
    """

    def __init__(self, ca_file: CaFile | None, **options: Any) -> None:  # noqa: ANN401 - passed through
        super().__init__(
            ssl=True if ca_file is None else ca_file.context,
            socket_factory=new_uninherited_socket,
            **options,
        )
        self._ca_file = ca_file

    async def connect(self, *args: Any, **kwargs: Any) -> Connection:  # noqa: ANN401 - passed through
        """See `aiohttp.BaseConnector.connect`."""
        context = self._ssl
        try:
            connection = await super().connect(*args, **kwargs)
        except aiohttp.ClientConnectorCertificateError:
            if self._ca_file is None:
                raise
            self._ca_file.reload()
            if self._ca_file.context is context:
                raise
            self._ssl = self._ca_file.context  # aiohttp has no public setter
            connection = await super().connect(*args, **kwargs)
        if (use := _current_use.get()) is not None:
            use.on_connected(connection.transport)
        return connection

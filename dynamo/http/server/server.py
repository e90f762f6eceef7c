"""The HTTP server of a node: listens, and gives each client a `Connection`."""

import asyncio
import os
import socket
from collections.abc import Sequence
from contextlib import ExitStack, suppress

from dynamo.core.figures import Count, Figure, Gauge
from dynamo.errors import StartupError
from dynamo.http.dispatcher import Dispatcher
from dynamo.http.server.clients import Clients
from dynamo.http.server.connection import Connection
from dynamo.node.node import Node
from dynamo.open_files import CLIENTS_MOST, Share


class HttpServer:
    """Serves one node over HTTP.

    Attributes:
        dispatcher: answers the requests.
        connections: of clients.
    """

    def __init__(self, node: Node, clients: Share = CLIENTS_MOST) -> None:
        """Called on the running loop; `start` listens.

        Args:
            node: what is served.
            clients: how many may connect.
        """
        self._address = node.config.http_address
        self._clients = clients
        self.dispatcher = Dispatcher(node, self._own_figures())
        self.connections = Clients(clients.connections_max)
        self._listener: asyncio.Server | None = None

    def _own_figures(self) -> tuple[Figure, ...]:
        return (
            Gauge(
                "http_connections",
                "client connections",
                lambda: len(self.connections.open),
            ),
            Gauge(
                "http_connections_limit",
                "most client connections; more are closed at once",
                lambda: self._clients.connections_max,
            ),
            Count(
                "http_connections_turned_away",
                "client connections closed at once, as there were too many",
                lambda: self.connections.turned_away,
            ),
        )

    @property
    def figures(self) -> Sequence[Figure]:
        """What the HTTP interface counts."""
        return self.dispatcher.figures

    async def start(self) -> None:
        """Listen.

        Raises:
            StartupError: the address cannot be listened on.
        """
        address = self._address
        try:
            self._listener = await asyncio.get_running_loop().create_server(
                self._connection, address.host, address.port, backlog=self._clients.backlog
            )
        except OSError as error:
            reason = error.strerror or error
            raise StartupError(f"cannot listen on {address} for HTTP: {reason}") from error
        self.dispatcher.start()

    @property
    def port(self) -> int:
        """The port that is listened on."""
        assert self._listener is not None, "not started"
        port: int = self._listener.sockets[0].getsockname()[1]
        return port

    def _connection(self) -> Connection:
        return Connection(self.dispatcher, self.connections)

    async def stop(self) -> None:
        """Take no more connections, answer what was asked on those that are open, and end them."""
        listener, self._listener = self._listener, None
        if listener is not None:
            loop = asyncio.get_running_loop()
            late = _close(listener, self._clients.backlog)
            adopting = [loop.connect_accepted_socket(self._connection, client) for client in late]
            await asyncio.gather(*adopting, return_exceptions=True)
            await asyncio.sleep(0)  # connections accepted in this turn are made in the next
        await self.connections.drain()
        self.dispatcher.stop()


def _close(listener: asyncio.Server, backlog: int) -> list[socket.socket]:
    """Stop listening. Returns the connections that were waiting to be accepted.

    The system would reset them, and their clients may have sent a request already.
    """
    waiting: list[socket.socket] = []
    with ExitStack() as duplicates:
        ports = []
        with suppress(OSError):  # no file is left
            for port in listener.sockets:
                duplicate = socket.socket(fileno=os.dup(port.fileno()))
                ports.append(duplicates.enter_context(duplicate))
        listener.close()
        for duplicate in ports:
            duplicate.setblocking(False)
            with suppress(OSError):  # none waits any more
                while len(waiting) <= backlog:
                    waiting.append(duplicate.accept()[0])
    return waiting

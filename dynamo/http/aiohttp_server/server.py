"""The HTTP server of a node, on aiohttp's low-level server.

aiohttp parses requests; `Dispatcher` answers them. No aiohttp application or router is involved.
"""

import asyncio
from collections.abc import Sequence
from typing import cast

from aiohttp import web
from aiohttp.http_exceptions import BadHttpMethod

from dynamo.core.figures import Count, Figure, Gauge
from dynamo.errors import BadRequest, Overloaded, StartupError
from dynamo.http.aiohttp_server.connections import Connection, Connections
from dynamo.http.aiohttp_server.response import Response
from dynamo.http.dispatcher import Dispatcher
from dynamo.http.reply import NOT_IMPLEMENTED, text
from dynamo.node.node import Node
from dynamo.open_files import CLIENTS_MOST, Share

STOP_S_MAX = 4.0
"""How long requests in flight may take to end when the node stops."""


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
        self.connections = Connections(
            self._answer,
            self._answer_unparsed,
            self.dispatcher.admission,
            self.dispatcher.refusal_bytes,
            connections_max=clients.connections_max,
        )
        self._listener: asyncio.Server | None = None

    def _own_figures(self) -> tuple[Figure, ...]:
        return (
            Gauge(
                "http_connections",
                "client connections",
                lambda: len(self.connections.connections),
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
                self.connections, address.host, address.port, backlog=self._clients.backlog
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

    async def stop(self) -> None:
        """Take no more requests, let those in flight end, then close all connections."""
        if self._listener is not None:
            self._listener.close()
        self.connections.pre_shutdown()  # closes idle connections at once
        # aiohttp waits this long for handlers to end, cancels them, and waits as long again.
        await self.connections.shutdown(STOP_S_MAX / 2)
        self.dispatcher.stop()

    async def _answer(self, request: web.BaseRequest) -> Response:
        connection = cast("Connection", request.protocol)
        reply, on_sent = await self.dispatcher.answer(
            request, is_admitted=connection.take_admitted()
        )
        response = Response(request, reply, self.dispatcher.common_lines(request), on_sent)
        if connection.has_large_head and connection.is_last:
            response.end_connection()
        return response

    def _answer_unparsed(
        self, request: web.BaseRequest, error: BaseException | None, message: str
    ) -> Response:
        """The answer to bytes that are no HTTP request, or to a head that is too large."""
        if error is not None:
            # Breaks a reference cycle that would keep 30 KB until the next garbage collection.
            error.__traceback__ = None
        if isinstance(error, BadHttpMethod):
            reply = NOT_IMPLEMENTED
        elif isinstance(error, Overloaded):
            reply = self.dispatcher.error_reply(error, "PUT")  # it may have been a write
        elif isinstance(error, BadRequest):
            reply = text(431, f"{message}\n")
        else:
            reason = message.partition("\n")[0].rstrip(":")
            reply = text(400, f"not a request: {reason}\n")
        return Response(request, reply._replace(close=True), self.dispatcher.date_lines())

"""The HTTP server of a node: listens, and gives each client a `HttpConnection`."""

from collections.abc import Sequence

from dynamo.api.api import Api, ApiFeature, ClientServer
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.http.dispatcher import Dispatcher
from dynamo.http.server.clients import ClientConnections
from dynamo.http.server.connection import HttpConnection
from dynamo.http.server.shedding import OverloadReplies
from dynamo.net.listener import Listener, MakeListener
from dynamo.net.open_files import CLIENTS_MOST, ClientFileBudget
from dynamo.net.ports import http_port


class ServerFeature(ApiFeature):
    """A feature with its own client protocol, which shares the connection limit with HTTP."""

    def client_servers(
        self, api: Api, clients: ClientConnections, backlog: int, listener: MakeListener
    ) -> Sequence[ClientServer]:
        """Build the servers for that protocol."""
        return ()


def build_feature_servers(
    api: Api, clients: ClientConnections, backlog: int, listener: MakeListener
) -> list[ClientServer]:
    """Build the servers of all features that have their own client protocol."""
    servers: list[ClientServer] = []
    for feature in api.features:
        if isinstance(feature, ServerFeature):
            servers += feature.client_servers(api, clients, backlog, listener)
    return servers


class HttpServer:
    """Serves one node over HTTP.

    Attributes:
        dispatcher: answers the requests.
        connections: of clients.
    """

    def __init__(
        self, api: Api, clients: ClientFileBudget = CLIENTS_MOST, listener: MakeListener = Listener
    ) -> None:
        """Create the server on the running event loop; `start` begins to listen.

        Args:
            api: what is served.
            clients: how many may connect.
            listener: creates the listening socket; the simulation replaces it.
        """
        self._port = http_port(api.config)
        self._clients = clients
        self.dispatcher = Dispatcher(api, self._own_metrics())
        self._streams = streams = api.streams
        # Watches must leave half of the ordinary connections to requests.
        own_max = clients.watch_connections_max
        streams.streams_max = min(streams.streams_max, own_max + clients.connections_max // 2)
        self.connections = ClientConnections(
            clients.connections_max, lambda: min(streams.stream_count, own_max)
        )
        self._overload_replies = OverloadReplies(self.dispatcher)
        self._listener = listener(self._new_connection, clients.backlog, api.tls)

    def _own_metrics(self) -> tuple[Metric, ...]:
        return (
            Gauge(
                "http_connections",
                "open HTTP client connections",
                lambda: len(self.connections.open),
            ),
            Gauge(
                "http_connections_limit",
                "limit on client connections, above which new ones are closed immediately",
                lambda: self._clients.connections_max,
            ),
            CounterMetric(
                "http_connections_turned_away",
                "client connections closed because the connection limit was reached",
                lambda: self.connections.rejected_count,
            ),
        )

    @property
    def metrics(self) -> Sequence[Metric]:
        """The metrics of the HTTP interface."""
        return self.dispatcher.metrics

    async def start(self) -> None:
        """Listen.

        Raises:
            StartupError: the address cannot be listened on.
        """
        self.connections.is_draining = self.connections.is_stopped = False
        self._streams.set_stopping(is_stopping=False)
        try:
            await self._listener.open(self._port.address)
        except OSError as error:
            raise self._port.explain_listen_error(error) from error
        self.dispatcher.freezes.add_port(self._listener)

    @property
    def port(self) -> int:
        """The port that is listened on."""
        port: int = self._listener.sockets[0].getsockname()[1]
        return port

    def _new_connection(self) -> HttpConnection:
        return HttpConnection(self.dispatcher, self.connections, self._overload_replies)

    async def stop(self) -> None:
        """Stop listening, finish the requests in flight, and close all connections."""
        await self._listener.close()
        self._streams.set_stopping(is_stopping=True)
        self.dispatcher.gate.stop_queueing()
        await self.connections.drain()
        self.dispatcher.freezes.remove_port(self._listener)

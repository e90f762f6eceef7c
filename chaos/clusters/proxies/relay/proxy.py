"""One proxy of the relay: a listening port, its toxics, and its connections."""

import asyncio
from typing import Final

from chaos.clusters.proxies.relay.connection import RelayedConnection, Toxics
from chaos.clusters.proxies.toxiproxy.messages import ProxySpec
from chaos.faults.links import LinkState, Stream, Toxic, ToxicKind

_BACKLOG: Final = 1024


class Proxy:
    """Relays the connections that come in at `spec.listen` to `spec.upstream`, once enabled.

    Attributes:
        reply_bytes: the bytes sent to clients. Like Toxiproxy, it counts only ended connections.
    """

    def __init__(self, spec: ProxySpec) -> None:
        self.spec = spec
        self.reply_bytes = 0
        self._toxics = Toxics(seed=spec.name.rpartition(".")[2])  # without the random prefix
        self._listener: asyncio.Server | None = None
        self._connections: dict[asyncio.Task[None], RelayedConnection] = {}

    @property
    def state(self) -> LinkState:
        """Whether it is enabled, and its toxics."""
        return LinkState(enabled=self._listener is not None, toxics=dict(self._toxics.by_name))

    async def enable(self) -> None:
        """Accept connections.

        Raises:
            OSError: the port is taken.
        """
        if self._listener is None:
            host, port = self.spec.listen
            self._listener = await asyncio.start_server(self._accept, host, port, backlog=_BACKLOG)
            bound_port = self._listener.sockets[0].getsockname()[1]
            self.spec = self.spec._replace(listen=self.spec.listen._replace(port=bound_port))

    async def disable(self) -> None:
        """Close all connections, and refuse new ones."""
        listener = self._listener
        self._listener = None
        if listener is not None:
            listener.close()
        await self._close_connections()

    def set_toxic(self, name: str, toxic: Toxic) -> None:
        """Add or replace a toxic. It also applies to connections that are already open."""
        self._toxics.by_name[name] = toxic
        self._toxics.announce_change()

    async def remove_toxic(self, name: str) -> None:
        """Remove a toxic. If it dropped bytes, close all connections, since they have a gap."""
        toxic = self._toxics.by_name.pop(name)
        self._toxics.announce_change()
        if toxic.kind is ToxicKind.TIMEOUT:
            await self._close_connections()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = RelayedConnection(reader, writer, self._toxics)
        if self._listener is None:  # it was accepted just before `disable`
            connection.close()
            return
        task = asyncio.create_task(connection.relay(self.spec.upstream))
        self._connections[task] = connection
        task.add_done_callback(self._forget_connection)

    def _forget_connection(self, task: asyncio.Task[None]) -> None:
        self.reply_bytes += self._connections.pop(task).sent_bytes[Stream.DOWNSTREAM]

    async def _close_connections(self) -> None:
        for task, connection in self._connections.items():
            connection.close()
            task.cancel()
        if self._connections:
            await asyncio.wait(self._connections)

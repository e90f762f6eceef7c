"""Lets simulated nodes serve HTTP and the Redis protocol on the simulated network."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from chaos.simulation.world import Machine, World
from dynamo.core.ids import Address
from dynamo.http.server.server import HttpServer, build_feature_servers
from dynamo.net.listener import Listener
from dynamo.net.open_files import CLIENTS_MOST
from dynamo.rpc.wire import ListeningPort, Wire

HTTP_PORT: Final = 8098
REDIS_PORT: Final = 6379


def serve_clients(world: World) -> None:
    """Make each node that starts from now on open its HTTP and Redis ports, like `dynamo serve`."""
    settings = replace(world.options.settings, http_port=HTTP_PORT, redis_port=REDIS_PORT)
    world.options = replace(world.options, settings=settings)
    world.on_start.append(_open_ports)


def url(node: str) -> str:
    """The HTTP URL of a simulated node. It works only inside a `with application(...)` block."""
    return f"http://{node}:{HTTP_PORT}"


def redis_url(node: str) -> str:
    """The Redis URL of a simulated node. The same port also acts as a Sentinel."""
    return f"redis://{node}:{REDIS_PORT}"


async def _open_ports(machine: Machine, wire: Wire) -> None:
    node = machine.node
    api = machine.api
    assert node is not None
    assert api is not None
    listener = partial(_SimulatedListener, wire)
    http = HttpServer(api, CLIENTS_MOST, listener)
    node.servers.append(http)
    node.servers += build_feature_servers(api, http.connections, CLIENTS_MOST.backlog, listener)
    for server in node.servers:
        await server.start()


class _SimulatedListener(Listener):
    def __init__(
        self, wire: Wire, protocol: Callable[[], asyncio.Protocol], backlog: int, _tls: object
    ) -> None:
        super().__init__(protocol, backlog)
        self._listen = partial(wire.listen, factory=protocol)
        self._port: ListeningPort | None = None

    async def open(self, address: Address) -> None:
        self._port = await self._listen(address)

    async def close(self) -> None:
        if self._port is not None:
            self._port.close()

"""Checks that a running Toxiproxy server can carry connections between local nodes.

A server in a container or on another machine responds to API calls, but its proxies listen on a
different loopback interface, where no node can reach them.
"""

import asyncio
import secrets
from contextlib import closing
from typing import Final

from chaos.clusters.local.ports import HOST, free_ports
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient
from chaos.clusters.proxies.toxiproxy.messages import ProxySpec
from chaos.errors import MeshError
from dynamo.core.ids import Address

_CONNECTION_S_MAX: Final = 5.0


async def require_shared_loopback(api: ToxiproxyClient) -> None:
    """Raise `MeshError` unless a temporary proxy on the server reaches this process."""
    name = f"lab-{secrets.token_hex(4)}.check"

    def send_name(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(name.encode())
        writer.close()

    with closing(await asyncio.start_server(send_name, HOST, 0)) as server:
        upstream = Address(HOST, server.sockets[0].getsockname()[1])
        listen = Address(HOST, free_ports(1)[0])
        await api.create_proxies([ProxySpec(name, listen, upstream)])
        try:
            received = await _receive(listen, len(name))
        finally:
            await api.delete_proxies([name])
    if received != name.encode():
        raise MeshError(
            f"its proxies cannot carry connections on this machine's {HOST}; run the server on"
            " this machine, or give its container the host's network"
        )


async def _receive(address: Address, size: int) -> bytes:
    """The first `size` bytes from an address, or none if the connection fails."""
    try:
        async with asyncio.timeout(_CONNECTION_S_MAX):
            reader, writer = await asyncio.open_connection(*address)
            with closing(writer):
                return await reader.readexactly(size)
    except (OSError, EOFError):
        return b""

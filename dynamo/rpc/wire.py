"""The interface to the network: dialling and listening, in terms of asyncio.

Production uses `TcpWire`. The simulation passes an implementation with connections in memory and
delays from a seed; framing, handshakes and calls run unchanged on both.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

from dynamo.core.ids import Address
from dynamo.ports import bind_all
from dynamo.rpc.names import Name

ProtocolFactory = Callable[[], asyncio.Protocol]


class Listener(Protocol):
    """An open listening port."""

    def close(self) -> None:
        """Accept no more connections; existing ones stay open."""
        ...


class Wire(Protocol):
    """Opens connections, each with a protocol object from the caller's factory."""

    async def dial(self, address: Address, factory: ProtocolFactory) -> None:
        """Connect; `connection_made` of the new protocol has run when this returns.

        Raises:
            OSError: refused, unreachable, or the name does not resolve.
        """
        ...

    async def listen(self, address: Address, factory: ProtocolFactory) -> Listener:
        """Accept connections, each with a protocol of its own.

        Raises:
            OSError: the address is in use or not of this machine.
        """
        ...


class TcpWire:
    """The real network."""

    def __init__(self) -> None:
        self._names: dict[str, Name] = {}

    async def dial(self, address: Address, factory: ProtocolFactory) -> None:
        loop = asyncio.get_running_loop()
        *first, last = await self._names.setdefault(address.host, Name(address.host)).addresses()
        for host in first:
            with suppress(OSError):
                await loop.create_connection(factory, host, address.port)
                return
        await loop.create_connection(factory, last, address.port)

    async def listen(self, address: Address, factory: ProtocolFactory) -> Listener:
        loop = asyncio.get_running_loop()
        ports = bind_all(await loop.getaddrinfo(*address, type=socket.SOCK_STREAM))
        return _Servers([await loop.create_server(factory, sock=p, backlog=1024) for p in ports])


class _Servers:
    """A server for each address of a host."""

    def __init__(self, servers: list[asyncio.Server]) -> None:
        self._servers = servers

    def close(self) -> None:
        for server in self._servers:
            server.close()

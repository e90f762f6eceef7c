"""The interface to the network: dialling and listening, in terms of asyncio.

Production uses `TcpWire`. The simulation passes an implementation with connections in memory and
delays from a seed; framing, handshakes and calls run unchanged on both.
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Protocol

from dynamo.core.ids import Address
from dynamo.net.listener import Listener as PortListener
from dynamo.rpc.names import HostNameResolver
from dynamo.tls.certificates import NodeCertificates

BACKLOG = 1024

ProtocolFactory = Callable[[], asyncio.Protocol]


class ListeningPort(Protocol):
    """An open listening port."""

    def close(self) -> None:
        """Accept no more connections; existing ones stay open."""
        ...


class Wire(Protocol):
    """Opens connections, each with a protocol object from the caller's factory."""

    async def resolve(self, host: str) -> list[str]:
        """All addresses of a host. Raises `OSError` if its name does not resolve."""
        ...

    async def dial(self, address: Address, factory: ProtocolFactory) -> None:
        """Connect; `connection_made` of the new protocol has run when this returns.

        Raises:
            OSError: refused, unreachable, or the name does not resolve.
        """
        ...

    async def listen(self, address: Address, factory: ProtocolFactory) -> ListeningPort:
        """Accept connections, each with a protocol of its own.

        Raises:
            OSError: the address is in use or not of this machine.
        """
        ...


class TcpWire:
    """The real network. With certificates it accepts TLS, and dials with TLS if `dials_tls`."""

    def __init__(
        self, certificates: NodeCertificates | None = None, *, dials_tls: bool = False
    ) -> None:
        self._names: dict[str, HostNameResolver] = {}
        self._certificates = certificates
        self._dials_tls = dials_tls

    async def resolve(self, host: str) -> list[str]:
        return await self._names.setdefault(host, HostNameResolver(host)).addresses()

    async def dial(self, address: Address, factory: ProtocolFactory) -> None:
        connect = partial(asyncio.get_running_loop().create_connection, factory)
        if self._certificates and self._dials_tls:
            connect = partial(connect, ssl=self._context(is_server=False))
        *first, last = await self.resolve(address.host)
        for host in first:
            with suppress(OSError):
                await connect(host, address.port)
                return
        await connect(last, address.port)

    async def listen(self, address: Address, factory: ProtocolFactory) -> ListeningPort:
        tls = partial(self._context, is_server=True) if self._certificates else None
        port = PortListener(factory, BACKLOG, tls)
        await port.open(address)
        return _PeerPort(port)

    def _context(self, *, is_server: bool) -> ssl.SSLContext | None:
        assert self._certificates is not None
        contexts = self._certificates.contexts
        return contexts.for_peers if is_server else contexts.to_peers


class _PeerPort:
    """A listening port that drops the connections still waiting to be accepted when it closes.

    That is harmless, because their nodes dial again.
    """

    def __init__(self, listener: PortListener) -> None:
        self._listener = listener

    def close(self) -> None:
        self._listener.abort()

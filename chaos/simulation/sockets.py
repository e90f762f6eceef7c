"""What asyncio hands to an application besides a transport: a server, and facts about a socket."""

import asyncio
import socket

from chaos.simulation.connection import Host
from dynamo.core.ids import Address
from dynamo.rpc.wire import ProtocolFactory


class SocketInfo:
    """Answers what libraries ask of `get_extra_info("socket")`. It has no file descriptor."""

    family = socket.AF_INET
    type = socket.SOCK_STREAM

    def __init__(self, here: tuple[str, int], there: tuple[str, int] = ("", 0)) -> None:
        self._here, self._there = tuple(here), tuple(there)

    def getsockname(self) -> tuple[object, ...]:
        return self._here

    def getpeername(self) -> tuple[object, ...]:
        return self._there

    def fileno(self) -> int:
        return -1

    def setsockopt(self, *_: object) -> None:
        """Options of TCP change nothing here."""


class SimulatedServer(asyncio.AbstractServer):
    """A port on which an application listens."""

    def __init__(self, host: Host, address: Address, factory: ProtocolFactory) -> None:
        self.sockets = [SocketInfo(address)]
        self._host, self._port = host, address.port
        self._loop = asyncio.get_running_loop()
        self._closed = asyncio.Event()
        host.listening[address.port] = factory

    def close(self) -> None:
        if self.is_serving():
            del self._host.listening[self._port]
            self._closed.set()

    def close_clients(self) -> None:
        for end in self._host.ends:
            if end.get_extra_info("sockname")[1] == self._port:
                end.close()

    abort_clients = close_clients

    def get_loop(self) -> asyncio.AbstractEventLoop:
        return self._loop

    def is_serving(self) -> bool:
        return not self._closed.is_set()

    async def start_serving(self) -> None:
        """It serves from the beginning."""

    async def serve_forever(self) -> None:
        try:
            await self._closed.wait()
        finally:
            self.close()

    async def wait_closed(self) -> None:
        await self._closed.wait()

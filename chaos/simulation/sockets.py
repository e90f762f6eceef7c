"""Simulated versions of asyncio's server object, and of the socket that a transport exposes."""

import asyncio
import socket

from chaos.simulation.connection import Endpoint, Host
from dynamo.core.ids import Address
from dynamo.rpc.wire import ProtocolFactory
from dynamo.system.sockets import LINGER_RESET


class SimulatedSocketInfo:
    """The result of `get_extra_info("socket")` in the simulation. It has no file descriptor."""

    family = socket.AF_INET
    type = socket.SOCK_STREAM

    def __init__(
        self, here: tuple[str, int], there: tuple[str, int] = ("", 0), end: Endpoint | None = None
    ) -> None:
        self._end = end
        self._here = tuple(here)
        self._there = tuple(there)

    def getsockname(self) -> tuple[object, ...]:
        return self._here

    def getpeername(self) -> tuple[object, ...]:
        return self._there

    def fileno(self) -> int:
        return -1

    def setsockopt(self, level: int, option: int, value: object, *_: object) -> None:
        """Apply `SO_LINGER`. Other options have no effect in the simulation."""
        if self._end is not None and (level, option) == (socket.SOL_SOCKET, socket.SO_LINGER):
            self._end.resets_on_close = value == LINGER_RESET


class SimulatedServer(asyncio.AbstractServer):
    """The `asyncio.Server` of an application that listens on a simulated port."""

    def __init__(self, host: Host, address: Address, factory: ProtocolFactory) -> None:
        self.sockets = [SimulatedSocketInfo(address)]
        self._host = host
        self._port = address.port
        self._loop = asyncio.get_running_loop()
        self._closed = asyncio.Event()
        self._factory = factory
        self._is_serving = False

    def close(self) -> None:
        if self._is_serving:
            del self._host.listening[self._port]
        self._is_serving = False
        self._closed.set()

    def close_clients(self) -> None:
        for end in self._host.ends:
            if end.get_extra_info("sockname")[1] == self._port:
                end.close()

    abort_clients = close_clients

    def get_loop(self) -> asyncio.AbstractEventLoop:
        return self._loop

    def is_serving(self) -> bool:
        return self._is_serving

    async def start_serving(self) -> None:
        if not self._closed.is_set():
            self._host.listening[self._port] = self._factory
            self._is_serving = True

    async def serve_forever(self) -> None:
        await self.start_serving()
        try:
            await self._closed.wait()
        finally:
            self.close()

    async def wait_closed(self) -> None:
        await self._closed.wait()

"""The ownership and lifetime of a client's connections.

Connections belong to the event loop and the process that opened them. Two processes that read from
one socket get each other's answers, so a client that was inherited through a fork must not use or
close the connections of its parent.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol, TypeVar

from dynamo.client.answers import HttpAnswer
from dynamo.client.network.transport import Transport
from dynamo.client.requests import ClientRequest
from dynamo.errors import BadRequest

_R = TypeVar("_R")


class Connections(Protocol):
    """All I/O and waiting of a client, either asynchronous or blocking (`blocking.py`)."""

    def __init__(self, connect: Callable[[], Transport]) -> None:
        """Open nothing yet; `connect` must be called in a running event loop."""

    def enter(self) -> None:
        """Count the start of a `with` block."""

    async def leave(self) -> None:
        """Count the end of a `with` block; the last one closes the connections."""

    async def close(self) -> None:
        """Close the connections, even inside a `with` block."""

    def lifetime(self) -> object:
        """An object that is replaced whenever the connections are closed."""

    async def exchange(self, request: ClientRequest, timeout_s: float) -> HttpAnswer:
        """See `Transport.exchange`."""

    def stream(self, request: ClientRequest, timeout_s: float) -> AsyncGenerator[HttpAnswer, None]:
        """See `Transport.stream`."""

    async def wait(self, future: Future[_R], timeout_s: float) -> _R:
        """Wait for a future that another task or thread sets. Raises TimeoutError on timeout."""

    async def sleep(self, pause_s: float) -> None:
        """Sleep for `pause_s` seconds, asynchronously or by blocking the thread."""

    async def gather(self, calls: Iterable[Awaitable[_R]]) -> list[_R]:
        """Await calls concurrently, or one after the other if they block. None may raise."""


@dataclass(slots=True)
class _LoopTransport:
    transport: Transport
    pid: int
    users: int = 0


class LoopConnections:
    """A set of connections for each event loop that is inside `async with client`."""

    def __init__(self, connect: Callable[[], Transport]) -> None:
        self._connect = connect
        self._by_loop: dict[asyncio.AbstractEventLoop, _LoopTransport] = {}

    def enter(self) -> None:
        loop = asyncio.get_running_loop()
        if loop not in self._by_loop:
            self._by_loop[loop] = _LoopTransport(self._connect(), os.getpid())
        self._loop_transport().users += 1

    async def leave(self) -> None:
        with suppress(BadRequest):  # already closed, or owned by the parent process
            opened = self._loop_transport()
            opened.users -= 1
            if opened.users == 0:
                await self.close()

    async def close(self) -> None:
        with suppress(BadRequest):
            opened = self._loop_transport()
            del self._by_loop[asyncio.get_running_loop()]
            await opened.transport.close()

    def lifetime(self) -> object:
        return self._by_loop.get(asyncio.get_running_loop())

    async def exchange(self, request: ClientRequest, timeout_s: float) -> HttpAnswer:
        return await self._loop_transport().transport.exchange(request, timeout_s)

    def stream(self, request: ClientRequest, timeout_s: float) -> AsyncGenerator[HttpAnswer, None]:
        return self._loop_transport().transport.stream(request, timeout_s)

    async def wait(self, future: Future[_R], timeout_s: float) -> _R:
        # Before Python 3.11.3, `asyncio.timeout` misfires during the cleanup of a cancelled task.
        wrapped = asyncio.wrap_future(future)
        try:
            await asyncio.wait([wrapped], timeout=timeout_s)
            if not wrapped.done():
                raise TimeoutError
            return wrapped.result()
        finally:
            wrapped.cancel()

    async def sleep(self, pause_s: float) -> None:
        await asyncio.sleep(pause_s)

    async def gather(self, calls: Iterable[Awaitable[_R]]) -> list[_R]:
        return await asyncio.gather(*calls)

    def _loop_transport(self) -> _LoopTransport:
        try:
            opened = self._by_loop[asyncio.get_running_loop()]
        except (KeyError, RuntimeError):  # RuntimeError: no loop is running, as after a fork
            raise BadRequest(
                "the client is not open in this event loop: use it inside `async with client`"
            ) from None
        if opened.pid != os.getpid():
            raise BadRequest(
                "the client was opened before a fork, so its connections belong to the parent"
                " process: start a new event loop in this process, and use `async with client`"
                " there"
            )
        return opened

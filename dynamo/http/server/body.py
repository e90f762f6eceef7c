"""The body of a request, on its way from the parser to a handler."""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec


class ArrivingBody(msgspec.Struct, eq=False):
    """A `request.Body` that the parser fills.

    Attributes:
        on_wanted: called when the handler has read all that has arrived, and needs more.
        unread_bytes: arrived, and not read by the handler yet.
        is_wanted: the handler has had to wait for a part of the body.
        expects_continue: the client waits for `100 Continue`, and has not been sent that yet.
    """

    on_wanted: Callable[[], None]
    expects_continue: bool
    unread_bytes: int = 0
    is_wanted: bool = False
    _pieces: list[bytes] = msgspec.field(default_factory=list)
    _is_whole: bool = False
    _is_broken: bool = False
    _waiter: asyncio.Future[None] | None = None

    def add(self, piece: bytes) -> None:
        """Append a piece of the body, and wake the reader."""
        self._pieces.append(piece)
        self.unread_bytes += len(piece)
        if self._waiter is not None:
            self._wake(self._waiter)

    def end(self) -> None:
        """Mark the body as complete."""
        self._is_whole = True
        if self._waiter is not None:
            self._wake(self._waiter)

    def fail(self) -> None:
        """Mark the body as broken, because the rest cannot be parsed."""
        self._is_broken = True
        if self._waiter is not None:
            self._wake(self._waiter)

    def _wake(self, waiter: asyncio.Future[None]) -> None:
        self._waiter = None
        if not waiter.cancelled():
            waiter.set_result(None)

    def is_eof(self) -> bool:
        return self._is_whole

    def read_nowait(self) -> bytes:
        arrived = b"".join(self._pieces)
        self._pieces.clear()
        self.unread_bytes = 0
        return arrived

    async def readany(self) -> bytes:
        while not self.unread_bytes and not self._is_whole:
            if self._is_broken:
                raise ConnectionAbortedError("could not parse the rest of the request body")
            waiter = self._waiter = asyncio.get_running_loop().create_future()
            self.is_wanted = True
            self.on_wanted()
            await waiter
        return self.read_nowait()


NO_BODY: Final = ArrivingBody(lambda: None, expects_continue=False)
NO_BODY.end()

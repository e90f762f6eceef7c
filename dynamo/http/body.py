"""The body of a request, on its way from the parser to a handler."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

import msgspec


class ArrivingBody(msgspec.Struct, eq=False):
    """A buffer that the parser fills, and a handler reads.

    Attributes:
        on_wanted: called when the handler has read all that has arrived, and needs more.
        expects_continue: the client waits for `100 Continue`, and has not been sent that yet.
        unread: arrived, and not read by the handler yet.
        is_wanted: the handler has had to wait, so each change must be followed by `wake`.
        is_whole: the whole body has arrived.
        is_broken: the rest cannot be parsed.
        trailers: the checksum fields that followed a chunked body.
    """

    on_wanted: Callable[[], None]
    expects_continue: bool
    unread: list[bytes] = msgspec.field(default_factory=list)
    unread_bytes: int = 0
    is_wanted: bool = False
    is_whole: bool = False
    is_broken: bool = False
    trailers: Mapping[str, str] | None = None
    _waiter: asyncio.Future[None] | None = None

    def wake(self) -> None:
        """Wake the handler, if it is waiting in `readany`."""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def read_nowait(self) -> bytes:
        """Take the bytes that have arrived and are still unread."""
        arrived = b"".join(self.unread)
        self.unread.clear()
        self.unread_bytes = 0
        return arrived

    async def readany(self) -> bytes:
        """The next piece; empty at the end. Raises `ConnectionError` if the body is broken."""
        while not self.unread_bytes and not self.is_whole:
            if self.is_broken:
                raise ConnectionAbortedError("could not parse the rest of the request body")
            self._waiter = asyncio.get_running_loop().create_future()
            self.is_wanted = True
            self.on_wanted()
            await self._waiter
        return self.read_nowait()


NO_BODY: Final = ArrivingBody(lambda: None, expects_continue=False, is_whole=True)

"""Sends the answers of one connection, no faster than its client reads them."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import aclosing
from typing import Final

from dynamo.api.memory.buffers import READ_PROGRESS_BYTES_MIN
from dynamo.core.support.error_codes import ERROR_HEADER, ErrorCode
from dynamo.http.reply import STATUS_LINES, HttpReply, StreamedReply

log = logging.getLogger(__name__)

SEND_S_MAX = 60.0
"""How long a client may take to read an answer, or the next `READ_PROGRESS_BYTES_MIN` of it."""

_COPIED_BYTES_MAX: Final = 64 * 1024  # up to this size, copying is cheaper than a second write

TLS_PIECE_BYTES: Final = 64 * 1024
"""The size of each write over TLS, whose transport keeps a buffer as large as its largest write."""

_BODILESS: Final = frozenset({204, 304})


class ReplySender:
    """Writes to one transport. Data sent after the transport has closed is dropped.

    Attributes:
        resumed: None while the client keeps up; else an event that is set once it has caught up.
    """

    __slots__ = ("_on_failure", "_transport", "_unwritten_bytes", "resumed")

    is_executing = False  # as a `ClientLink`: no request runs while its body is arriving

    def __init__(self, transport: asyncio.Transport, on_failure: Callable[[str], None]) -> None:
        """`on_failure` is called with the code of each error response, except for missing keys."""
        self._on_failure = on_failure
        self._transport = transport
        self.resumed: asyncio.Event | None = None
        self._unwritten_bytes = 0

    @property
    def unsent_bytes(self) -> int:
        """The part of the current response that the client has not accepted yet."""
        if self._transport.is_closing():
            return 0
        return self._unwritten_bytes + self._transport.get_write_buffer_size()

    def abort(self) -> None:
        """Close the connection without sending the rest."""
        self._transport.abort()

    def pause(self) -> None:
        """Note that the transport's write buffer is full, so that `drain` waits."""
        self.resumed = asyncio.Event()

    def resume(self) -> None:
        """Note that the transport's write buffer has room again, and wake `drain`."""
        if self.resumed is not None:
            self.resumed.set()
            self.resumed = None

    async def drain(self, timeout_s: float | None = None) -> None:
        """Wait until the client has caught up. Disconnect it if it makes too little progress."""
        while (resumed := self.resumed) is not None:
            unsent_bytes = self.unsent_bytes
            try:
                async with asyncio.timeout(SEND_S_MAX if timeout_s is None else timeout_s):
                    await resumed.wait()
            except TimeoutError:
                if unsent_bytes - self.unsent_bytes < READ_PROGRESS_BYTES_MIN:
                    self._disconnect_slow_reader()
                    return

    def _disconnect_slow_reader(self) -> None:
        peer = self._transport.get_extra_info("peername")
        log.info("client is reading the response too slowly", extra={"peer": peer and peer[0]})
        self._transport.abort()

    def send_continue(self) -> None:
        """Send `100 Continue`, so that the client sends its body."""
        self._write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def send(self, method: str, reply: HttpReply, lines: str) -> None:
        """Send a whole answer, with `lines` after its own header lines."""
        if reply.status >= 400 and reply.code is not ErrorCode.NOT_FOUND:
            self._on_failure(reply.error_code)
        head, body = encode_reply(method, reply, lines)
        if len(body) > _COPIED_BYTES_MAX:
            self._write(head)
            self._write(body)
        elif not self._transport.is_closing():
            self._transport.write(head + body)

    async def send_in_pieces(self, method: str, reply: HttpReply, lines: str) -> None:
        """Like `send` and `drain`, for a large answer over TLS."""
        head, body = encode_reply(method, reply, lines)
        self._transport.set_write_buffer_limits(high=TLS_PIECE_BYTES)
        self._write(head)
        for start in range(0, len(body), TLS_PIECE_BYTES):
            if start % READ_PROGRESS_BYTES_MIN == 0:
                deadline_s = asyncio.get_running_loop().time() + SEND_S_MAX
            self._write(body[start : start + TLS_PIECE_BYTES])
            self._unwritten_bytes = max(len(body) - start - TLS_PIECE_BYTES, 0)
            await self.drain(deadline_s - asyncio.get_running_loop().time())
            await asyncio.sleep(0)  # yield, so that the TLS transport can notice a failed socket

    async def send_stream(
        self, method: str, stream: StreamedReply, lines: str, *, chunked: bool
    ) -> None:
        """Send an answer of unknown length.

        Without `chunked`, the caller must then close the connection, which marks the answer's end.
        """
        async with aclosing(stream.chunks):
            framing = "Transfer-Encoding: chunked\r\n" if chunked else ""
            head = f"{STATUS_LINES[200]}{stream.head}{framing}{lines}\r\n"
            self._write(head.encode("utf-8", "surrogateescape"))
            if method == "HEAD":
                return
            async for chunk in stream.chunks:
                if self._transport.is_closing():
                    return
                if chunk:  # an empty chunk would end the answer
                    self._write(b"%x\r\n%b\r\n" % (len(chunk), chunk) if chunked else chunk)
                await self.drain()
            if chunked:
                self._write(b"0\r\n\r\n")

    def _write(self, data: bytes) -> None:
        if not self._transport.is_closing():
            self._transport.write(data)


def encode_reply(method: str, reply: HttpReply, lines: str) -> tuple[bytes, bytes]:
    """The head and the body of an answer, with `lines` after its own header lines."""
    status = reply.status
    body = reply.body
    if status >= 400:
        lines = f"{ERROR_HEADER}: {reply.error_code}\r\n{lines}"
    if status in _BODILESS:
        head = f"{STATUS_LINES[status]}{reply.head}{lines}\r\n"
        body = b""
    else:
        length = len(body) or reply.omitted_bytes
        head = f"{STATUS_LINES[status]}{reply.head}Content-Length: {length}\r\n{lines}\r\n"
    return head.encode("utf-8", "surrogateescape"), b"" if method == "HEAD" else body

"""Sends the answers of one connection, no faster than its client reads them."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import aclosing
from typing import Final

from dynamo.api.memory.buffers import READ_PROGRESS_BYTES_MIN
from dynamo.core.support.error_codes import ERROR_HEADER, ErrorCode
from dynamo.http.reply import STATUS_LINES, HttpReply, StreamedReply
from dynamo.net.writer import PIECE_BYTES, PacedWriter
from dynamo.system.sockets import limit_unsent_bytes

log = logging.getLogger(__name__)

SEND_S_MAX = 60.0
"""How long a client may take to read an answer, or the next `READ_PROGRESS_BYTES_MIN` of it."""

UNSENT_IN_KERNEL_BYTES: Final = 16 * 2**10
"""For a watch. The default of several megabytes would keep old states for a slow reader."""

_BODILESS: Final = frozenset({204, 304})
_RESPONSE_START: Final = b"HTTP/1.1 "


class ReplySender:
    """Writes to one transport. Data sent after the transport has closed is dropped.

    Attributes:
        sent_bytes: the size of all response bodies so far, including their unsent part.
        writer: the connection's writer, which is blocked until the client has caught up.
    """

    is_executing = False  # as a `ClientLink`: no request runs while its body is arriving

    def __init__(
        self,
        transport: asyncio.Transport,
        on_failure: Callable[[str], None],
        on_caught_up: Callable[[], None],
    ) -> None:
        """`on_failure` is called with the code of each error response, except for missing keys."""
        self._on_failure = on_failure
        self._on_caught_up: Callable[[], None] | None = on_caught_up
        self._transport = transport
        self._caught_up: asyncio.Event | None = None
        self._early_bytes = 0  # of the next response, which `probe` has sent
        self.sent_bytes = 0
        self.writer = PacedWriter(transport, self._on_unblocked)

    @property
    def unsent_bytes(self) -> int:
        """The part of the current response that the client has not accepted yet."""
        return self.writer.unsent_bytes

    def abort(self) -> None:
        """Close the connection without sending the rest."""
        self._transport.abort()

    def discard(self) -> None:
        """Drop the unsent data of a connection that has ended."""
        self.writer.discard()
        self._on_caught_up = None  # breaks a reference cycle

    def _on_unblocked(self) -> None:
        if self._caught_up is not None:
            self._caught_up.set()
        if self._on_caught_up is not None:
            asyncio.get_running_loop().call_soon(self._on_caught_up)

    async def drain(self) -> None:
        """Wait until the client has caught up. Disconnect it if it makes too little progress."""
        while self.writer.is_blocked:
            unsent_bytes = self.unsent_bytes
            self._caught_up = asyncio.Event()
            try:
                async with asyncio.timeout(SEND_S_MAX):
                    await self._caught_up.wait()
            except TimeoutError:
                if unsent_bytes - self.unsent_bytes < READ_PROGRESS_BYTES_MIN:
                    self._disconnect_slow_reader()
                    return

    def _disconnect_slow_reader(self) -> None:
        peer = self._transport.get_extra_info("peername")
        log.info("client is reading the response too slowly", extra={"peer": peer and peer[0]})
        self._transport.abort()

    def probe(self) -> None:
        """Send one more byte of the next response early. A closed socket answers with a reset."""
        if byte := _RESPONSE_START[self._early_bytes : self._early_bytes + 1]:
            self.writer.send((byte,))
            self._early_bytes += 1

    def _without_early_bytes(self, data: bytes) -> bytes:
        rest = data[self._early_bytes :]
        self._early_bytes = 0
        return rest

    def send_continue(self) -> None:
        """Send `100 Continue`, so that the client sends its body."""
        self._write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def send(self, method: str, reply: HttpReply, lines: str) -> None:
        """Send a whole answer, with `lines` after its own header lines."""
        if reply.status >= 400 and reply.code is not ErrorCode.NOT_FOUND:
            self._on_failure(reply.error_code)
        head, body = encode_reply(method, reply, lines)
        if self._early_bytes:
            head = self._without_early_bytes(head)
        body_bytes = len(body)
        self.sent_bytes += body_bytes
        if body_bytes > PIECE_BYTES or self.writer.is_blocked:
            self.writer.send((head, body))
        elif not self._transport.is_closing():
            self._transport.write(head + body)  # copying is cheaper than a second write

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
            if stream.is_long_lived and (port := self._transport.get_extra_info("socket")):
                limit_unsent_bytes(port, UNSENT_IN_KERNEL_BYTES)
            async for chunk in stream.chunks:
                if self._transport.is_closing():
                    return
                if chunk:  # an empty chunk would end the answer
                    self._write(b"%x\r\n%b\r\n" % (len(chunk), chunk) if chunked else chunk)
                del chunk  # frees its memory while the stream waits
                await self.drain()
            if chunked:
                self._write(b"0\r\n\r\n")

    def _write(self, data: bytes) -> None:
        self.sent_bytes += len(data)
        self.writer.send((self._without_early_bytes(data),))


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

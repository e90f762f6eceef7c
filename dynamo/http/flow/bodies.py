"""Reads request bodies, with limits on time, on each body's size, and on their total size."""

import asyncio
from io import BytesIO
from math import inf

from dynamo.errors import Overloaded
from dynamo.http.reply import HttpReply, text_reply
from dynamo.http.request import HttpRequest

BODY_S_MAX = 120.0
"""How long a body may take to arrive: enough for 50 MiB at 3.5 Mbit/s."""

_PARTIAL = text_reply(400, "Content-Range is not supported: send the whole value in one request\n")
"""The reply to a partial upload (`curl -C`).

The part would otherwise replace the whole value (RFC 9110, 14.5).
"""


class BodyReader:
    """Reads the bodies of requests."""

    def __init__(self, *, body_bytes_max: int, reading_bytes_max: int) -> None:
        """Set the limits.

        Args:
            body_bytes_max: size of one body.
            reading_bytes_max: size of all bodies that are arriving, together.
        """
        self._body_bytes_max = body_bytes_max
        self._reading_bytes_max = reading_bytes_max
        self._reading_bytes = 0

    def read_if_complete(self, request: HttpRequest) -> bytes | HttpReply | None:
        """Like `read`, but returns None instead of waiting for the rest of the body."""
        if "Content-Range" in request.headers and not _is_complete(request):
            return _PARTIAL
        if not request.content.is_eof():
            return None
        body = request.content.read_nowait()
        return body if len(body) <= self._body_bytes_max else self._too_large(len(body))

    async def read(self, request: HttpRequest, *, within_s: float = inf) -> bytes | HttpReply:
        """The whole body, or the answer to a body that is partial, too large, slow or broken.

        Args:
            request: the request whose body is read.
            within_s: how long it may take to arrive, if less than `BODY_S_MAX`.

        Raises:
            Overloaded: the bodies that are arriving are too large together.
            DeadlinePassed: the request is a write that must no longer start.
        """
        until_s = asyncio.get_running_loop().time() + within_s
        body = self.read_if_complete(request)
        if body is None:
            body = await self._wait_for_body(request, within_s)
        if request.on_body is not None and isinstance(body, bytes):
            await request.on_body(request, len(body), until_s)
        if request.deadline is not None and isinstance(body, bytes):
            request.deadline.check()
        return body

    async def _wait_for_body(self, request: HttpRequest, within_s: float) -> bytes | HttpReply:
        announced = request.content_length
        if announced is not None and announced > self._body_bytes_max:
            return self._too_large(announced)
        if announced is not None and self._reading_bytes + announced > self._reading_bytes_max:
            raise self._overload_error()
        body_s_max = min(within_s, BODY_S_MAX)
        try:
            async with asyncio.timeout(body_s_max):
                return await self._collect(request)
        except TimeoutError:
            message = f"timed out after {body_s_max:g} s waiting for the request body\n"
            return text_reply(408, message)._replace(close=True)
        except ConnectionError:
            return text_reply(400, "incomplete request body\n")._replace(close=True)

    async def _collect(self, request: HttpRequest) -> bytes | HttpReply:
        body = BytesIO()  # a list would take over 100 bytes for each piece, however short
        size = 0
        try:
            while piece := await request.content.readany():
                size += len(piece)
                self._reading_bytes += len(piece)
                body.write(piece)
                if size > self._body_bytes_max:
                    return self._too_large(size)
                if self._reading_bytes > self._reading_bytes_max:
                    raise self._overload_error()
        finally:
            self._reading_bytes -= size
        return body.getvalue()

    def _too_large(self, size: int) -> HttpReply:
        sentence = f"request body must not exceed {self._body_bytes_max} bytes, got {size}\n"
        return text_reply(413, sentence)._replace(close=True)

    def _overload_error(self) -> Overloaded:
        return Overloaded(
            f"incoming request bodies exceed the memory limit of {self._reading_bytes_max} bytes"
        )


def _is_complete(request: HttpRequest) -> bool:
    """Whether `Content-Range` says that the body is the whole value."""
    size = request.content_length
    return size is not None and request.headers["Content-Range"] == f"bytes 0-{size - 1}/{size}"

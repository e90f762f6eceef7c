"""Reads request bodies, with limits on time and size, and charges them to the memory budget."""

import asyncio
from collections.abc import Hashable
from io import BytesIO
from math import inf

from msgspec.structs import replace

from dynamo.api.client_source import current_client, require_current_client
from dynamo.api.fairness.waits import wait_of
from dynamo.api.memory.budget import MemoryBudget
from dynamo.core.sizes import UNCHARGED_BYTES_MAX
from dynamo.http.flow.checksums import checksums_in, find_mismatch
from dynamo.http.reply import HttpReply, text_reply
from dynamo.http.request import HttpRequest

BODY_S_MAX = 120.0
"""How long a body may take to arrive: enough for 50 MiB at 3.5 Mbit/s.

It may wait as long again for memory.
"""

_PARTIAL = text_reply(400, "Content-Range is not supported: send the whole value in one request\n")
"""The reply to a partial upload (`curl -C`).

The part would otherwise replace the whole value (RFC 9110, 14.5).
"""


class BodyReader:
    """Reads the bodies of requests."""

    def __init__(self, memory: MemoryBudget, body_bytes_max: int) -> None:
        self._buffers = memory.buffers
        self._work = memory.work
        self._body_bytes_max = body_bytes_max

    def read_if_complete(self, request: HttpRequest) -> bytes | HttpReply | None:
        """Like `read`, but returns None if the body is incomplete, or has checksums to verify."""
        if "Content-Range" in request.headers and not _is_complete(request):
            return _PARTIAL
        checksums = request.derived[checksums_in]
        if checksums or request.content.trailers:  # `_collect` verifies them
            is_invalid = isinstance(checksums, str) and "Trailer" not in request.headers
            return text_reply(400, f"{checksums}\n") if is_invalid else None
        if not request.content.is_whole:
            return None
        body = request.content.read_nowait()
        return body if len(body) <= self._body_bytes_max else self._too_large(len(body))

    async def read(
        self, request: HttpRequest, *, within_s: float = inf, group: Hashable | None = None
    ) -> bytes | HttpReply:
        """The whole body, or the answer to a body that is partial, too large, slow or corrupt.

        Args:
            request: the request whose body is read.
            within_s: how long it may take to arrive, if less than `BODY_S_MAX`.
            group: the requests with which it shares memory; by default, those for the same path.

        Raises:
            Overloaded: no memory became available in time.
            RequestError: the request is a write that must no longer start.
        """
        if group is None:
            group = request.raw_path
        until_s = asyncio.get_running_loop().time() + within_s
        body = self.read_if_complete(request)
        if body is None:
            body = await self._wait_for_body(request, within_s, group)
        if request.on_body is not None and isinstance(body, bytes):
            if len(body) > UNCHARGED_BYTES_MAX:
                with self._work.count_queued_upload(group, len(body)):
                    await request.on_body(request, len(body), until_s)
            else:
                await request.on_body(request, len(body), until_s)
        if isinstance(body, bytes):
            await _require_write_is_wanted(request)
        return body

    async def _wait_for_body(
        self, request: HttpRequest, within_s: float, group: Hashable
    ) -> bytes | HttpReply:
        announced = request.content_length
        if announced is not None and announced > self._body_bytes_max:
            return self._too_large(announced)
        body_s_max = min(within_s, BODY_S_MAX)
        try:
            async with asyncio.timeout(body_s_max) as timeout:
                return await self._collect(request, group, timeout, within_s)
        except TimeoutError:
            message = f"timed out after {body_s_max:g} s waiting for the request body\n"
            return replace(text_reply(408, message), close=True)
        except ConnectionError:
            return replace(text_reply(400, "incomplete request body\n"), close=True)

    async def _collect(
        self, request: HttpRequest, group: Hashable, timeout: asyncio.Timeout, within_s: float
    ) -> bytes | HttpReply:
        clock_s = asyncio.get_running_loop().time
        latest_s = clock_s() + min(within_s, 2 * BODY_S_MAX)
        final_bytes = request.content_length or self._body_bytes_max
        is_size_known = bool(request.content_length)
        body = BytesIO()  # a list would take over 100 bytes for each piece, however short
        size = 0
        reservation = None
        while piece := await request.content.readany():
            size += len(piece)
            if size > self._body_bytes_max:
                return self._too_large(size)
            if size > UNCHARGED_BYTES_MAX:
                client = require_current_client()
                reservation = client.reserve_in(self._buffers)
                if not reservation.try_input(group, size, final_bytes, is_size_known=is_size_known):
                    client_left_s = (timeout.when() or latest_s) - clock_s()
                    timeout.reschedule(None)  # this delay is not the client's fault
                    async with wait_of(client).for_memory(reservation):
                        await reservation.wait_for_input(
                            group,
                            size,
                            final_bytes,
                            latest_s - clock_s(),
                            is_size_known=is_size_known,
                        )
                    timeout.reschedule(min(clock_s() + client_left_s, latest_s))
            body.write(piece)
        if reservation is not None:
            reservation.end_input()
        whole = body.getvalue()
        if request.derived[checksums_in] or request.content.trailers:
            checksums = checksums_in(request.headers, request.content.trailers)
            if isinstance(checksums, str):
                return text_reply(400, f"{checksums}\n")
            if reason := await find_mismatch(whole, checksums):
                return text_reply(400, f"{reason}\n")
        return whole

    def _too_large(self, size: int) -> HttpReply:
        sentence = f"request body must not exceed {self._body_bytes_max} bytes, got {size}\n"
        return replace(text_reply(413, sentence), close=True)


async def _require_write_is_wanted(request: HttpRequest) -> None:
    """Check a write whose last byte has been read, so that a close behind it is visible."""
    if request.deadline is not None:
        request.deadline.check()
    client = current_client()
    if client is None or client.wait is None or client.ticket is None:
        return
    wait = client.wait
    if client.ticket.is_write:
        await asyncio.sleep(0)  # lets a TLS transport report a close that it buffered in a pause
        if error := wait.late_write_error():
            raise error


def _is_complete(request: HttpRequest) -> bool:
    """Whether `Content-Range` says that the body is the whole value."""
    size = request.content_length
    return size is not None and request.headers["Content-Range"] == f"bytes 0-{size - 1}/{size}"

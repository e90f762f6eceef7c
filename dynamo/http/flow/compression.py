"""gzip for clients that accept it: whole answers and streams, tuned for speed.

Values stored with an encoding of their own, parts of values, and answers without a body are sent
unchanged. Large answers are compressed in two threads, because zlib releases the interpreter lock.
While eight of them wait or are being compressed, further large answers go out uncompressed.
"""

import asyncio
import re
import zlib
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from typing import Final

from dynamo.http.negotiation import GZIP_TAG
from dynamo.http.reply import VARY, VARY_SIBLINGS, HttpReply, StreamedReply

LEVEL: Final = 1
"""The zlib level, from 1 to 9.

Levels 2 to 4 take up to three times as long and save only 10% more.
"""

LOOP_BYTES_MAX: Final = 64 * 1024
"""Longer answers are compressed in a thread; this much blocks the event loop for about 1 ms."""

AT_ONCE_MAX: Final = 2
"""The number of compression threads. Each holds one answer in memory, plain and compressed."""

# With these two settings a compressor takes 48 KiB, and 2 us to create. zlib's defaults (15 and 8)
# take 256 KiB and 45 us, and compress text only a sixth smaller.
_WINDOW_BITS: Final = 16 + 13  # adding 16 selects the gzip format
_MEMORY_LEVEL: Final = 5

WAITING_MAX: Final = 8
"""The most large answers that may be queued or being compressed; each can take a second or two."""

_UNCOMPRESSED_STATUSES: Final = frozenset({204, 206, 304})
_ENCODED: Final = "\r\nContent-Encoding: "
_VARY: Final = "\r\nVary: "
_TAG: Final = re.compile(r'^(ETag: "[^"]*)"', re.MULTILINE)
_HEAD: Final = "Content-Encoding: gzip\r\n"


class Compressor:
    """Compresses answers with gzip."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(AT_ONCE_MAX, thread_name_prefix="gzip")
        self._waiting_count = 0

    def close(self) -> None:
        """Start no more work in threads."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def compress_reply(self, reply: HttpReply | StreamedReply) -> HttpReply | StreamedReply:
        """The answer with gzip; or unchanged, if it is not to be compressed."""
        if _ENCODED in "\r\n" + reply.head:
            return reply
        if isinstance(reply, StreamedReply):
            return StreamedReply(_gzip_head(reply.head), self._compress_stream(reply.chunks))
        if not reply.body or reply.status in _UNCOMPRESSED_STATUSES:
            return reply
        if len(reply.body) > LOOP_BYTES_MAX and self._waiting_count >= WAITING_MAX:
            return reply
        body = await self._compress_in_thread(_new_compressor(), reply.body, zlib.Z_FINISH)
        return reply._replace(head=_gzip_head(reply.head), body=body)

    async def _compress_stream(
        self, chunks: AsyncGenerator[bytes, None]
    ) -> AsyncGenerator[bytes, None]:
        """Flush after each chunk, so that a client can decode it as soon as it arrives."""
        packer = _new_compressor()
        async with aclosing(chunks):
            async for chunk in chunks:
                yield await self._compress_in_thread(packer, chunk, zlib.Z_SYNC_FLUSH)
        yield packer.flush()

    async def _compress_in_thread(self, packer: "zlib._Compress", body: bytes, flush: int) -> bytes:
        if len(body) <= LOOP_BYTES_MAX:
            return _compress(packer, body, flush)
        loop = asyncio.get_running_loop()
        self._waiting_count += 1
        try:
            return await loop.run_in_executor(self._threads, _compress, packer, body, flush)
        finally:
            self._waiting_count -= 1


def _compress(packer: "zlib._Compress", body: bytes, flush: int) -> bytes:
    return packer.compress(body) + packer.flush(flush)


def _new_compressor() -> "zlib._Compress":
    return zlib.compressobj(LEVEL, zlib.DEFLATED, _WINDOW_BITS, _MEMORY_LEVEL)


def _gzip_head(head: str) -> str:
    return _with_vary_header(_TAG.sub(rf'\1{GZIP_TAG}"', head)) + _HEAD


def _with_vary_header(head: str) -> str:
    """`head` with `Accept-Encoding` in its `Vary` line."""
    if _VARY not in "\r\n" + head:
        return head + VARY
    return f"\r\n{head}".replace("\r\nVary: Accept\r\n", f"\r\n{VARY_SIBLINGS}")[2:]

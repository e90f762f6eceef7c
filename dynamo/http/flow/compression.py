"""gzip for clients that accept it: whole answers and streams, tuned for speed.

Values stored with an encoding of their own, parts of values, and answers without a body are sent
unchanged. Large responses are encoded in two threads, because the libraries release the interpreter
lock. While eight of them are waiting or being encoded, further large responses are sent unchanged.

A HEAD reports the same `Content-Length` as a GET. For a large body, that length is calculated if
the body is incompressible. Otherwise it takes one compression, so recent lengths are cached.
"""

import asyncio
import zlib
from collections.abc import AsyncGenerator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from functools import partial
from typing import Final, TypeVar

from msgspec.structs import replace

from dynamo.http.flow.gzip_encoding import (
    LEVEL,
    WINDOW_BITS,
    checksum,
    encode_compressed,
    encode_gzip,
    encode_stored,
    gzip_length,
    is_worth_compressing,
)
from dynamo.http.negotiation import GZIP_TAG
from dynamo.http.reply import VARY, VARY_SIBLINGS, HttpReply, StreamedReply

T = TypeVar("T")

LOOP_BYTES_MAX: Final = 64 * 1024
"""Longer answers are compressed in a thread; this much blocks the event loop for about 1 ms."""

STORED_ON_LOOP_BYTES_MAX: Final = 256 * 1024
"""Up to this size, encoding an incompressible body costs less than handing it to a thread."""

CACHED_LENGTHS_MAX: Final = 1024

AT_ONCE_MAX: Final = 2
"""The number of compression threads. Each holds one answer in memory, plain and compressed."""

# A stream keeps its compressor while the client reads, so streams use zlib with only 48 KiB.
_MEMORY_LEVEL: Final = 5

WAITING_MAX: Final = 8
"""The most large answers that may be queued or being compressed; each can take a second or two."""

_UNCOMPRESSED_STATUSES: Final = frozenset({204, 206, 304})
_ENCODED: Final = "\r\nContent-Encoding: "
_VARY: Final = "\r\nVary: "
_TAG: Final = '\r\nETag: "'
_HEAD: Final = "Content-Encoding: gzip\r\n"


class Compressor:
    """Compresses answers with gzip."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(AT_ONCE_MAX, thread_name_prefix="gzip")
        self._waiting_count = 0
        self._lengths: dict[tuple[str, int, int], int] = {}  # by ETag, size and checksum

    def close(self) -> None:
        """Start no more work in threads."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def compress_reply(
        self, reply: HttpReply | StreamedReply, *, is_head: bool = False
    ) -> HttpReply | StreamedReply:
        """The response with gzip; or unchanged, if it is not to be compressed."""
        if isinstance(reply, HttpReply) and len(reply.body) <= LOOP_BYTES_MAX:
            return compress_small_reply(reply)
        if (head := _gzip_head(reply.head)) is None:
            return reply
        if isinstance(reply, StreamedReply):
            if reply.is_long_lived:
                return reply
            return StreamedReply(head, self._compress_stream(reply.chunks))
        if reply.status in _UNCOMPRESSED_STATUSES or self._waiting_count >= WAITING_MAX:
            return reply
        if is_head:
            return replace(reply, head=head, body=b"", omitted_bytes=await self._measure(reply))
        return replace(reply, head=head, body=await self._encode(reply.body))

    async def _encode(self, body: bytes) -> bytes:
        if len(body) > STORED_ON_LOOP_BYTES_MAX:
            return await self._run_in_thread(encode_gzip, body)
        if is_worth_compressing(body):
            return await self._run_in_thread(encode_compressed, body)
        return encode_stored(body)

    async def _measure(self, reply: HttpReply) -> int:
        body = reply.body
        if len(body) > STORED_ON_LOOP_BYTES_MAX:
            crc = await self._run_in_thread(checksum, body)
        else:
            crc = checksum(body)
        tag = f"\r\n{reply.head}".partition(_TAG)[2].partition('"')[0]
        key = (tag, len(body), crc)  # an ETag alone is not unique across keys and formats
        if (length := self._lengths.get(key)) is None:
            length = await self._run_in_thread(gzip_length, body)
            if len(self._lengths) >= CACHED_LENGTHS_MAX:
                del self._lengths[next(iter(self._lengths))]
            self._lengths[key] = length
        return length

    async def _compress_stream(
        self, chunks: AsyncGenerator[bytes, None]
    ) -> AsyncGenerator[bytes, None]:
        """Flush after each chunk, so that a client can decode it as soon as it arrives."""
        packer = zlib.compressobj(LEVEL, zlib.DEFLATED, WINDOW_BITS, _MEMORY_LEVEL)
        async with aclosing(chunks):
            async for chunk in chunks:
                if len(chunk) <= LOOP_BYTES_MAX:
                    yield _compress_chunk(packer, chunk)
                else:
                    yield await self._run_in_thread(partial(_compress_chunk, packer), chunk)
        yield packer.flush()

    async def _run_in_thread(self, function: Callable[[bytes], T], body: bytes) -> T:
        loop = asyncio.get_running_loop()
        self._waiting_count += 1
        try:
            return await loop.run_in_executor(self._threads, function, body)
        finally:
            self._waiting_count -= 1


def compress_small_reply(reply: HttpReply) -> HttpReply:
    """Like `Compressor.compress_reply`, for a body of at most `LOOP_BYTES_MAX`."""
    if not reply.body or reply.status in _UNCOMPRESSED_STATUSES:
        return reply
    if (head := _gzip_head(reply.head)) is None:
        return reply
    return HttpReply(reply.status, head, encode_gzip(reply.body), reply.close, reply.code)


def _compress_chunk(packer: "zlib._Compress", chunk: bytes) -> bytes:
    return packer.compress(chunk) + packer.flush(zlib.Z_SYNC_FLUSH)


def _gzip_head(head: str) -> str | None:
    """The header lines of a response with gzip, or None if it already has an encoding."""
    lines = "\r\n" + head
    if _ENCODED in lines:
        return None
    if _VARY in lines:
        lines = lines.replace("\r\nVary: Accept\r\n", f"\r\n{VARY_SIBLINGS}")
    else:
        lines += VARY
    if (tag_start := lines.find(_TAG)) < 0:
        return lines[2:] + _HEAD
    tag_end = lines.index('"', tag_start + len(_TAG))
    return f"{lines[2:tag_end]}{GZIP_TAG}{lines[tag_end:]}{_HEAD}"

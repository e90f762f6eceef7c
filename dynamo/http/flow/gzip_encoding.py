"""Encodes a body in the gzip format (RFC 1952), either compressed or in stored blocks. Pure.

Stored blocks (RFC 1951, 3.2.4) cost only a checksum and one copy. They let a response keep its
`Content-Encoding` and ETag when compression would gain nothing.
"""

import struct
import zlib
from importlib import import_module
from io import BytesIO
from typing import Final

import zstandard

try:
    _library = import_module("isal.isal_zlib")  # has zlib's interface, and is much faster
except ImportError:
    _library = zlib

LEVEL: Final = 1
"""The compression level. zlib's levels 2 to 4 take up to three times as long, and save 10% more."""

WINDOW_BITS: Final = 16 + 13  # adding 16 selects the gzip format

PACKET_BYTES: Final = 1400
"""A body up to this size fits in a network packet, and is not worth compressing."""

_SAVED_SHARE_MIN: Final = 0.02
_BLOCK_BYTES: Final = 0xFFFF  # the largest stored block
_HEADER: Final = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff"  # without a file name or a time
_BLOCK_HEADER: Final = struct.Struct("<?HH")  # whether it is last, its length, and the complement
_TRAILER: Final = struct.Struct("<II")  # the checksum and the length


def is_worth_compressing(body: bytes) -> bool:
    """Whether compression would make a body noticeably smaller.

    A media type or a sample would misjudge mislabelled or mixed content. Zstandard skips through
    incompressible data at several gigabytes per second, so it can examine the whole body.
    """
    if len(body) <= PACKET_BYTES:
        return False
    probe = zstandard.ZstdCompressor(level=1)
    view = memoryview(body)
    saved_bytes = 0
    for start in range(0, len(body), _BLOCK_BYTES):
        block = view[start : start + _BLOCK_BYTES]
        saved_bytes += len(block) - len(probe.compress(block))
        if saved_bytes >= _SAVED_SHARE_MIN * len(body):
            return True
    return False


def encode_gzip(body: bytes) -> bytes:
    """Encode a body, and compress it if that is worthwhile."""
    return encode_compressed(body) if is_worth_compressing(body) else encode_stored(body)


def gzip_length(body: bytes) -> int:
    """The length of `encode_gzip(body)`, for a body that is not empty."""
    if is_worth_compressing(body):
        return len(encode_compressed(body))
    block_count = len(range(0, len(body), _BLOCK_BYTES))
    return len(_HEADER) + block_count * _BLOCK_HEADER.size + len(body) + _TRAILER.size


def encode_compressed(body: bytes) -> bytes:
    """Encode a body with compression."""
    encoded: bytes = _library.compress(body, LEVEL, WINDOW_BITS)
    return encoded


def encode_stored(body: bytes) -> bytes:
    """Encode a body without compression."""
    size = len(body)
    trailer = _TRAILER.pack(checksum(body), size)
    if size <= _BLOCK_BYTES:
        return b"".join((_HEADER, _BLOCK_HEADER.pack(True, size, size ^ 0xFFFF), body, trailer))
    # Unlike a single join, this loop lets other threads run. `getvalue` does not copy.
    output = BytesIO()
    output.write(_HEADER)
    view = memoryview(body)
    for start in range(0, size, _BLOCK_BYTES):
        block = view[start : start + _BLOCK_BYTES]
        is_last = start + len(block) == size
        output.write(_BLOCK_HEADER.pack(is_last, len(block), len(block) ^ 0xFFFF))
        output.write(block)
    output.write(trailer)
    return output.getvalue()


def checksum(body: bytes) -> int:
    """The CRC-32 of a body."""
    crc: int = _library.crc32(body)
    return crc

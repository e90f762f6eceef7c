"""Compresses the body of a value with Zstandard (RFC 8878). Only `codec/` uses this.

    compressed body   a frame that states its content size | zeros | u32 bytes saved

The zeros are padding, which keeps a body from shrinking more than `COMPRESSION_RATIO_MAX` times.
So pages, batches and messages, which are limited by their stored size, stay limited when decoded.
"""

from typing import Final

import zstandard

from dynamo.errors import CodecError

BODY_BYTES_MIN: Final = 256
"""The smallest body that is compressed. Smaller ones save too little for the 10 us it takes."""

BODY_BYTES_MAX: Final = 2**18
"""The largest body that is compressed. Compressing it blocks the event loop for a millisecond.

Larger bodies are stored uncompressed, and are copied piece by piece.
"""

COMPRESSION_RATIO_MAX: Final = 16
SAVINGS_FIELD_BYTES: Final = 4

# The fastest Zstandard level with entropy coding. It skips random bytes at 1 GB/s or more.
_ZSTD_LEVEL: Final = 1


# Compressors and decompressors are reused, since making one costs as much as using it on a small
# body. They are not thread-safe, so a call takes one out of its list, and puts it back.
_compressors: Final[list[zstandard.ZstdCompressor]] = []
_decompressors: Final[list[zstandard.ZstdDecompressor]] = []


def compress_body(body: bytes) -> bytes | None:
    """Compress a body. Returns None unless that saves at least a quarter of its size.

    The body must have between `BODY_BYTES_MIN` and `BODY_BYTES_MAX` bytes.
    """
    try:
        coder = _compressors.pop()
    except IndexError:
        coder = zstandard.ZstdCompressor(_ZSTD_LEVEL)
    frame = coder.compress(body).ljust(len(body) // COMPRESSION_RATIO_MAX, b"\0")
    _compressors.append(coder)
    saved = len(body) - len(frame) - SAVINGS_FIELD_BYTES
    return frame + saved.to_bytes(SAVINGS_FIELD_BYTES) if 4 * saved >= len(body) else None


def decompress_body(stored: bytes) -> bytes:
    """The inverse of `compress_body`. Checks the size before it allocates.

    Raises:
        CodecError: not a compressed body.
    """
    size_bytes = len(stored) + int.from_bytes(stored[-SAVINGS_FIELD_BYTES:])
    if not len(stored) < size_bytes <= min(BODY_BYTES_MAX, COMPRESSION_RATIO_MAX * len(stored)):
        raise CodecError(
            f"compressed body of {len(stored)} bytes declares an invalid size of {size_bytes} bytes"
        )
    try:
        coder = _decompressors.pop()
    except IndexError:
        coder = zstandard.ZstdDecompressor()
    try:
        if zstandard.frame_content_size(stored) != size_bytes:
            raise CodecError(
                f"compressed body does not match its declared size of {size_bytes} bytes"
            )
        return coder.decompress(stored)
    except zstandard.ZstdError as error:
        raise CodecError(f"compressed body is damaged: {error}") from error
    finally:
        _decompressors.append(coder)

r"""The log file format, and how a torn final write is distinguished from corruption.

    file     header | frames | at least one more block          each begins at a multiple of 4 KiB
    header   "dynamo log\n" | salt
    frame    head | checksum of the head | body | zeros
    head     salt | generation | offset | end of the generation before | body's length, checksum
    body     msgpack: a list of batches, each of ["P", table, key, value] and ["D", table, key]

Each field of a head has 8 bytes; numbers are big-endian. Files are written over, so behind the last
frame lie zeros or parts of older generations. The salt is random and never shown to a client, so no
stored value can pass for a frame. No two frames share a block, so a torn write harms no other.

A frame is written only when the one before is durable. So a crash tears at most the last frame,
which was not acknowledged. If any head follows an unreadable frame, that frame was acknowledged,
and the log is damaged. A file is lengthened before it is written, so a crash never cuts it short.
"""

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

import mmh3
import msgspec

from dynamo.core.encoding.spliced import SplicedBytes, encode_spliced
from dynamo.core.sizes import SPLICED_BYTES_MIN
from dynamo.errors import Corrupted
from dynamo.storage.engine import Batch, Operation
from dynamo.storage.hashing import hash_pieces

BLOCK_BYTES: Final = 4096
SALT_BYTES: Final = 8

_MAGIC: Final = b"dynamo log\n"
_FIELDS: Final = struct.Struct(">8sQQQQ8s")
_CHECKSUM_BYTES: Final = 8
_HEAD_BYTES: Final = _FIELDS.size + _CHECKSUM_BYTES

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_body: Final = msgspec.msgpack.Decoder(list[list[Operation]]).decode


class LogSegment(NamedTuple):
    """The frames that were written to one file between two checkpoints.

    Attributes:
        batches: the batches of all complete frames, in order.
        last: the offset of the last whole frame; `end` if there is none.
        end: the offset of the next frame.
        end_before: the `end` of the previous generation's file; 0 if no frame here records it.
        is_torn: a frame begins at `end` and is not whole.
    """

    batches: Sequence[Batch]
    last: int
    end: int
    end_before: int
    is_torn: bool


class _FrameHead(NamedTuple):
    salt: bytes
    generation: int
    offset: int
    end_before: int
    body_bytes: int
    body_checksum: bytes


def empty_log_file_bytes(salt: bytes) -> bytes:
    """A log file without frames."""
    return (_MAGIC + salt).ljust(2 * BLOCK_BYTES, b"\0")


def encode_body(batches: Sequence[Batch]) -> bytes | SplicedBytes:
    """The body of a frame. Large values are not copied."""
    for batch in batches:
        for row in batch:
            if len(row.value or b"") >= SPLICED_BYTES_MIN:
                return encode_spliced(list(map(_encoded_unless_large, batches)))
    return _encode(batches)


def _encoded_unless_large(batch: Batch) -> Batch | msgspec.Raw:
    is_large = any(len(row.value or b"") >= SPLICED_BYTES_MIN for row in batch)
    return batch if is_large else msgspec.Raw(_encode(batch))


def encode_frame(
    salt: bytes, generation: int, offset: int, end_before: int, body: bytes | SplicedBytes
) -> bytes | SplicedBytes:
    """The frame to write at `offset`."""
    fields = _FIELDS.pack(salt, generation, offset, end_before, len(body), _checksum(body))
    padding = bytes(-(_HEAD_BYTES + len(body)) % BLOCK_BYTES)
    if isinstance(body, SplicedBytes):
        return SplicedBytes((fields, _checksum(fields), body, padding))
    return b"".join((fields, _checksum(fields), body, padding))


def read_generation(content: bytes, salt: bytes, generation: int) -> LogSegment:
    """The frames of a generation in the content of its file.

    Raises:
        Corrupted: the file lacks something that was durable, or is of another store.
    """
    if not content.startswith(_MAGIC + salt):
        raise Corrupted("the header does not match this store's log")
    batches: list[Batch] = []
    last = end = BLOCK_BYTES
    end_before = 0
    while (head := _head_at(content, end, salt)) and head.generation == generation:
        body_end = end + _HEAD_BYTES + head.body_bytes
        _require_block_at(content, body_end)
        body = content[end + _HEAD_BYTES : body_end]
        if head.offset != end or _checksum(body) != head.body_checksum:
            break
        try:
            batches += _decode_body(body)
        except msgspec.DecodeError as error:
            raise Corrupted(f"the frame at byte {end} does not decode: {error}") from error
        last = end
        end = body_end + -body_end % BLOCK_BYTES
        end_before = head.end_before
    _require_block_at(content, end)
    _require_last(content, end, salt, generation)
    # Recognise a damaged frame header: with one flipped bit, its salt or its offset is still right.
    found = _FrameHead(*_FIELDS.unpack_from(content, end))
    is_broken = head is None and (found.salt == salt or found.offset == end)
    is_torn = is_broken or (head is not None and head.generation == generation)
    return LogSegment(batches, last, end, end_before, is_torn)


def _require_block_at(content: bytes, offset: int) -> None:
    if len(content) < offset + BLOCK_BYTES:
        raise Corrupted(
            f"the file is truncated: expected {offset + BLOCK_BYTES} bytes, got {len(content)}"
        )


def _require_last(content: bytes, end: int, salt: bytes, generation: int) -> None:
    """Raise `Corrupted` if a frame was written after the one at offset `end`."""
    for offset in range(end, len(content), BLOCK_BYTES):
        head = _head_at(content, offset, salt)
        if head is None or head.generation < generation:
            continue
        if head.generation > generation:
            raise Corrupted(
                f"expected generation {generation}, got the later generation {head.generation}"
            )
        if head.offset > end:
            raise Corrupted(
                f"the frame at byte {end} is unreadable but is followed by later frames"
            )


def _head_at(content: bytes, offset: int, salt: bytes) -> _FrameHead | None:
    if not content.startswith(salt, offset):
        return None
    fields = content[offset : offset + _FIELDS.size]
    if not content.startswith(_checksum(fields), offset + _FIELDS.size):
        return None
    return _FrameHead(*_FIELDS.unpack(fields))


def _checksum(data: bytes | SplicedBytes) -> bytes:
    if isinstance(data, SplicedBytes):
        return hash_pieces(data.pieces)[:_CHECKSUM_BYTES]
    return mmh3.hash_bytes(data)[:_CHECKSUM_BYTES]

"""Encodes MessagePack without copying large byte strings.

The result is a list of pieces whose concatenation equals msgspec's encoding. Each large string is a
piece of its own, so the log and every peer connection can write the same object.
"""

import struct
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Final

import msgspec

from dynamo.core.sizes import SPLICED_BYTES_MIN

_FIXED_ARRAY: Final = 0x90
_ARRAY_16: Final = 0xDC
_ARRAY_32: Final = 0xDD
_BINARY_32: Final = 0xC6

_encode: Final = msgspec.msgpack.Encoder().encode


class SplicedBytes:
    """A byte string that is stored in pieces. Adjacent small pieces are joined."""

    __slots__ = ("_size_bytes", "pieces")

    def __init__(self, parts: "Iterable[bytes | SplicedBytes]") -> None:
        self.pieces: list[bytes] = []
        for is_large, run in groupby(_pieces_of(parts), _is_large):
            if is_large:
                self.pieces.extend(run)
            else:
                self.pieces.append(b"".join(run))
        self._size_bytes = sum(map(len, self.pieces))

    def __len__(self) -> int:
        return self._size_bytes


def encode_spliced(value: object) -> SplicedBytes:
    """Encode a value. Its structs must be `array_like`, and must not omit their defaults."""
    return SplicedBytes(_encode_pieces(value))


def _encode_pieces(value: object) -> Iterator[bytes]:
    if isinstance(value, msgspec.Struct):
        tag = value.__struct_config__.tag
        fields = msgspec.structs.astuple(value)
        value = fields if tag is None else (tag, *fields)
    if isinstance(value, bytes) and _is_large(value):
        yield struct.pack(">BI", _BINARY_32, len(value))
        yield value
    elif isinstance(value, (list, tuple)):
        yield _array_header(len(value))
        for item in value:
            yield from _encode_pieces(item)
    else:
        yield _encode(value)


def _array_header(length: int) -> bytes:
    if length < 2**4:
        return bytes([_FIXED_ARRAY | length])
    if length < 2**16:
        return struct.pack(">BH", _ARRAY_16, length)
    return struct.pack(">BI", _ARRAY_32, length)


def _pieces_of(parts: Iterable[bytes | SplicedBytes]) -> Iterator[bytes]:
    for part in parts:
        if isinstance(part, SplicedBytes):
            yield from part.pieces
        else:
            yield part


def _is_large(piece: bytes) -> bool:
    return len(piece) >= SPLICED_BYTES_MIN

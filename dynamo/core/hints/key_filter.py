"""A set of keys in a fixed amount of memory: a Bloom filter with one hash function.

It never misses a key that was added. A false match costs only a message, so a filter that has
become saturated makes reads slower, but never stale.
"""

import zlib
from collections.abc import Iterable
from typing import Final, Self

from mmh3 import mmh3_x64_128_utupledigest as hash_halves

from dynamo.errors import CodecError

FILTER_BYTES: Final = 2**17
"""With 10,000 keys, 1% of all other keys match too; with 100,000 keys, 9%."""


def position_and_fingerprint(key: bytes) -> tuple[int, int]:
    """A key's bit in every filter, and a 64-bit hash that is independent of it."""
    fingerprint, other_half = hash_halves(key)
    return other_half % (8 * FILTER_BYTES), fingerprint


class KeyFilter:
    """A bitmap of key positions."""

    def __init__(self) -> None:
        self._bits = bytearray(FILTER_BYTES)

    def __contains__(self, position: int) -> bool:
        return bool(self._bits[position >> 3] & 1 << (position & 7))

    def add(self, position: int) -> None:
        """Add a key's position."""
        self._bits[position >> 3] |= 1 << (position & 7)

    @staticmethod
    def encode_union(filters: Iterable["KeyFilter"]) -> bytes:
        """Encode the filter that matches whatever any of these filters matches."""
        union = 0
        for key_filter in filters:
            union |= int.from_bytes(key_filter._bits)
        return zlib.compress(union.to_bytes(FILTER_BYTES), level=1)

    @classmethod
    def decode(cls, encoded: bytes) -> Self:
        """The inverse of `encode_union`.

        Raises:
            CodecError: the data is not a compressed bitmap of the right size.
        """
        try:
            bits = zlib.decompressobj().decompress(encoded, FILTER_BYTES + 1)
        except zlib.error as error:
            raise CodecError(f"key filter cannot be decompressed: {error}") from error
        if len(bits) != FILTER_BYTES:
            raise CodecError(f"key filter must be {FILTER_BYTES} bytes long")
        key_filter = cls()
        key_filter._bits[:] = bits
        return key_filter

    def check_positions(self, positions: Iterable[int]) -> None:
        """Raise `CodecError` unless all positions lie within the filter."""
        if not all(0 <= position < 8 * len(self._bits) for position in positions):
            raise CodecError("key position lies outside the key filter")

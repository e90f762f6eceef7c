"""Computes MurmurHash3 over large data, without copying it or holding the GIL for long."""

from collections.abc import Iterable
from typing import Final

from mmh3 import mmh3_x64_128

_BLOCK_BYTES: Final = 16
_STEP_BYTES: Final = 2**20


def hash_pieces(pieces: Iterable[bytes], seed: int = 0) -> bytes:
    """The result of `mmh3.hash_bytes` for the concatenation of the pieces."""
    hasher = mmh3_x64_128(seed=seed)
    hashed_bytes = 0
    for piece in pieces:
        view = memoryview(piece)
        # The library is twice as fast if its input begins at the start of a block.
        block_start = -hashed_bytes % _BLOCK_BYTES
        hasher.update(view[:block_start])
        for start in range(block_start, len(piece), _STEP_BYTES):
            hasher.update(view[start : start + _STEP_BYTES])
        hashed_bytes += len(piece)
    return hasher.digest()

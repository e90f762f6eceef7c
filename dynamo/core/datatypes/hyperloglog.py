"""HyperLogLog: estimates how many distinct members were added, in 2^precision bytes.

The low bits of a member's hash choose a register. It keeps the highest *rank* of its members: one
more than the leading zeros of the hash's 48 high bits. Ranks do not depend on the precision, so a
sketch is reduced to a lower one by folding it in half.

The estimator is that of Ertl, "New cardinality estimation algorithms for HyperLogLog sketches"
(2017), which needs no table of biases. Its standard error is 1.04 / sqrt(2^precision).
"""

import math
from collections.abc import Iterable, Sequence

import mmh3

PRECISION_MIN = 4
PRECISION_MAX = 16

_RANK_BITS = 64 - PRECISION_MAX


def add_members(registers: bytes, members: Iterable[bytes], precision: int) -> bytes:
    """Add members to a sketch (b"" for a new one), first reducing it to at most `precision`."""
    size = 2**precision
    raised = bytearray(_folded(registers, size) or size)
    for member in members:
        hashed, _ = mmh3.hash64(member, signed=False)
        at = hashed % len(raised)
        raised[at] = max(raised[at], _RANK_BITS + 1 - (hashed >> PRECISION_MAX).bit_length())
    return bytes(raised)


def union(sketches: Sequence[bytes]) -> bytes:
    """Merge sketches into one, at the lowest precision among them."""
    size = min(map(len, sketches))
    distinct = {_folded(sketch, size) for sketch in sketches}
    return distinct.pop() if len(distinct) == 1 else bytes(map(max, *distinct))


def estimate_cardinality(registers: bytes) -> int:
    """Estimate how many distinct members were added to a sketch."""
    size = len(registers)
    empty = registers.count(0)
    if empty == size:
        return 0
    # Each pass removes one rank. Most registers have a low rank, so the rest shrinks quickly.
    harmonic = 0.0
    rest = registers.translate(None, b"\0")
    for rank in range(1, _RANK_BITS + 2):
        higher = rest.translate(None, bytes([rank]))
        harmonic += (len(rest) - len(higher)) / 2**rank
        rest = higher
    return round(size**2 / (2 * math.log(2)) / (size * _sigma(empty / size) + harmonic or 1))


def _sigma(share: float) -> float:
    """Ertl's sigma: the term of the harmonic sum for this fraction of empty registers."""
    total = share
    weight = 1
    while share:
        share *= share
        total += share * weight
        weight *= 2
    return total


def _folded(registers: bytes, size: int) -> bytes:
    while len(registers) > size:
        half = len(registers) // 2
        registers = bytes(map(max, registers[:half], registers[half:]))
    return registers

"""A node's tables, and types that select rows from them."""

import enum
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from typing import NamedTuple


class Table(enum.StrEnum):
    """The tables of a node. The value is the name on disk and never changes."""

    META = "meta"
    OBJECTS = "objects"
    HINTS = "hints_by_partition"
    HINT_ORDER = "hint_order"
    TREES = "trees"
    TOMBSTONES = "tombstones"
    EXPIRIES = "expiries"
    TERMS = "terms"
    CHUNKS = "chunks"


TableKeys = Mapping[Table, Sequence[bytes]]
"""Storage keys, grouped by their table."""


class KeyRange(NamedTuple):
    """The arguments of an `Engine.scan`, or of `Engine.keys` if `values` is false."""

    table: Table
    start: bytes
    stop: bytes | None
    limit: int
    bytes_max: int | None = None
    values: bool = True
    reverse: bool = False

    def contains(self, key: bytes) -> bool:
        """Whether a key is between `start` and `stop`."""
        return self.start <= key and (self.stop is None or key < self.stop)


def first_key_between(keys: Sequence[bytes], start: bytes, stop: bytes, reverse: bool) -> bytes:
    """The lowest, or else the highest, of the sorted keys with start <= key < stop; b"" if none."""
    at = bisect_left(keys, stop) - 1 if reverse else bisect_left(keys, start)
    return keys[at] if 0 <= at < len(keys) and start <= keys[at] < stop else b""

"""A node's tables, and types that select rows from them."""

import enum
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
    # Older releases refuse a log that names a table unknown to them. So each of these tables stays
    # empty until the cluster has reached the feature level that introduced it.
    EXPIRIES = "expiries"  # from feature level 2
    TERMS = "terms"  # from feature level 3
    CHUNKS = "chunks"  # from feature level 4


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

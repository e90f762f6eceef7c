"""The tables of a node, and ways to name some of their rows."""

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
    EXPIRIES = "expiries"  # empty at feature level 1, whose releases refuse a log that names it
    TERMS = "terms"  # likewise empty below feature level 3
    CHUNKS = "chunks"  # likewise empty below feature level 4


TableKeys = Mapping[Table, Sequence[bytes]]
"""Some keys of each of some tables."""


class KeyRange(NamedTuple):
    """The rows that `Engine.scan` reads with these arguments; without `values`, `Engine.keys`."""

    table: Table
    start: bytes
    stop: bytes | None
    limit: int
    bytes_max: int | None = None
    values: bool = True

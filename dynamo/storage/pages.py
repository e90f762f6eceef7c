"""Reads checksummed records in the order of their storage keys, one page at a time."""

from collections.abc import Callable

from dynamo.storage.engine import Engine
from dynamo.storage.tables import KeyRange, Table

Page = tuple[list[tuple[bytes, bytes]], bool]
"""A list of (encoded key, state) in the order of their storage keys, and whether more follow.

If more follow, the page is not empty: its last key says where the next page begins.
"""

PAGE_BYTES_MAX = 4 * 2**20
"""A page is read in one go on the event loop: 4 MiB are 4,000 objects of 1 KiB (5 ms)."""

_ROWS_AT_ONCE = 16  # few, because a page may end after any of them

Unseal = Callable[[bytes, bytes], tuple[bytes, bytes] | None]
"""Decodes (storage key, record) into (encoded key, state); returns None if it is unreadable."""


def read_page(
    engine: Engine, table: Table, start: bytes, stop: bytes | None, limit: int, unseal: Unseal
) -> Page:
    """Up to `limit` records with start < storage key < stop (None: to the end).

    A page ends early once its records exceed `PAGE_BYTES_MAX`. Unreadable records are left out.

    Raises:
        StorageError: the disk cannot be read.
    """
    found: list[tuple[bytes, bytes]] = []
    size_bytes = 0
    count = min(limit + 1, _ROWS_AT_ONCE)
    engine.steps.require_ranges_cached(
        KeyRange(table, start, stop, limit + count + 2, PAGE_BYTES_MAX)
    )
    while rows := rows_after(engine, table, start, stop, count, PAGE_BYTES_MAX - size_bytes):
        for storage_key, record in rows:
            if len(found) == limit or size_bytes > PAGE_BYTES_MAX:
                return found, True
            row = unseal(storage_key, record)
            if row is not None:
                found.append(row)
                size_bytes += len(record)
        start = rows[-1][0]
    return found, False


def rows_after(
    engine: Engine, table: Table, start: bytes, stop: bytes | None, limit: int, bytes_max: int
) -> list[tuple[bytes, bytes]]:
    """Some pairs with start < key < stop, in order; none if there are none.

    Args:
        engine: the storage engine.
        table: the table to read.
        start: the exclusive lower bound.
        stop: the exclusive upper bound; None: to the end.
        limit: at most this many.
        bytes_max: the result ends with the first pair that brings the values above this size.

    Raises:
        StorageError: the disk cannot be read.
    """
    rows = engine.scan(table, start, stop, limit + 1, max(bytes_max, 0))
    if len(rows) == 1 and rows[0][0] == start:
        # The value at `start` may have taken all of `bytes_max`.
        rows = engine.scan(table, start, stop, 2)
    return rows[1:] if rows and rows[0][0] == start else rows

"""Reads checksummed records in the order of their storage keys, one page at a time."""

from collections.abc import Callable, Mapping, Sequence
from itertools import groupby, starmap

from dynamo.storage.engine import Engine
from dynamo.storage.records import next_storage_key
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

FindSummaries = Callable[[Sequence[bytes]], Mapping[bytes, tuple[bytes, bytes]]]
"""Returns (encoded key, summary) for those of some storage keys that have a valid summary."""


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
        if size_bytes > PAGE_BYTES_MAX:  # the next record may be large too, so do not read it
            return found, bool(engine.keys(table, next_storage_key(start), stop, 1))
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
    rows = engine.scan(table, next_storage_key(start), stop, limit, max(bytes_max, 0))
    # A damaged key may be out of order, and must not move the scan backwards.
    while rows and rows[-1][0] <= start:
        wanted = len(rows) + 1
        rows = engine.scan(table, next_storage_key(start), stop, wanted)
        if len(rows) < wanted:
            return [row for row in rows if row[0] > start]
    return rows


def read_summary_page(
    engine: Engine,
    table: Table,
    start: bytes,
    stop: bytes | None,
    limit: int,
    unseal: Unseal,
    find_summaries: FindSummaries,
) -> Page:
    """Like `read_page`, but returns a record's summary, if it has one, without reading the record.

    Raises:
        StorageError: the disk cannot be read.
    """
    while listed := engine.keys(table, next_storage_key(start), stop, limit + 1):
        if not is_in_order(next_storage_key(start), listed):
            return read_page(engine, table, start, stop, limit, unseal)
        wanted = listed[:limit]
        summaries = find_summaries(wanted)
        found, count = read_listed(engine, table, wanted, summaries, unseal, PAGE_BYTES_MAX)
        if found:
            return found, count < len(listed)
        start = wanted[count - 1]
    return [], False


def is_in_order(start: bytes, storage_keys: list[bytes]) -> bool:
    """Whether the keys that a scan found from `start` are sorted. If not, one is damaged."""
    keys = [start, *storage_keys]
    return keys == sorted(keys)


def read_listed(
    engine: Engine,
    table: Table,
    storage_keys: Sequence[bytes],
    summaries: Mapping[bytes, tuple[bytes, bytes]],
    unseal: Unseal,
    bytes_max: int,
) -> tuple[list[tuple[bytes, bytes]], int]:
    """Read adjacent records, or take their `summaries`, until they exceed `bytes_max`.

    Returns (encoded key, state or summary) of the readable ones, and how many were examined.

    Raises:
        StorageError: the disk cannot be read.
    """
    runs = [list(run) for _, run in groupby(storage_keys, summaries.__contains__)]
    if engine.steps.may_restart:
        unread = [run for run in runs if run[0] not in summaries]
        engine.steps.require_ranges_cached(
            *[KeyRange(table, run[0], None, len(run), bytes_max // len(unread)) for run in unread]
        )
    found: list[tuple[bytes, bytes]] = []
    count = 0
    for run in runs:
        if run[0] in summaries:
            rows = [summaries[storage_key] for storage_key in run]
            found += rows
        else:
            rows = engine.scan(table, run[0], None, len(run), bytes_max)
            found += filter(None, starmap(unseal, rows))
        count += len(rows)
        bytes_max -= sum([len(content) for _, content in rows])
        if bytes_max < 0:
            break
    return found, count

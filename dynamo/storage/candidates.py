"""Finds the stored objects that may match a key or index query, in result order.

A *row* is a query result encoded as sortable bytes (`core/queries/rows.py`). Keys are sorted within
each partition, so the requested partitions are merged. Index terms are sorted in their own table.
A long row is truncated in its storage key (`records.py`), and the part that remains is its *stem*.
Rows with the same stem are unordered, so the caller must read all of them and sort them.
"""

import heapq
from collections.abc import Iterator, Sequence
from itertools import compress
from typing import NamedTuple

from dynamo.core.queries.query import RangeQuery
from dynamo.core.queries.rows import KEYS, key_name_in_row
from dynamo.storage.engine import KEY_BYTES_MAX, Engine
from dynamo.storage.records import (
    CUT_BYTES,
    PARTITION_BYTES,
    next_storage_key,
    partition_prefix,
    prefix_range_end,
)
from dynamo.storage.secondary_index import field_prefix
from dynamo.storage.tables import KeyRange, Table

_STORAGE_KEYS_AT_ONCE_MAX = 256


class Candidate(NamedTuple):
    """An object or secondary index entry that may match a query.

    Attributes:
        stem: the query result in sortable bytes, as far as its storage key holds it. Candidates
            are sorted by it.
        storage_key: the storage key of the object or index entry.
        key: the encoded key; b"" if the storage key is truncated.
        object_storage_key: its object's storage key if `storage_key` is truncated, else b"".
    """

    stem: bytes
    storage_key: bytes
    key: bytes
    object_storage_key: bytes


def find_candidates(
    engine: Engine, query: RangeQuery, partitions: Sequence[int], expected: int
) -> Iterator[Candidate]:
    """Lazily yield the durable objects or index entries that may match a query, sorted by `stem`.

    The candidates of a reverse query descend.
    Only a query of keys is limited to `partitions`. An index query yields entries of all of them.

    Args:
        engine: the storage engine.
        query: the range to search.
        partitions: where to look for keys.
        expected: about how many candidates the caller will take.

    Raises:
        StorageError: the disk cannot be read.
    """
    if query.field != KEYS:
        prefix = field_prefix(query.bucket, query.field)
        return _within(engine, query, len(prefix), *_bounds(query, prefix, CUT_BYTES), expected)
    start, stop = _bounds(query, query.bucket, CUT_BYTES - PARTITION_BYTES)
    ranges = [(prefix + start, prefix + stop) for prefix in map(partition_prefix, partitions)]
    ranges = list(compress(ranges, engine.may_hold(Table.OBJECTS, ranges)))
    row_at = PARTITION_BYTES + len(query.bucket)
    each = expected // max(len(ranges), 1)
    count = min(each + 2, _STORAGE_KEYS_AT_ONCE_MAX)
    engine.steps.require_ranges_cached(
        *[
            KeyRange(Table.OBJECTS, *key_range, count, values=False, reverse=query.reverse)
            for key_range in ranges
        ]
    )
    return heapq.merge(
        *(_within(engine, query, row_at, *key_range, each) for key_range in ranges),
        reverse=query.reverse,
    )


def _bounds(query: RangeQuery, prefix: bytes, kept_bytes: int) -> tuple[bytes, bytes]:
    """The range of storage keys for a query, given that only the first `kept_bytes` are sorted."""
    end = prefix + query.stop
    stop = end if query.stop and len(end) <= kept_bytes else prefix_range_end(end[:kept_bytes])
    return (prefix + query.start)[:kept_bytes], stop or b""


def _within(
    engine: Engine, query: RangeQuery, row_at: int, start: bytes, stop: bytes, expected: int
) -> Iterator[Candidate]:
    table = Table.OBJECTS if query.field == KEYS else Table.TERMS
    count = min(expected + 2, _STORAGE_KEYS_AT_ONCE_MAX)
    while start < stop:
        storage_keys = engine.keys(table, start, stop, count, reverse=query.reverse)
        for storage_key in storage_keys:
            stem = storage_key[row_at:CUT_BYTES]
            if len(storage_key) < KEY_BYTES_MAX:
                key = query.bucket + key_name_in_row(query.field, storage_key[row_at:])
                yield Candidate(stem, storage_key, key, b"")
            else:
                object_storage_key = (
                    storage_key if table is Table.OBJECTS else engine.get(table, storage_key)
                )
                yield Candidate(stem, storage_key, b"", object_storage_key or b"")
        # A corrupt storage key may be out of order, and must not widen the remaining range.
        if len(storage_keys) < count or not start <= storage_keys[-1] < stop:
            return
        if query.reverse:
            stop = storage_keys[-1]
        else:
            start = next_storage_key(storage_keys[-1])
        count = min(2 * count, _STORAGE_KEYS_AT_ONCE_MAX)

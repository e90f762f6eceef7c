"""Finds the stored objects that may match a key or index query, in result order.

A *row* is a query result encoded as sortable bytes (`core/queries/rows.py`). Keys are sorted within
each partition, so the requested partitions are merged. One seek finds the first key of each, and a
partition is read further only once that key has been taken. Runs of dead keys are skipped
(`dead_spans.py`). Index terms are sorted in their own table.

A long row is truncated in its storage key (`records.py`), and the part that remains is its *stem*.
Rows with the same stem are unordered, so the caller must read all of them and sort them.
"""

from bisect import insort
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from dynamo.core.queries.query import RangeQuery
from dynamo.core.queries.rows import KEYS, key_name_in_row
from dynamo.storage.dead_spans import DeadSpans
from dynamo.storage.engine import KEY_BYTES_MAX, Engine
from dynamo.storage.records import (
    CUT_BYTES,
    PARTITION_BYTES,
    next_storage_key,
    prefix_range_end,
)
from dynamo.storage.secondary_index import field_prefix
from dynamo.storage.tables import KeyRange, Table

_STORAGE_KEYS_AT_ONCE_MAX = 256

_Range = tuple[bytes, bytes]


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
    engine: Engine, dead: DeadSpans, query: RangeQuery, partitions: Sequence[int], expected: int
) -> Iterator[Candidate]:
    """Lazily yield the durable objects or index entries that may match a query, sorted by `stem`.

    The candidates of a reverse query descend.
    Only a query of keys is limited to `partitions`. An index query yields entries of all of them.

    Args:
        engine: the storage engine.
        dead: the objects or index entries to skip. Spans may be added between candidates.
        query: the range to search.
        partitions: where to look for keys.
        expected: about how many candidates the caller will take.

    Raises:
        StorageError: the disk cannot be read.
    """
    if query.field != KEYS:
        prefix = field_prefix(query.bucket, query.field, query.group)
        bounds = storage_key_bounds(query, prefix, CUT_BYTES)
        entries = _scan(engine, dead, Table.TERMS, bounds, query.reverse, expected)
        return _candidates(engine, query, len(prefix), entries)
    start, stop = storage_key_bounds(query, query.bucket, CUT_BYTES - PARTITION_BYTES)
    prefixes = [partition.to_bytes(PARTITION_BYTES) for partition in partitions]
    ranges = [(prefix + start, prefix + stop) for prefix in prefixes] if start < stop else []
    storage_keys = _merge_partitions(engine, dead, ranges, query.reverse, expected)
    return _candidates(engine, query, PARTITION_BYTES + len(query.bucket), storage_keys)


def storage_key_bounds(query: RangeQuery, prefix: bytes, kept_bytes: int) -> tuple[bytes, bytes]:
    """The range of storage keys for a query, given that only the first `kept_bytes` are sorted."""
    end = prefix + query.stop
    stop = end if query.stop and len(end) <= kept_bytes else prefix_range_end(end[:kept_bytes])
    return (prefix + query.start)[:kept_bytes], stop or b""


def _candidates(
    engine: Engine, query: RangeQuery, row_at: int, storage_keys: Iterator[bytes]
) -> Iterator[Candidate]:
    for storage_key in storage_keys:
        stem = storage_key[row_at:CUT_BYTES]
        if len(storage_key) < KEY_BYTES_MAX:
            key = query.bucket + key_name_in_row(query.field, storage_key[row_at:])
            yield Candidate(stem, storage_key, key, b"")
        elif query.field == KEYS:
            yield Candidate(stem, storage_key, b"", storage_key)
        else:
            yield Candidate(stem, storage_key, b"", engine.get(Table.TERMS, storage_key) or b"")


def _merge_partitions(
    engine: Engine, dead: DeadSpans, ranges: list[_Range], reverse: bool, expected: int
) -> Iterator[bytes]:
    """The storage keys of one range in each partition, in the order of their encoded keys."""
    firsts = engine.first_keys(Table.OBJECTS, ranges, reverse=reverse)
    if dead.edges:
        spans = enumerate(map(dead.span_at, firsts))
        rests = {at: _beyond(ranges[at], span, reverse) for at, span in spans if span}
        for at, storage_key in _first_keys(engine, rests, reverse).items():
            firsts[at] = storage_key
    heads = [(first[PARTITION_BYTES:], at, first) for at, first in enumerate(firsts) if first]
    heads.sort()
    each = expected // max(len(heads), 1)

    def range_after(at: int, storage_key: bytes) -> _Range:
        passed = dead.span_at(storage_key) or (storage_key, next_storage_key(storage_key))
        return _beyond(ranges[at], passed, reverse)

    if engine.is_cold:
        count = min(each + 2, _STORAGE_KEYS_AT_ONCE_MAX)
        engine.steps.require_ranges_cached(
            *[
                KeyRange(Table.OBJECTS, *range_after(at, first), count, None, False, reverse)
                for _, at, first in heads
            ]
        )
    # Most partitions contribute at most one key to a small page, so one more seek each is enough.
    leading = heads[-expected - 1 :] if reverse else heads[: expected + 1]
    after_firsts = {} if each else {at: range_after(at, first) for _, at, first in leading}
    seconds = _first_keys(engine, after_firsts, reverse)
    scans: dict[int, Iterator[bytes]] = {}
    while heads:
        _, at, storage_key = heads.pop(-1 if reverse else 0)
        yield storage_key
        following = seconds.pop(at, None)
        if following is None or dead.span_at(following):
            if at not in scans:
                rest = range_after(at, storage_key)
                scans[at] = _scan(engine, dead, Table.OBJECTS, rest, reverse, each)
            following = next(scans[at], None)
        if following:
            insort(heads, (following[PARTITION_BYTES:], at, following))


def _first_keys(engine: Engine, ranges: dict[int, _Range], reverse: bool) -> dict[int, bytes]:
    if not ranges:
        return {}
    found = engine.first_keys(Table.OBJECTS, list(ranges.values()), reverse=reverse)
    return dict(zip(ranges, found, strict=True))


def _scan(
    engine: Engine, dead: DeadSpans, table: Table, rest: _Range, reverse: bool, expected: int
) -> Iterator[bytes]:
    """The storage keys of a range that are outside the dead spans, read in growing batches."""
    count = min(expected + 2, _STORAGE_KEYS_AT_ONCE_MAX)
    while rest[0] < rest[1]:
        storage_keys = engine.keys(table, *rest, count, reverse=reverse)
        for storage_key in storage_keys:
            # A corrupt storage key may be out of order, and must not move the scan.
            is_in_range = rest[0] <= storage_key < rest[1]
            if dead.edges and is_in_range and (span := dead.span_at(storage_key)):
                rest = _beyond(rest, span, reverse)
                break
            yield storage_key
        else:
            if len(storage_keys) < count or not is_in_range:
                return
            rest = _beyond(rest, (storage_key, next_storage_key(storage_key)), reverse)
            count = min(2 * count, _STORAGE_KEYS_AT_ONCE_MAX)


def _beyond(whole: _Range, passed: _Range, reverse: bool) -> _Range:
    """The part of a range that a scan reaches after it has passed another range."""
    start, stop = whole
    return (start, min(stop, passed[0])) if reverse else (max(start, passed[1]), stop)

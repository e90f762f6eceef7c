"""Ranges with values: one page of a key or index query, followed by a bulk read of its keys.

The read is later than the query, so it decides: a key that has meanwhile been deleted, has expired
or no longer matches is left out, and a key whose term has changed moves to its new position. If
that position follows the page, a later page has the key. A key that cannot be read stays in the
page, with its error. The continuation follows the last row that was read, even if that row was left
out.
"""

import asyncio
import sys
from collections.abc import Callable, Mapping
from contextlib import aclosing
from functools import partial
from typing import Final, NamedTuple

from dynamo.api.bulk import BulkRequests
from dynamo.api.queries import QueryService
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.bulk.bulk import BYTES_MAX, KEYS_MAX
from dynamo.core.ids import Bucket
from dynamo.core.objects.views import ObjectView
from dynamo.core.queries.query import Bounds, Completeness, RangeQuery
from dynamo.core.queries.rows import (
    KEYS,
    encoded_term_in_row,
    in_other_encoding,
    key_name_in_row,
    term_prefixes_of,
)
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import DynamoError, ObjectTooLarge, only_stand_ins
from dynamo.node.coverage.hinted_keys import HintReads

RESULTS_DEFAULT: Final = 100

_ROWS_BYTES_MAX: Final = BYTES_MAX // 4  # a page of long keys ends early, like one of large values

_Outcome = ObjectView | DynamoError


class RangeRequest(NamedTuple):
    """Selects one page of a range.

    Attributes:
        max_results: at most `KEYS_MAX` apply.
        options: the quorums of the query and of the reads.
        completeness: if given, the query may be partial.
        group: only the keys of this group match.
    """

    bounds: Bounds
    reverse: bool = False
    max_results: int = RESULTS_DEFAULT
    continuation: str | None = None
    options: RequestOptions = NO_OPTIONS
    completeness: Completeness | None = None
    group: bytes | None = None


class KeyRangePage(NamedTuple):
    """One page of a range.

    Attributes:
        entries: each key's name with its object or error. A key has one for each matching term.
        continuation: None if the range has ended. A page may be empty and still have one.
    """

    entries: list[tuple[bytes, _Outcome]]
    continuation: str | None


class RangeReader:
    """Reads ordered ranges of keys with their values."""

    def __init__(self, queries: QueryService, bulk: BulkRequests) -> None:
        self._queries = queries
        self._bulk = bulk
        self._clock_s = asyncio.get_running_loop().time

    async def read_page(
        self,
        bucket: Bucket,
        request: RangeRequest,
        timeout_s: float,
        *,
        read_timeout_s: float | None = None,
        admit_keys: Callable[[int], int] = lambda count: count,
    ) -> KeyRangePage:
        """Read one page. The errors are those of `QueryService.find_rows` and of a bulk read.

        Args:
            bucket: the bucket.
            request: the range, and the position in it.
            timeout_s: for the whole page.
            read_timeout_s: a shorter timeout for the reads, which begins after the query.
            admit_keys: how many of this many keys the caller may read now, at least one.
        """
        deadline_s = self._clock_s() + timeout_s
        query = request.bounds.query(bucket)._replace(reverse=request.reverse)
        if request.continuation:
            query = query.resume_after(request.continuation)
        hint_reads: HintReads = {}
        rows, has_more = await self._find(bucket, query, request, timeout_s, hint_reads)
        if not rows:
            return KeyRangePage([], None)
        names = [key_name_in_row(query.field, row) for row in rows[: admit_keys(len(rows))]]
        names, hints = await _read_leading_hints(names, hint_reads)
        deadline_s = min(deadline_s, self._clock_s() + (read_timeout_s or timeout_s))
        outcomes = await self._read_leading(bucket, names, hints, request.options, deadline_s)
        found = dict(zip(rows, outcomes, strict=False))
        if not has_more and len(outcomes) == len(rows):
            return KeyRangePage(_entries(query, found, until=b""), None)
        last_row = rows[len(outcomes) - 1]
        entries = _entries(query, found, query.boundary_after(last_row))
        return KeyRangePage(entries, query.continuation(last_row))

    async def _find(
        self,
        bucket: Bucket,
        query: RangeQuery,
        request: RangeRequest,
        timeout_s: float,
        hint_reads: HintReads,
    ) -> tuple[list[bytes], bool]:
        """The rows of one page, and whether another row follows."""
        limit = min(request.max_results, KEYS_MAX)
        pages = self._queries.find_rows(
            bucket,
            query,
            timeout_s,
            limit + 1,
            options=request.options,
            completeness=request.completeness,
            is_exact=request.bounds.is_exact,
            hint_reads=hint_reads,
            group=request.group,
        )
        rows: list[bytes] = []
        size_bytes = 0
        async with aclosing(pages):
            async for page in pages:
                for row in page:
                    if len(rows) == limit or size_bytes > _ROWS_BYTES_MAX:
                        return rows, True
                    rows.append(row)
                    size_bytes += len(row)
        return rows, False

    async def _read_leading(
        self,
        bucket: Bucket,
        names: list[bytes],
        hints: Mapping[bytes, Siblings],
        options: RequestOptions,
        deadline_s: float,
    ) -> list[_Outcome]:
        """Read as many of the first keys as fit into one response, and at least one."""
        get_many = partial(self._bulk.get_many, hints=hints)
        outcomes = await get_many(
            bucket, names, options, deadline_s - self._clock_s(), bytes_max=BYTES_MAX
        )
        for at, outcome in enumerate(outcomes):
            if isinstance(outcome, ObjectTooLarge):
                del outcomes[at:]
                break
        return outcomes or await get_many(
            bucket, names[:1], options, deadline_s - self._clock_s(), bytes_max=sys.maxsize
        )


async def _read_leading_hints(
    names: list[bytes], hint_reads: HintReads
) -> tuple[list[bytes], dict[bytes, Siblings]]:
    """The first keys whose hints fit into one response, at least one, and those hints."""
    hints: dict[bytes, Siblings] = {}
    size_bytes = 0
    for at, name in enumerate(names):
        if name in hint_reads and name not in hints:
            hints[name] = await hint_reads[name]()
            size_bytes += sum(len(value) for _, value in hints[name].dots())
            if at and size_bytes > BYTES_MAX:
                return names[:at], hints
    return names, hints


def _entries(
    query: RangeQuery, found: Mapping[bytes, _Outcome], until: bytes
) -> list[tuple[bytes, _Outcome]]:
    """The entries of a page that ends at the boundary `until`, from its rows and their reads."""
    field = query.field
    shown: dict[bytes, _Outcome] = {}
    changed: dict[bytes, ObjectView] = {}
    for row, outcome in found.items():
        if isinstance(outcome, DynamoError) or _has_row(outcome, field, row):
            shown[row] = outcome
        elif outcome.is_from_stand_ins:
            shown[row] = only_stand_ins()
        elif outcome.exists:
            changed[key_name_in_row(field, row)] = outcome
    for row in shown:
        changed.pop(key_name_in_row(field, row), None)
    for name, view in changed.items():
        current_rows = (term + name for term in _terms(view, field))
        rows = query.in_order(filter(query.contains_row, current_rows))
        # One row is enough to list the key, and more could exceed `max_results`.
        if rows and query.is_before(rows[0], until):
            shown[rows[0]] = view
    return [(key_name_in_row(field, row), shown[row]) for row in query.in_order(shown)]


def _terms(view: ObjectView, field: bytes) -> set[bytes]:
    return term_prefixes_of(field, (value for _, value in view.values if not value.deleted))


def _has_row(view: ObjectView, field: bytes, row: bytes) -> bool:
    """Whether an object that was read still matches the row that a query found for it."""
    if field == KEYS or not view.exists:
        return view.exists
    terms = _terms(view, field)
    term = encoded_term_in_row(row)
    return term in terms or in_other_encoding(term) in terms

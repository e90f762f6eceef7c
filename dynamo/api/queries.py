"""Queries: the keys of a bucket by a range of their names, or of the terms of an index."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

from dynamo.api.buckets import BucketService
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.ids import Bucket
from dynamo.core.queries.query import Completeness, RangeQuery
from dynamo.core.queries.rows import decode_row_term
from dynamo.core.queries.term_patterns import TermPattern
from dynamo.errors import BadRequest
from dynamo.node.coverage.hinted_keys import HintReads
from dynamo.node.node import Node
from dynamo.node.work_budget import WorkShare

# Matching a row costs its bytes times the pattern's items. This much of that cost counts as one
# step of the `WorkBudget`, about a microsecond.
_MATCHED_PER_STEP: Final = 128


class IndexTermFilter:
    """Selects index terms by a regular expression, yielding to the event loop as it goes."""

    def __init__(self, pattern: bytes, work_counter: WorkShare) -> None:
        """Raises `BadRequest` if the pattern is not valid, or too large."""
        self._pattern = TermPattern(pattern)
        self._work_counter = work_counter

    async def select(self, field: bytes, rows: list[bytes]) -> list[bytes]:
        """The rows in whose terms the pattern is found."""
        found = []
        work_counter = self._work_counter
        for row in rows:
            if self._pattern.is_found_in(decode_row_term(field, row)):
                found.append(row)
            work_counter.steps += 1 + len(row) * self._pattern.items // _MATCHED_PER_STEP
            if work_counter.is_pause_due:
                await work_counter.pause()
        return found


class QueryService:
    """Runs queries with the quorum of their bucket, unless they specify their own."""

    def __init__(self, node: Node, buckets: BucketService) -> None:
        self._view = node.view
        self._traffic = node.traffic
        self._work_budget = node.ctx.work_budget
        self._key_lister = node.key_lister
        self._buckets = buckets

    def find_rows(
        self,
        bucket: Bucket,
        query: RangeQuery,
        timeout_s: float,
        max_rows: int | None = None,
        term_regex: bytes | None = None,
        *,
        options: RequestOptions = NO_OPTIONS,
        completeness: Completeness | None = None,
        is_exact: bool = False,
        hint_reads: HintReads | None = None,
        group: bytes | None = None,
    ) -> AsyncGenerator[list[bytes], None]:
        """The query's first `max_rows` rows, or all, in order and in pages (`KeyLister.find_rows`).

        The following errors are all raised before the first page.

        Raises:
            UnknownBucketType: the bucket's type is not active.
            BadRequest: `term_regex` is not valid, the terms are integers, or `group` is invalid.
            QuorumTooLarge: `options` requires more than N replicas.
        """
        properties = self._buckets.properties(*bucket)
        self._view.regions.check_bucket_is_served(query.bucket)
        terms = None
        if term_regex is not None:
            terms = IndexTermFilter(term_regex, self._work_budget.new_share())
        if terms and query.field.endswith(b"_int"):
            raise BadRequest("Can not use term regular expressions on integer queries")
        self._traffic.record_listing(bucket)
        pages = self._key_lister.find_rows(
            query.in_group(properties.group_separator, group),
            properties.read_quorum(options),
            properties.conflicts,
            timeout_s=timeout_s,
            max_rows=None if terms else max_rows,
            completeness=completeness,
            is_exact=is_exact,
            hint_reads=hint_reads,
        )
        return _filter_pages(pages, terms, query.field, max_rows) if terms else pages


async def _filter_pages(
    pages: AsyncGenerator[list[bytes], None],
    terms: IndexTermFilter,
    field: bytes,
    max_rows: int | None,
) -> AsyncGenerator[list[bytes], None]:
    async with aclosing(pages):
        async for page in pages:
            if rows := (await terms.select(field, page))[:max_rows]:
                yield rows
                if (max_rows := max_rows and max_rows - len(rows)) == 0:
                    return

"""Queries: the keys of a bucket by a range of their names, or of the terms of an index."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

from dynamo.api.buckets import Buckets
from dynamo.api.pace import Pace
from dynamo.core.ids import Bucket
from dynamo.core.queries.query import Query
from dynamo.core.queries.rows import term_in
from dynamo.errors import BadRequest
from dynamo.node.node import Node

REGEX_BYTES_MAX: Final = 1024
_INSTRUCTIONS_MAX: Final = 1000
_MATCHED_PER_STEP: Final = 128  # bytes times instructions


class TermFilter:
    """Selects terms by a regular expression. RE2 takes linear time, where `re` may never end."""

    def __init__(self, pattern: bytes) -> None:
        """Raises `BadRequest` if the pattern is not valid, or too large."""
        import re2

        options = re2.Options()
        options.encoding, options.log_errors = re2.Options.Encoding.LATIN1, False
        options.max_mem = 2**18
        try:
            if len(pattern) > REGEX_BYTES_MAX:
                raise re2.error(b"it has more than %d bytes" % REGEX_BYTES_MAX)
            self._regex = re2.compile(pattern, options)
            if self._regex.programsize > _INSTRUCTIONS_MAX:
                raise re2.error(b"it repeats too much")
        except re2.error as error:
            shown, why = (one[:200].decode(errors="replace") for one in (pattern, error.args[0]))
            raise BadRequest(f'Invalid term regular expression "{shown}" : {why}') from error
        self._pace = Pace()

    async def select(self, field: bytes, rows: list[bytes]) -> list[bytes]:
        """The rows in whose terms the pattern is found."""
        found, pace = [], self._pace
        for row in rows:
            if self._regex.search(term_in(field, row)):
                found.append(row)
            pace.steps += 1 + len(row) * self._regex.programsize // _MATCHED_PER_STEP
            if pace.is_due:
                await pace.pause()
        return found


class Queries:
    """Runs queries with the quorum of their bucket."""

    def __init__(self, node: Node, buckets: Buckets) -> None:
        self._view = node.view
        self._listing = node.listing
        self._buckets = buckets

    def rows(
        self,
        bucket: Bucket,
        query: Query,
        timeout_s: float,
        wanted: int | None = None,
        term_regex: bytes | None = None,
    ) -> AsyncGenerator[list[bytes], None]:
        """The first `wanted` rows or all, in order and in pages (`Listing.rows`).

        Raises:
            LevelTooLow: the cluster is below level 3; at once, as are the others.
            UnknownBucketType: the bucket's type is not active.
            BadRequest: `term_regex` is not valid, or the terms are integers.
        """
        self._view.require_level(3, "a query")
        properties = self._buckets.properties(*bucket)
        self._view.regions.check_serves(query.bucket)
        terms = None if term_regex is None else TermFilter(term_regex)
        if terms and query.field.endswith(b"_int"):
            raise BadRequest("Can not use term regular expressions on integer queries")
        pages = self._listing.rows(
            query,
            properties.read_quorum(),
            properties.conflicts,
            timeout_s=timeout_s,
            wanted=None if terms else wanted,
        )
        return _selected(pages, terms, query.field, wanted) if terms else pages


async def _selected(
    pages: AsyncGenerator[list[bytes], None], terms: TermFilter, field: bytes, wanted: int | None
) -> AsyncGenerator[list[bytes], None]:
    async with aclosing(pages):
        async for page in pages:
            if rows := (await terms.select(field, page))[:wanted]:
                yield rows
                if (wanted := wanted and wanted - len(rows)) == 0:
                    return

"""Lets an exact query find a text term whether it was written in UTF-8 or in Latin-1.

URLs and JSON use UTF-8, but `fetch` and `http.client` send header text as Latin-1. Terms are stored
unchanged, because those clients expect to read the same bytes back, so the query looks for both.
"""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

from dynamo.core.queries.query import RangeQuery
from dynamo.core.queries.rows import encoded_term_in_row, in_other_encoding

_Pages = AsyncGenerator[list[bytes], None]


def find_in_both_encodings(
    query: RangeQuery, find: Callable[[RangeQuery], _Pages], max_rows: int | None
) -> _Pages:
    """Run a query for one term. All rows carry the queried term, so continuations work as usual."""
    if not query.field.endswith(b"_bin") or query.start >= query.stop:
        return find(query)
    term = encoded_term_in_row(query.start)
    if (other := in_other_encoding(term)) is None:
        return find(query)
    # Both bounds begin with the term, except perhaps for the last byte of its terminator.
    start = other[:-1] + query.start[len(term) - 1 :]
    stop = other[:-1] + query.stop[len(term) - 1 :]
    second = query._replace(start=start, stop=stop)
    return _merge(query, find(query), _with_term(find(second), other, term), max_rows)


async def _with_term(pages: _Pages, old: bytes, new: bytes) -> _Pages:
    async with aclosing(pages):
        async for page in pages:
            yield [new + row.removeprefix(old) for row in page]


async def _merge(query: RangeQuery, first: _Pages, second: _Pages, max_rows: int | None) -> _Pages:
    """Merge two sorted streams of non-empty pages, without duplicates."""
    pending: dict[_Pages, list[bytes]] = {first: [], second: []}
    async with aclosing(first), aclosing(second):
        while max_rows != 0:
            pages = {source: rows or await anext(source, []) for source, rows in pending.items()}
            if not any(pages.values()):
                return
            last = query.in_order(rows[-1] for rows in pages.values() if rows)[0]
            until = query.boundary_after(last)
            merged = {row for rows in pages.values() for row in rows if query.is_before(row, until)}
            ready = query.in_order(merged)[:max_rows]
            pending = {
                source: [row for row in rows if row not in merged] for source, rows in pages.items()
            }
            max_rows = max_rows and max_rows - len(ready)
            yield ready

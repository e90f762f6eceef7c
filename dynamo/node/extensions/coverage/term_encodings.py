"""Lets an exact query find a text term whether it was written in UTF-8 or in Latin-1.

URLs and JSON use UTF-8, but `fetch` and `http.client` send header text as Latin-1. Terms are stored
unchanged, because those clients expect to read the same bytes back, so the query looks for both.
"""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

from dynamo.core.queries.query import RangeQuery
from dynamo.core.queries.rows import encoded_term_in_row
from dynamo.core.values import term_as_text

_Pages = AsyncGenerator[list[bytes], None]


def find_in_both_encodings(
    query: RangeQuery, find: Callable[[RangeQuery], _Pages], max_rows: int | None
) -> _Pages:
    """Run a query for one term. All rows carry the queried term, so continuations work as usual."""
    if not query.field.endswith(b"_bin") or query.start >= query.stop:
        return find(query)
    # A row escapes and terminates its term with ASCII bytes, which both encodings leave unchanged.
    term = encoded_term_in_row(query.start)
    text = term_as_text(term)
    other = text.encode("latin-1", "replace") if term == text.encode() else text.encode()
    if other == term or term_as_text(other) != text:
        return find(query)
    second = query._replace(start=other + query.start[len(term) :], stop=other[:-1] + b"\1")
    return _merge(find(query), _with_term(find(second), other, term), max_rows)


async def _with_term(pages: _Pages, old: bytes, new: bytes) -> _Pages:
    async with aclosing(pages):
        async for page in pages:
            yield [new + row.removeprefix(old) for row in page]


async def _merge(first: _Pages, second: _Pages, max_rows: int | None) -> _Pages:
    """Merge two sorted streams of non-empty pages, without duplicates."""
    pending: dict[_Pages, list[bytes]] = {first: [], second: []}
    async with aclosing(first), aclosing(second):
        while max_rows != 0:
            pages = {source: rows or await anext(source, []) for source, rows in pending.items()}
            if not any(pages.values()):
                return
            last = min(rows[-1] for rows in pages.values() if rows)
            ready = sorted({row for rows in pages.values() for row in rows if row <= last})[
                :max_rows
            ]
            pending = {source: [row for row in pages[source] if row > last] for source in pages}
            max_rows = max_rows and max_rows - len(ready)
            yield ready

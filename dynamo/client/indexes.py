"""Secondary indexes: the entries of a write, and the pages of a query."""

import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple, TypeVar

from dynamo.client.answers import parse_json_object
from dynamo.client.bucket_requests import BucketRequestSender, SharedClientState
from dynamo.client.errors import BadAnswer
from dynamo.client.paths import Name, Option, Quorum, bucket_path, index_query_path, name_bytes
from dynamo.client.requests import ClientRequest, scope_of
from dynamo.client.usage_warnings import warn_of_partial
from dynamo.core.encoding.header_values import check_terms
from dynamo.core.values import Value
from dynamo.errors import BadRequest, DynamoError

Term = str | int
"""A secondary index term: a string for a `_bin` field, or an integer for an `_int` field."""
Indexes = Mapping[str, Term | Iterable[Term]]
"""Maps each secondary index field to one or more terms.

A field name must end in `_bin` for strings, or in `_int` for integers.
"""

PAGE_RESULTS = 1000

_COMPLETE_PAGE_S = 1.0
"""How long to look for a complete page at other endpoints after receiving a partial one."""

_AnyPage = TypeVar("_AnyPage")

_INTEGER = re.compile(r"[+-]?[0-9]{1,1000}")


class Page(NamedTuple):
    """One page of query results, sorted by term and then by key.

    Attributes:
        keys: The matching keys. A key appears once for each matching term.
        terms: The matching term for each entry in `keys`.
        continuation: The token for the next page, or None if this is the last page. The next page
            may be empty.
    """

    keys: list[str]
    terms: list[Term]
    continuation: str | None

    @property
    def is_partial(self) -> bool:
        """Whether this page missed its quorum, so that keys may be missing or outdated."""
        return isinstance(self, PartialPage)


class PartialPage(Page):
    """A partial page. It is a subclass because applications unpack a page into three values."""

    __slots__ = ()


def with_index_entries(value: Value, indexes: Indexes | None) -> Value:
    """The value with these index entries, which replace its entries for the same fields.

    Raises:
        BadRequest: a field lacks `_bin` or `_int`, or a term is invalid.
    """
    if indexes is None:
        return value
    if not isinstance(indexes, Mapping):
        raise BadRequest(
            f'indexes must be a dict such as {{"user_bin": "ann"}}, got {indexes!r:.80}'
        )
    given = {_field(field): terms for field, terms in indexes.items()}
    entries = [entry for entry in value.indexes if entry[0] not in given]
    for field, terms in given.items():
        is_one = isinstance(terms, str | bytes) or not isinstance(terms, Iterable)
        listed = [terms] if is_one else terms
        added = [(field, _term_text(field, term)) for term in listed]  # type: ignore[union-attr]
        check_terms(added)
        entries += added
    return replace(value, indexes=tuple(dict.fromkeys(entries)))


def _field(field: object) -> str:
    if not isinstance(field, str) or not field.lower().endswith(("_bin", "_int")):
        raise BadRequest(
            f"index name {field!r:.80} must end in _bin for text, or _int for integers"
        )
    return field.lower()


def _term_text(field: str, term: object) -> str:
    text = str(term) if type(term) is int else term
    if not isinstance(text, str) or (field.endswith("_int") and not _INTEGER.fullmatch(text)):
        kind = "an integer" if field.endswith("_int") else "text"
        raise BadRequest(f"each term for {field} must be {kind}, got {term!r:.80}")
    return text


async def fetch_most_complete_page(
    shared: SharedClientState,
    fetch: Callable[[list[Option], float | None], Awaitable[_AnyPage]],
    options: list[Option],
    timeout_s: float | None,
    *,
    is_partial: Callable[[_AnyPage], bool],
    allow_partial: bool,
) -> _AnyPage:
    """Fetch a page of a query. It is partial only if no other endpoint has a complete one."""
    if not allow_partial:
        return await fetch(options, timeout_s)
    began_s = time.monotonic()
    page = await fetch([*options, ("allow_partial", True)], timeout_s)
    left_s = (timeout_s or shared.timeout_s) - (time.monotonic() - began_s)
    if is_partial(page) and shared.endpoints > 1 and left_s > 0:
        # The node may be isolated. Without the option, the request fails over to the others.
        with suppress(DynamoError):
            return await fetch(options, min(left_s, _COMPLETE_PAGE_S))
    return page


class IndexQuery:
    """A secondary index query of one bucket."""

    def __init__(
        self,
        requests: BucketRequestSender,
        field: str,
        first: Term,
        last: Term | None,
        *,
        group: Name | None = None,
        reverse: bool = False,
        r: Quorum | None = None,
        allow_partial: bool = False,
    ) -> None:
        self._client_parts = requests.client_parts
        self._reverse = reverse
        self._r = r
        self._allows_partial = allow_partial
        self._field = field = field if field == "$key" else _field(field)
        terms = [
            name_bytes(_term_text(field, bound))
            for bound in (first, first if last is None else last)
        ]
        self._path = index_query_path(bucket_path(requests.bucket), name_bytes(field), *terms)
        self._scope = scope_of(requests.bucket, group, None, *(terms if field == "$key" else ()))

    async def page(self, size: int, continuation: str | None, timeout_s: float | None) -> Page:
        """The first page, or the page after `continuation`."""
        options: list[Option] = [
            ("max_results", size),
            ("continuation", continuation),
            ("return_terms", True),
            ("reverse", self._reverse or None),
            ("r", self._r),
            ("group", self._scope.group),
        ]
        return await fetch_most_complete_page(
            self._client_parts,
            self._fetch,
            options,
            timeout_s,
            is_partial=lambda page: page.is_partial,
            allow_partial=self._allows_partial,
        )

    async def _fetch(self, options: list[Option], timeout_s: float | None) -> Page:
        request = ClientRequest(method="GET", path=self._path, options=options, scope=self._scope)
        document = parse_json_object(await self._client_parts.exchange(request, timeout_s))
        match document.get("keys"), document.get("results"), document.get("continuation"):
            case [*keys], None, str() | None as following:
                pairs = [(key, key) for key in keys]
            case None, [*results], str() | None as following:
                pairs = [
                    pair
                    for result in results
                    if isinstance(result, dict)
                    for pair in result.items()
                ]
            case _:
                raise BadAnswer(f"invalid query response: {document!r:.80}", definite=True)
        kind = int if self._field.endswith("_int") else str
        try:
            terms: list[Term] = [kind(str(term)) for term, _ in pairs]
        except ValueError as error:
            raise BadAnswer(
                f"invalid term for {self._field} in query response: {error}", definite=True
            ) from error
        page_type = PartialPage if document.get("partial") else Page
        return page_type([str(key) for _, key in pairs], terms, following)

    async def keys(self, timeout_s: float | None) -> AsyncIterator[str]:
        """The keys of all pages. Issues a warning before the keys of a partial page."""
        continuation = None
        while True:
            page = await self.page(PAGE_RESULTS, continuation, timeout_s)
            if page.is_partial:
                warn_of_partial("query result")
            for key in page.keys:
                yield key
            if (continuation := page.continuation) is None:
                return

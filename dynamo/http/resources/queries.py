"""The handler for queries of secondary indexes, `$key` and `$bucket`, as Riak answers them."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import Final

from dynamo.api.api import Api
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Bucket
from dynamo.core.queries.query import Completeness, RangeQuery, term_query
from dynamo.core.queries.rows import KEYS, decode_row_term, key_name_in_row
from dynamo.core.support.error_codes import ErrorCode
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError
from dynamo.http.negotiation import negotiate_media_type
from dynamo.http.parameters import WHOLE_NUMBER, parse_query, parse_r
from dynamo.http.paths import PathNames
from dynamo.http.reply import (
    JSON,
    NO_BUCKET_TYPE,
    NOT_ACCEPTABLE,
    PLAIN,
    RETRY,
    VARY,
    HttpReply,
    StreamedReply,
    text_reply,
)
from dynamo.http.request import HttpRequest
from dynamo.http.resources.buckets import (
    KEYS_TIMEOUT_MS,
    ListingBuffer,
    begin_pages,
    json_bytes,
    name_as_text,
    parse_allow_partial,
    parse_flag,
    parse_name,
    partial_field,
    stand_in_line,
    stream_error_json,
)
from dynamo.http.warning_texts import ignored_parameter

_BOUNDARY: Final = "PartsOfTheResultsOfAQuery"
"""A fixed multipart boundary is safe, because the JSON parts contain no line break."""

_MULTIPART: Final = f"Content-Type: multipart/mixed;boundary={_BOUNDARY}\r\n"
_PART: Final = f"\r\n--{_BOUNDARY}\r\nContent-Type: application/json\r\n\r\n".encode()
_END: Final = f"\r\n--{_BOUNDARY}--\r\n".encode()

_TIMED_OUT: Final = HttpReply(
    503, PLAIN + VARY + RETRY, b"request timed out\n", code=ErrorCode.TIMEOUT
)


class _ResultRenderer:
    """Renders the pages of one query."""

    def __init__(
        self,
        query: RangeQuery,
        max_rows: int | None,
        completeness: Completeness,
        *,
        with_terms: bool,
    ) -> None:
        self.name = "results" if with_terms else "keys"
        self._query = query
        self._rows_left = max_rows
        self.completeness = completeness
        self._last_row = b""

    def render(self, rows: list[bytes]) -> list[object]:
        field = self._query.field
        self._last_row = rows[-1]
        self._rows_left = self._rows_left and self._rows_left - len(rows)
        if self.name == "keys":
            return [name_as_text(key_name_in_row(field, row)) for row in rows]
        return [
            {name_as_text(decode_row_term(field, row)): name_as_text(key_name_in_row(field, row))}
            for row in rows
        ]

    def final_fields(self) -> dict[str, object]:
        """The fields after the results, including a continuation if the page is full.

        It is sent even if no more rows exist, because Riak's clients rely on that.
        """
        fields = partial_field(self.completeness)
        if self._rows_left == 0:
            fields["continuation"] = self._query.continuation(self._last_row)
        return fields


class QueryHandlers:
    """Handler for the paths of indexes."""

    def __init__(self, api: Api, whole_lists: ListingBuffer) -> None:
        self._api = api
        self._buffered_lists = whole_lists

    async def query(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply | StreamedReply:
        """GET of the keys whose index term equals a value, or lies in a range."""
        bucket = Bucket(target.bucket_type, target.bucket)
        given = parse_query(query)
        if not self._api.buckets.is_type_active(bucket):
            return NO_BUCKET_TYPE
        try:
            max_rows = parse_max_results(given)
            with_terms = parse_flag("return_terms", given)
            parse_flag("pagination_sort", given)  # only validated: results are always sorted
            reverse = parse_flag("reverse", given)
            completeness = parse_allow_partial(given)
        except BadRequest as error:
            return text_reply(400, str(error))  # Riak ends these texts without a line break
        range_query = term_query(bucket, target.field, target.key, target.last or target.key)
        range_query = range_query._replace(reverse=reverse)
        if continuation := given.get("continuation"):
            range_query = range_query.resume_after(continuation)
        regex = given.get("term_regex")
        pattern = None if regex is None else regex.encode("utf-8", "surrogateescape")
        pages = self._api.queries.find_rows(
            bucket,
            range_query,
            _timeout_s(given),
            max_rows,
            pattern,
            options=self._quorum_options(bucket, given),
            completeness=completeness,
            is_exact=target.key == (target.last or target.key),
            group=parse_name("group", given),
        )
        with_terms = with_terms and range_query.field != KEYS  # there, each key is its own term
        if with_terms and not target.last:
            with_terms = False
            request.warnings += (ignored_parameter("return_terms", "except in range queries"),)
        results = _ResultRenderer(range_query, max_rows, completeness, with_terms=with_terms)
        if given.get("stream") == "true":
            chunks = _stream_pages(await begin_pages(pages), results)
            return StreamedReply(_MULTIPART + VARY + stand_in_line(completeness), chunks)
        if negotiate_media_type(request.headers, ("application/json",)) is None:
            return NOT_ACCEPTABLE
        try:
            async with aclosing(pages):
                listed = await self._buffered_lists.join_pages(
                    results.render(page) async for page in pages
                )
        except DeadlineExceeded:
            return _TIMED_OUT
        ending = json_bytes(results.final_fields())[1:-1]
        body = b'{"%b":[%b]%b}' % (results.name.encode(), listed, ending and b"," + ending)
        return HttpReply(200, JSON + VARY + stand_in_line(completeness), body)

    def _quorum_options(self, bucket: Bucket, given: Mapping[str, str]) -> RequestOptions:
        """The query's `r`. Raises `BadRequest` if it is invalid for the bucket."""
        options = RequestOptions(r=parse_r(given))
        if options.r is not None:
            self._api.buckets.properties(*bucket).read_quorum(options)
        return options


async def _stream_pages(
    pages: AsyncGenerator[list[bytes], None], results: _ResultRenderer
) -> AsyncGenerator[bytes, None]:
    try:
        async with aclosing(pages):
            async for page in pages:
                yield _PART + json_bytes(
                    {results.name: results.render(page), **partial_field(results.completeness)}
                )
        last: Mapping[str, object] = results.final_fields()
    except DynamoError as error:
        last = stream_error_json(error)
    yield _PART + json_bytes(last) + _END if last else _END


def parse_max_results(given: Mapping[str, str]) -> int | None:
    """The `max_results` parameter; None for no limit. Raises `BadRequest` if it is invalid."""
    value = given.get("max_results", "all")
    if value == "all":
        return None
    if not WHOLE_NUMBER.fullmatch(value):
        value = f'"{value}"'
    elif int(value) > 0:
        return min(int(value), 2**62)
    raise BadRequest(f'Invalid "max_results". {value} is not a positive integer')


def _timeout_s(given: Mapping[str, str]) -> float:
    value = given.get("timeout", "0")
    if not WHOLE_NUMBER.fullmatch(value) or int(value) < 0:
        raise BadRequest(f'Bad timeout value "{value}". Must be a non-negative integer')
    return min(int(value) or KEYS_TIMEOUT_MS, KEYS_TIMEOUT_MS) / 1000

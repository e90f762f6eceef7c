"""The handlers for buckets: properties, lists of keys, lists of buckets.

A list is sent whole (`=true`) or as a stream (`=stream`) of JSON objects without separators. If it
could be incomplete, it fails with 503; a stream that has already begun ends with an error object
instead. With `allow_partial`, such a list has `"partial":true`.
"""

import json
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing
from typing import cast

from msgspec.structs import asdict, replace

from dynamo.api.api import Api
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Bucket
from dynamo.core.queries.query import Completeness
from dynamo.core.support.error_codes import ErrorCode
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, Overloaded, QuorumError
from dynamo.http.failures import reply_for_error
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.negotiation import negotiate_media_type
from dynamo.http.parameters import parse_query, parse_timeout_ms, sloppy_quorum_of
from dynamo.http.paths import PathNames, PathStyle
from dynamo.http.property_changes import bad_properties_reply, parse_property_changes
from dynamo.http.reply import (
    CHANGED,
    JSON,
    NO_BUCKET_TYPE,
    NO_PATH,
    NOT_ACCEPTABLE,
    STAND_IN_LINE,
    UNSUPPORTED_MEDIA_TYPE,
    VARY,
    HttpReply,
    StreamedReply,
)
from dynamo.http.request import HttpRequest
from dynamo.http.warning_texts import ignored_parameters

KEYS_TIMEOUT_MS = 480_000
BUCKETS_TIMEOUT_MS = 300_000

LIST_BYTES_MAX = 64 * 2**20
"""The most bytes of a listing that is buffered in memory. Longer listings must be streamed."""

ALL_LISTS_BYTES_MAX = 4 * LIST_BYTES_MAX
"""The most bytes of all buffered listings together."""

_STREAM_ADVICE = "request a streamed response instead"

_BAD_BODY = """PUT must be a JSON object of the form:
{"props":{...bucket properties...}}"""


class ListingBuffer:
    """Buffers listings that are not streamed, within memory limits."""

    def __init__(self) -> None:
        self._bytes = 0

    async def join_pages(self, pages: AsyncIterator[Sequence[object]]) -> bytes:
        """The entries of all pages in JSON, without brackets.

        Raises:
            BadRequest: the list is too long.
            Overloaded: all lists together use too much memory.
        """
        # Each page is encoded as it arrives; all at once would block the event loop.
        parts: list[bytes] = []
        size = 0
        try:
            async for page in pages:
                parts.append(part := json_bytes(page)[1:-1])
                size += len(part) + 1
                self._bytes += len(part) + 1
                if size > LIST_BYTES_MAX:
                    raise BadRequest(f"listing exceeds {LIST_BYTES_MAX} bytes; {_STREAM_ADVICE}")
                if self._bytes > ALL_LISTS_BYTES_MAX:
                    reason = f"listings in progress exceed {ALL_LISTS_BYTES_MAX} bytes in total"
                    raise Overloaded(f"{reason}; {_STREAM_ADVICE}")
        finally:
            self._bytes -= size
        return b",".join(parts)


class BucketHandlers:
    """Handlers for the paths of buckets and bucket types."""

    def __init__(self, api: Api, bodies: BodyReader) -> None:
        self._buckets = api.buckets
        self._retries = api.retries
        self._bodies = bodies
        self.buffered_lists = ListingBuffer()

    # -- properties ------------------------------------------------------------------------------

    async def read_properties(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply:
        """GET of the properties of a bucket, or of a type."""
        if negotiate_media_type(request.headers, ("application/json",)) is None:
            return NOT_ACCEPTABLE
        shown = self._properties(target)
        return NO_BUCKET_TYPE if shown is None else json_reply(shown)

    async def read_retry_support(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply:
        """GET of a bucket's support for retryable writes."""
        if negotiate_media_type(request.headers, ("application/json",)) is None:
            return NOT_ACCEPTABLE
        return json_reply(asdict(self._retries.support(Bucket(target.bucket_type, target.bucket))))

    def _properties(self, target: PathNames) -> dict[str, object] | None:
        if not self._buckets.is_type_active(Bucket(target.bucket_type, target.bucket)):
            return None
        properties = self._buckets.properties(target.bucket_type, target.bucket)
        name = {"name": name_as_text(target.bucket)} if target.bucket else {}
        return {"props": {**name, **properties.reported}}

    async def change_properties(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply:
        """PUT of some properties."""
        body = await self._bodies.read(request)
        if isinstance(body, HttpReply):
            return body
        changes = parse_property_changes(body, query)
        if changes is None:
            what = "bucket" if target.bucket else "bucket type"
            return bad_properties_reply(f"{what} {_BAD_BODY}", body)
        bucket = Bucket(target.bucket_type, target.bucket)
        if not _is_json(request):
            return UNSUPPORTED_MEDIA_TYPE
        if not self._buckets.is_type_active(bucket):
            reply = json_reply("no_type" if target.bucket else "not_active", 400)
            return replace(reply, code=ErrorCode.UNKNOWN_BUCKET_TYPE)
        before = self._buckets.properties(*bucket).reported
        warnings: list[str] = []
        reasons = await self._buckets.change_properties(
            bucket, changes.given, warnings, allow_unknown=changes.allow_unknown
        )
        if reasons:
            return json_reply(reasons, 400)
        request.warnings += (*changes.warnings(bucket, before), *warnings)
        request.warnings += self._buckets.quorum_warnings(bucket, before)
        return CHANGED

    async def reset_properties(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply:
        """DELETE of a bucket's own properties: back to those of its type."""
        bucket = Bucket(target.bucket_type, target.bucket)
        if not self._buckets.is_type_active(bucket):
            return NO_BUCKET_TYPE
        warnings: list[str] = []
        await self._buckets.reset_properties(bucket, warnings)
        request.warnings += tuple(warnings)
        return CHANGED

    # -- all keys --------------------------------------------------------------------------------

    async def flush(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """POST that removes all keys of a bucket."""
        # Refuse parameters such as `prefix`: the client would expect other keys to survive.
        if parse_query(query).keys() - {"", "timeout"}:
            raise BadRequest(
                "a flush deletes all keys in the bucket, and accepts no parameters except timeout"
            )
        if not self._buckets.is_type_active(bucket := Bucket(target.bucket_type, target.bucket)):
            return NO_BUCKET_TYPE
        await self._buckets.flush(bucket)
        return CHANGED

    async def count(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of the number of keys in a bucket, with a prefix or in a group."""
        given = parse_query(query)
        if negotiate_media_type(request.headers, ("application/json",)) is None:
            return NOT_ACCEPTABLE
        if not self._buckets.is_type_active(bucket := Bucket(target.bucket_type, target.bucket)):
            return NO_BUCKET_TYPE
        completeness = parse_allow_partial(given)
        count = await self._buckets.count_keys(
            bucket,
            KEYS_TIMEOUT_MS / 1000,
            completeness,
            prefix=parse_name("prefix", given),
            group=parse_name("group", given),
        )
        body = json_bytes({"count": count, **partial_field(completeness)})
        return HttpReply(200, JSON + VARY + stand_in_line(completeness), body)

    # -- lists -----------------------------------------------------------------------------------

    async def read_key_list(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply | StreamedReply:
        """GET of a bucket's keys. The old path `/riak/BUCKET` shows its properties as well."""
        given = parse_query(query)
        # A prefix or group implies a listing, except in the old path, where `keys` selects the
        # permission.
        selects_keys = "prefix" in given or "group" in given
        is_implied = selects_keys and target.style is not PathStyle.OLD
        keys_mode = given.get("keys", "true" if is_implied else None)
        lists = keys_mode in ("true", "stream")
        # `/riak/BUCKET` without `keys` reads only properties, so `timeout` is ignored.
        asks_keys = lists or target.style is not PathStyle.OLD
        timeout_s = _timeout_s(given, KEYS_TIMEOUT_MS) if asks_keys else 0.0
        if negotiate_media_type(request.headers, ("application/json",)) is None:
            return NOT_ACCEPTABLE
        bucket = Bucket(target.bucket_type, target.bucket)
        if not self._buckets.is_type_active(bucket):
            return NO_BUCKET_TYPE
        first: dict[str, object] = {}
        if target.style is PathStyle.OLD and given.get("props") != "false":
            first = self._properties(target) or {}
        if not lists:
            if keys_mode != "false" and (asks_keys or selects_keys):
                raise _missing_listing_mode("keys")
            names = ("prefix", "group", "reverse", "sloppy_quorum", "timeout", "allow_partial")
            request.warnings += ignored_parameters(names, given, "without keys=true")
            lists_nothing = target.style is PathStyle.OLD and not first
            return NO_PATH if lists_nothing else json_reply(first)
        options = RequestOptions(sloppy_quorum=sloppy_quorum_of(given))
        prefix = parse_name("prefix", given)
        completeness = parse_allow_partial(given)
        reverse = parse_flag("reverse", given)
        pages = self._buckets.list_keys(
            bucket,
            timeout_s,
            options,
            prefix,
            completeness,
            reverse=reverse,
            group=parse_name("group", given),
        )
        if keys_mode == "true":
            return await self._buffered_reply("keys", pages, completeness, first)
        is_old = target.style is PathStyle.OLD
        chunks = _stream_pages("keys", await begin_pages(pages), completeness, first, old=is_old)
        return StreamedReply(JSON + VARY + stand_in_line(completeness), chunks)

    async def read_bucket_list(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply | StreamedReply:
        """GET of the buckets of a type that have keys."""
        given = parse_query(query)
        timeout_s = _timeout_s(given, BUCKETS_TIMEOUT_MS)
        if negotiate_media_type(request.headers, ("application/json",)) is None:
            return NOT_ACCEPTABLE
        if not self._buckets.is_type_active(Bucket(target.bucket_type, b"")):
            return NO_BUCKET_TYPE
        buckets_mode = given.get("buckets")
        if buckets_mode not in ("true", "stream"):
            raise _missing_listing_mode("buckets")
        completeness = parse_allow_partial(given)
        pages = self._buckets.list_buckets(target.bucket_type, timeout_s, completeness)
        if buckets_mode == "true":
            return await self._buffered_reply("buckets", pages, completeness, {})
        chunks = _stream_pages("buckets", await begin_pages(pages), completeness, {}, old=False)
        return StreamedReply(JSON + VARY, chunks)

    async def _buffered_reply(
        self,
        name: str,
        pages: AsyncIterator[list[bytes]],
        completeness: Completeness,
        first: Mapping[str, object],
    ) -> HttpReply:
        listed = await self.buffered_lists.join_pages(
            list(map(name_as_text, page)) async for page in pages
        )
        head = json_bytes({**first, **partial_field(completeness), name: []}).removesuffix(b"]}")
        return HttpReply(200, JSON + VARY + stand_in_line(completeness), b"%b%b]}" % (head, listed))


def parse_flag(name: str, given: Mapping[str, str]) -> bool:
    """A boolean query parameter. Raises `BadRequest` with Riak's text if it is invalid."""
    value = given.get(name, "false")
    if value.lower() not in ("true", "false"):
        raise BadRequest(f'Invalid "{name}". "{value}" is not a boolean')
    return value.lower() == "true"


def parse_name(parameter: str, given: Mapping[str, str]) -> bytes | None:
    """The bytes of a query parameter that holds a key's name, or a part of one."""
    return given[parameter].encode("utf-8", "surrogateescape") if parameter in given else None


def parse_allow_partial(given: Mapping[str, str]) -> Completeness:
    """A `Completeness` that says whether the request accepts a partial result."""
    return Completeness(allows_partial=parse_flag("allow_partial", given))


def stand_in_line(completeness: Completeness) -> str:
    """The header that says that no primary of a group has responded, if that is so."""
    return STAND_IN_LINE if completeness.is_from_stand_ins else ""


def partial_field(completeness: Completeness) -> dict[str, object]:
    """The `partial` field, if the result so far may be incomplete."""
    return {"partial": True} if completeness.is_partial else {}


async def begin_pages(pages: AsyncIterator[list[bytes]]) -> AsyncGenerator[list[bytes], None]:
    """The same pages, after the first has been found, so that an early failure has a status."""
    first = await anext(pages, None)

    async def all_pages() -> AsyncGenerator[list[bytes], None]:
        async with aclosing(cast("AsyncGenerator[list[bytes], None]", pages)):
            if first is not None:
                yield first
            async for page in pages:
                yield page

    return all_pages()


def _missing_listing_mode(name: str) -> BadRequest:
    return BadRequest(f"to list the {name}, add {name}=true or {name}=stream to the query")


def name_as_text(name: bytes) -> str:
    """A name for JSON. Bytes that are not UTF-8 become lone surrogates."""
    return name.decode("utf-8", "surrogateescape")


def json_bytes(document: object) -> bytes:
    """JSON in ASCII without spaces.

    Non-ASCII characters are escaped, because clients decode a stream block by block, which could
    cut a multi-byte character in two.
    """
    return json.dumps(document, separators=(",", ":")).encode()


def json_reply(document: object, status: int = 200) -> HttpReply:
    """An answer in JSON."""
    return HttpReply(status, JSON + VARY, json_bytes(document))


def _is_json(request: HttpRequest) -> bool:
    media_type = request.headers.get("Content-Type", "").partition(";")[0]
    return media_type.strip().lower() == "application/json"


def _timeout_s(given: Mapping[str, str], otherwise_ms: int) -> float:
    timeout_ms = parse_timeout_ms(given)
    return min(otherwise_ms if timeout_ms is None else timeout_ms, otherwise_ms) / 1000


async def _stream_pages(
    name: str,
    pages: AsyncIterator[list[bytes]],
    completeness: Completeness,
    first: Mapping[str, object],
    *,
    old: bool,
) -> AsyncGenerator[bytes, None]:
    if old:
        yield json_bytes(first)
    try:
        async for page in pages:
            yield json_bytes({name: list(map(name_as_text, page)), **partial_field(completeness)})
    except DynamoError as error:
        yield json_bytes(stream_error_json(error))
        return
    yield json_bytes({name: [], **partial_field(completeness)})


def stream_error_json(error: DynamoError) -> Mapping[str, str]:
    """The last object of a failed stream, whose headers have already been sent.

    Riak's errors are stable identifiers and stay unchanged. Any other message gets a `code`.
    """
    if isinstance(error, DeadlineExceeded):
        return {"error": "timeout"}
    if isinstance(error, QuorumError):
        document = {"error": "insufficient_vnodes_available"}
        return {**document, "reason": error.reason} if error.reason else document
    return {"error": str(error), "code": reply_for_error(error, "GET").error_code.value}

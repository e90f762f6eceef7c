"""Conversion between values and HTTP headers. Pure.

Header names are lower case here. Header values are the raw bytes, decoded with `surrogateescape`.
"""

import re
from collections.abc import Mapping
from datetime import UTC
from email.utils import parsedate_to_datetime
from functools import lru_cache
from urllib.parse import quote, unquote_to_bytes

from dynamo.client.errors import BadAnswer
from dynamo.client.values import Context
from dynamo.core.encoding.header_values import check_terms, term_lines_of
from dynamo.core.values import Link, Value, term_as_text
from dynamo.errors import BadRequest

VCLOCK = "x-riak-vclock"
MISSING_KEY_CONTEXT = "x-dynamo-context"
"""Holds the context of a key that was never written. A write sends it as `VCLOCK`."""
DELETED = "x-riak-deleted"
EPOCH = "x-dynamo-epoch"
IDEMPOTENCY_KEY = "idempotency-key"
ATTEMPT = "x-dynamo-attempt"
RECEIPT = "x-dynamo-replicas"
REQUEST_ID = "x-request-id"
SESSION = "x-dynamo-session"
TTL = "x-dynamo-ttl"
PRIMARIES = "x-dynamo-primaries"
"""The header that a node sends, with the value 0, only if no primary of the key answered."""
WARNING = "x-dynamo-warning"

_META = "x-riak-meta-"
_INDEX = "x-riak-index-"
_LINK = re.compile(r"\s*<([^>]*)>\s*;\s*(riaktag|rel)=\"([^\"]*)\"\s*")
_TOKEN = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_SECONDS = re.compile(r"[0-9]{1,12}(\.[0-9]{1,9})?")
_UNSENDABLE = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")  # control characters other than tab


def headers_for_put(value: Value, context: Context | None) -> dict[str, str]:
    """The headers of a request that stores `value` and replaces what `context` covers.

    Raises:
        BadRequest: a text cannot be sent in a header.
    """
    headers = {"content-type": value.content_type}
    if value.content_encoding:
        headers["content-encoding"] = value.content_encoding
    if context is not None:
        headers[VCLOCK] = str(context)
    headers.update((_META + name.lower(), text) for name, text in value.meta)
    if value.indexes:
        check_terms(value.indexes)
        entries = ((field.lower(), _sendable_term(term)) for field, term in value.indexes)
        headers.update((_INDEX + field, line) for field, line in term_lines_of(entries).items())
    if value.links:
        headers["link"] = ", ".join(_link_text(link) for link in value.links)
    for name, text in headers.items():
        _check(name, text)
    return headers


def request_id_header(request_id: object) -> dict[str, str]:
    """The header with the id of a request, which may be a UUID or a number too.

    Raises:
        BadRequest: it cannot be sent in a header.
    """
    _check(REQUEST_ID, str(request_id))
    return {REQUEST_ID: str(request_id)}


def parse_value(headers: Mapping[str, str], body: bytes) -> Value:
    """The value with these headers and this body.

    Raises:
        BadAnswer: a header is missing or malformed.
    """
    if headers.get(DELETED) == "true":
        return Value(body=b"", modified_at_ms=_modified_at_ms(headers), deleted=True)
    if "content-type" not in headers:
        raise BadAnswer("response is missing the Content-Type header")
    return Value(
        body=body,
        content_type=headers["content-type"],
        content_encoding=headers.get("content-encoding", ""),
        meta=tuple(
            (name.removeprefix(_META), text)
            for name, text in headers.items()
            if name.startswith(_META)
        ),
        links=_parse_links(headers.get("link", "")),
        indexes=tuple(
            (name.removeprefix(_INDEX), term)
            for name, text in headers.items()
            if name.startswith(_INDEX)
            for term in text.split(", ")
        ),
        modified_at_ms=_modified_at_ms(headers),
    )


def parse_context(headers: Mapping[str, str]) -> Context | None:
    """The context in these headers; None if there is none.

    Raises:
        BadAnswer: it is not base64.
    """
    text = headers.get(VCLOCK, headers.get(MISSING_KEY_CONTEXT))
    if text is None:
        return None
    try:
        return Context.parse(text)
    except BadRequest as error:
        raise BadAnswer(f"invalid X-Riak-Vclock or X-Dynamo-Context header: {error}") from error


def parse_ttl_s(headers: Mapping[str, str]) -> float | None:
    """The seconds until the value with these headers expires; None if it does not.

    Raises:
        BadAnswer: it is no number.
    """
    text = headers.get(TTL)
    if text is not None and not _SECONDS.fullmatch(text):
        raise BadAnswer(f"X-Dynamo-TTL is not a number: {text[:80]!r}")
    return None if text is None else float(text)


def _sendable_term(term: str) -> str:
    """Convert a term that was stored in Latin-1, because aiohttp can send only UTF-8.

    An exact query matches both encodings, so a query for the original bytes still finds the key.
    """
    try:
        return term_as_text(term.encode("utf-8", "surrogateescape"))
    except UnicodeEncodeError:
        return term  # `_check` rejects it


def _check(name: str, text: str) -> None:
    if _TOKEN.fullmatch(name) is None:
        raise BadRequest(f"invalid header name: {name[:80]!r}")
    try:
        text.encode("utf-8")
    except UnicodeEncodeError as error:
        raise BadRequest(f"header {name!r} cannot be encoded as UTF-8") from error
    if unsendable := _UNSENDABLE.search(text):
        raise BadRequest(
            f"header {name!r} contains the control character {unsendable[0]!r}, which HTTP does not"
            " allow; remove it, or encode the text"
        )


def _modified_at_ms(headers: Mapping[str, str]) -> int:
    text = headers.get("last-modified")
    return 0 if text is None else _parse_date_ms(text)


@lru_cache(maxsize=64)  # keys that are updated often have the same few dates
def _parse_date_ms(text: str) -> int:
    try:
        moment = parsedate_to_datetime(text)
    except ValueError as error:
        raise BadAnswer(f"Last-Modified is not a valid date: {text[:80]!r}") from error
    return int(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() * 1000)


def _link_text(link: Link) -> str:
    bucket, key, tag = (quote(name, safe="") for name in link)
    return f'</buckets/{bucket}/keys/{key}>; riaktag="{tag}"'


def _parse_links(text: str) -> tuple[Link, ...]:
    """The links in a `Link` header, without the one to the bucket (`rel="up"`)."""
    links = []
    if text:
        for entry in text.split(","):
            match = _LINK.fullmatch(entry)
            if match is None:
                raise BadAnswer(f"invalid Link header: {entry[:80]!r}")
            path, kind, tag = match.groups()
            names = path.split("/")
            if kind == "rel":
                continue
            if len(names) != 5 or (names[1], names[3]) != ("buckets", "keys"):
                raise BadAnswer(f"invalid Link header: {entry[:80]!r}")
            links.append((_unquote_name(names[2]), _unquote_name(names[4]), _unquote_name(tag)))
    return tuple(links)


def _unquote_name(text: str) -> bytes:
    return unquote_to_bytes(text.replace("+", " "))

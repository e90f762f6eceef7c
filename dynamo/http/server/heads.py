"""Decodes request heads (request line and headers), and limits their size. Pure."""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import msgspec
from multidict import CIMultiDict

from dynamo.errors import BadRequest, Overloaded
from dynamo.http.header_cache import (
    DECLARED_NAMES,
    DECLARED_PREFIXES,
    VARYING,
    CacheKeyHeaders,
    HeaderCache,
)
from dynamo.http.misspelled_headers import is_mistaken_header
from dynamo.http.value_headers import ATTEMPT, IDEMPOTENCY_KEY

HEADER_LINE_BYTES_MAX: Final = 64 * 1024
"""The longest header line.

Riak accepts only 8 KiB, but its clients put all links into one line, and 300 links take 15 KiB.
"""

HEADERS_MAX: Final = 1000

HEAD_BYTES_MAX: Final = 256 * 1024

HEAD_BYTES_COMMON: Final = 64 * 1024
"""A request line with headers up to this size does not count towards `HEADS_BYTES_MAX`."""

HEADS_BYTES_MAX = 64 * 2**20
"""The memory limit for all request heads larger than `HEAD_BYTES_COMMON`, together."""

LINE_BYTES: Final = 256
"""Memory that a header line takes besides its own bytes."""

CACHED_LINES_MAX: Final = 32
"""The most header lines in a cache key."""

_CACHED_BYTES_MAX: Final = 4096

_UNIQUE_HEADERS: Final = frozenset({"host", "content-type", "transfer-encoding"})
"""Headers that may occur only once. The parser refuses a second `Content-Length` itself."""

_HOST: Final = re.compile(r"(?:\[[\w.:%~-]+\]|[\w.~%!$&'()*+,;=-]*)(?::\d*)?", re.ASCII)
"""Host and port (RFC 3986, 3.2.2)."""

Line = tuple[bytes, bytes]
"""Name and value of a header."""


class UnreadableRequest(BadRequest):
    """The input is not a valid HTTP request, or is too large.

    Attributes:
        status: of the answer.
    """

    def __init__(self, reason: str, status: int = 400) -> None:
        super().__init__(reason)
        self.status = status


class UnknownMethod(UnreadableRequest):
    """The request's method is not an HTTP method."""

    def __init__(self) -> None:
        super().__init__("invalid request: unknown method", 501)


class PartialRequestHead(NamedTuple):
    """As much of a request's method, `Origin` and path as was read before it was refused.

    Attributes:
        origin: its `Origin`; "" if it has none, and None if the head was not read that far.
    """

    method: str = ""
    origin: str | None = None
    target: str = ""


class HeaderFields(msgspec.Struct, frozen=True):
    """The decoded headers of a request."""

    headers: CIMultiDict[str]
    derived: HeaderCache
    content_length: int | None
    has_body: bool
    has_host: bool
    expects_continue: bool
    names_connection: bool
    has_attempt: bool = False


def decode_header_fields(lines: tuple[Line, ...]) -> HeaderFields:
    """Decode lines that the parser has accepted, and join those of the same name.

    Requests share the decoding of the lines in the header cache's key, unless those are large.

    Raises:
        UnreadableRequest: a unique header occurs twice, `Host` is invalid, or the body
            cannot be decoded.
    """
    steady: list[Line] = []
    varying: list[Line] = []
    steady_bytes = 0
    for line in lines:
        name = line[0].lower()
        # This is `is_in_cache_key`, without a call for each line.
        if name not in VARYING and (
            name in DECLARED_NAMES or name.startswith(DECLARED_PREFIXES) or is_mistaken_header(name)
        ):
            steady.append(line)
            steady_bytes += len(name) + len(line[1])
        else:
            varying.append(line)
    is_short = steady_bytes <= _CACHED_BYTES_MAX and len(steady) <= CACHED_LINES_MAX
    base = (_cached_steady_fields if is_short else _steady_fields)(tuple(steady))
    headers = _with_lines(base.headers.copy(), varying)
    announced = headers.get("Content-Length")
    # Strip leading zeros: the parser accepts more digits than `int` does.
    length = None if announced is None else int(announced.lstrip("0") or 0)
    has_body = base.has_body or bool(length)
    return HeaderFields(
        headers,
        base.derived,
        length,
        has_body,
        base.has_host,
        base.expects_continue,
        base.names_connection,
        has_attempt=IDEMPOTENCY_KEY in headers or ATTEMPT in headers,
    )


@lru_cache(maxsize=128)
def decode_header_fields_cached(lines: tuple[Line, ...]) -> HeaderFields:
    """A cached `decode_header_fields`, for requests with few and short header lines.

    A client sends the same lines with most of its requests.
    """
    return decode_header_fields(lines)


def decode_with_undeclared_lines(lines: list[Line]) -> HeaderFields:
    """Like `decode_header_fields_cached`, but keeps undeclared headers out of the cache."""
    declared: list[Line] = []
    undeclared: list[Line] = []
    for line in lines:
        name = line[0].lower()
        if name in DECLARED_NAMES or name.startswith(DECLARED_PREFIXES) or is_mistaken_header(name):
            declared.append(line)
        else:
            undeclared.append(line)
    shared = decode_header_fields_cached(tuple(declared))
    return msgspec.structs.replace(shared, headers=_with_lines(shared.headers.copy(), undeclared))


def _steady_fields(lines: tuple[Line, ...]) -> HeaderFields:
    headers = _with_lines(CIMultiDict(), lines)
    # The parser accepts `gzip, chunked`, but decodes only the chunks.
    if (codings := headers.get("Transfer-Encoding", "chunked").lower()) != "chunked":
        status = 501 if codings.endswith("chunked") else 400  # RFC 9112, 6.1 and 6.3
        raise UnreadableRequest("the only supported Transfer-Encoding is chunked", status)
    if not _HOST.fullmatch(headers.get("Host", "")):
        raise UnreadableRequest("invalid request: Host is not a valid hostname or address")
    return HeaderFields(
        headers,
        HeaderCache(CacheKeyHeaders(headers)),
        content_length=None,
        has_body="Transfer-Encoding" in headers,
        has_host="Host" in headers,
        expects_continue=headers.get("Expect", "").lower() == "100-continue",
        names_connection="Connection" in headers or "Proxy-Connection" in headers,
    )


_cached_steady_fields = lru_cache(maxsize=128)(_steady_fields)


def _with_lines(headers: CIMultiDict[str], lines: Iterable[Line]) -> CIMultiDict[str]:
    for raw_name, raw_value in lines:
        name = raw_name.decode()
        value = raw_value.rstrip(b" \t").decode("utf-8", "surrogateescape")
        if name not in headers:
            headers[name] = value
        elif name.lower() in _UNIQUE_HEADERS:
            raise UnreadableRequest(f"invalid request: duplicate {name} header")
        else:
            headers[name] += f", {value}"
    return headers


def check_head_size(target: bytearray, lines: list[Line], size_bytes: int) -> None:
    """Check the size limits of a request head, of which `size_bytes` have arrived so far.

    Raises:
        UnreadableRequest: it is too large.
    """
    if size_bytes > HEAD_BYTES_MAX:
        check_target_length(target)
        raise UnreadableRequest(
            f"request line and headers must not exceed {HEAD_BYTES_MAX} bytes", 431
        )
    if len(lines) > HEADERS_MAX:
        raise UnreadableRequest(f"request must not have more than {HEADERS_MAX} headers")


def check_target_length(target: bytearray) -> None:
    """Check the length of a request's path and query.

    Raises:
        UnreadableRequest: they are too long.
    """
    if len(target) > HEADER_LINE_BYTES_MAX:
        raise UnreadableRequest(
            f"path and query string must not exceed {HEADER_LINE_BYTES_MAX} bytes", 414
        )


def check_header_line_sizes(lines: list[Line]) -> None:
    """Check the header lines of a whole head.

    Raises:
        UnreadableRequest: a line is too long.
    """
    for name, value in lines:
        if (size_bytes := len(name) + len(value)) > HEADER_LINE_BYTES_MAX:
            raise UnreadableRequest(
                f"header line must not exceed {HEADER_LINE_BYTES_MAX} bytes, got {size_bytes}"
            )


def require_http_1_0_body_length(method: bytes, fields: HeaderFields) -> None:
    """Refuse an HTTP/1.0 write whose body has no declared length (RFC 1945, 7.2.2).

    The parser would treat such a body as empty. A request without `Content-Type` is allowed, since
    it stores no value and may really have no body.

    Raises:
        UnreadableRequest: it has content of an unknown length.
    """
    has_content = method in (b"PUT", b"POST") and "Content-Type" in fields.headers
    if has_content and fields.content_length is None and not fields.has_body:
        raise UnreadableRequest(
            "an HTTP/1.0 PUT or POST requires Content-Length, even if the body is empty", 411
        )


def with_host_from_url(target: str, lines: list[Line]) -> tuple[Line, ...]:
    """The header lines of a request whose target is a full URL, with the URL's host as `Host`.

    RFC 9112, 3.2.2.

    Raises:
        UnreadableRequest: the target is neither a path nor a URL.
    """
    try:
        host = urlsplit(target).netloc.encode()
    except ValueError:
        raise UnreadableRequest("invalid request: target is not a valid URL") from None
    return tuple((name, host if host and name.lower() == b"host" else old) for name, old in lines)


class LargeHeadBudget:
    """Counts the memory of large request heads, from their arrival until they are answered.

    Attributes:
        held_bytes: on all connections.
    """

    def __init__(self) -> None:
        self.held_bytes = 0

    def reserve(self, size_bytes: int) -> None:
        """Reserve memory for a request's request line and headers.

        Raises:
            Overloaded: the limit would be exceeded; nothing was reserved.
        """
        if self.held_bytes + size_bytes > HEADS_BYTES_MAX:
            raise Overloaded(
                f"pending request headers exceed the memory limit of {HEADS_BYTES_MAX} bytes"
            )
        self.held_bytes += size_bytes

    def release(self, size_bytes: int) -> None:
        """Release the memory that `reserve` counted for a request."""
        self.held_bytes -= size_bytes

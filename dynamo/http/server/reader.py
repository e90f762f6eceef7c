"""Turns the bytes of one connection into requests. httptools (llhttp) decides what is valid HTTP.

httptools has no bounds and reports no positions. So it gets its input in slices, and bounds are
checked between them; they are exact to within one slice. Parsing stops while a request waits for
its turn or a body for its handler, since bytes take less memory than the objects made of them.
"""

from collections.abc import Callable
from typing import Final

import httptools

from dynamo.core.support.deadline_headers import DEADLINE_HEADER
from dynamo.errors import RequestError
from dynamo.http.body import NO_BODY, ArrivingBody
from dynamo.http.flow.checksums import checksum_trailers
from dynamo.http.header_cache import DECLARED_NAMES, DECLARED_PREFIXES
from dynamo.http.request import HttpRequest
from dynamo.http.server.heads import (
    CACHED_LINES_MAX,
    HEAD_BYTES_COMMON,
    LINE_BYTES,
    LargeHeadBudget,
    Line,
    PartialRequestHead,
    UnknownMethod,
    UnreadableRequest,
    check_head_size,
    check_header_line_sizes,
    check_target_length,
    decode_header_fields,
    decode_header_fields_cached,
    decode_with_undeclared_lines,
    require_http_1_0_body_length,
    with_host_from_url,
)

SLICE_BYTES: Final = 4096

BODY_AHEAD_BYTES: Final = 64 * 1024
"""How much of a body is parsed before its handler reads it."""

_DEADLINE: Final = DEADLINE_HEADER.lower().encode()


class RequestReader:
    """Parses the requests of one connection.

    Attributes:
        requests: the requests whose head is complete, in order. The connection takes them from
            here.
        arriving_body: the body of the newest request, while incomplete. It stays set after an
            `error`.
        unparsed: buffered input, which the next `feed` parses first.
        error: why nothing after `requests` can be read.
        is_between_requests: whether the parser has seen nothing of the next request.
    """

    __slots__ = (
        "_body_left_bytes",
        "_deadline_text",
        "_failed_head",
        "_has_undeclared_lines",
        "_head_bytes",
        "_head_ended",
        "_heads",
        "_held_bytes",
        "_lines",
        "_on_body_wanted",
        "_parser",
        "_skipped_framing",
        "_target",
        "arriving_body",
        "error",
        "is_between_requests",
        "on_url",
        "requests",
        "unparsed",
    )

    def __init__(self, heads: LargeHeadBudget, on_wanted: Callable[[], None]) -> None:
        """`on_wanted` is called when a handler needs more of the body that is arriving."""
        self.requests: list[HttpRequest] = []
        self.arriving_body: ArrivingBody | None = None
        self.unparsed = b""
        self.error: RequestError | None = None
        self.is_between_requests = True
        self._heads = heads
        self._on_body_wanted = on_wanted
        self._target = bytearray()
        self.on_url = self._target.extend  # called by the parser
        self._parser: httptools.HttpRequestParser | None = httptools.HttpRequestParser(self)
        self._lines: list[Line] = []
        self._has_undeclared_lines = False
        self._deadline_text: bytes | None = None
        self._head_ended = False  # all header lines of the request are in `_lines`
        self._failed_head = PartialRequestHead()
        # Bytes parsed since the end of the last request's headers, or since the last body piece.
        # So the size limit for headers also bounds the trailers of a chunked body.
        self._head_bytes = 0
        self._held_bytes = 0  # reserved in `heads` for the current head
        self._body_left_bytes = 0  # 0 if the body has no Content-Length
        self._skipped_framing = b""  # body framing headers of an `Upgrade` request

    def has_unprocessed_input(self) -> bool:
        """Whether any part of a request has been received, but not taken by the connection."""
        return bool(self.requests or self.unparsed) or not self.is_between_requests

    def feed(self, data: bytes) -> None:
        """Parse `unparsed` and then `data`, until a request or body waits for its handler."""
        data = self.unparsed + data
        at = 0
        end = len(data)
        while at < end and not self.requests and self._parser is not None:
            size = SLICE_BYTES
            if self.arriving_body is not None:
                if self.arriving_body.unread_bytes >= BODY_AHEAD_BYTES:
                    break
                size = max(size, self._body_left_bytes)
            piece = data[at : at + size] if at or end > size else data
            self._head_bytes += len(piece)
            try:
                try:
                    self._parser.feed_data(piece)
                except httptools.HttpParserUpgrade as upgrade:
                    size = upgrade.args[0]
                    self._decline_upgrade()
                if self._head_bytes or self._lines:
                    self._hold_head()
            except (httptools.HttpParserError, RequestError) as error:
                self._fail(_error_reason(error))
            at += size
        self.unparsed = b"" if at >= end or self._parser is None else data[at:]

    def next_request_head(self) -> PartialRequestHead:
        """The method, `Origin` and path of the next request, as far as they could be read."""
        return _head_of(self.requests[0]) if self.requests else self._failed_head

    def close(self) -> None:
        """Drop the queued requests and buffered input, and ignore further input."""
        self._stop_parsing()
        self.arriving_body = None
        while self.requests:
            self._heads.release(self.requests.pop().large_head_bytes)

    def _stop_parsing(self) -> None:
        self._parser = None
        self._on_body_wanted = _do_nothing  # breaks the reference cycle with the connection
        self.unparsed = b""
        self._target.clear()
        self._drop_lines()

    def _fail(self, error: RequestError) -> None:
        self.error = error
        if self.arriving_body is None:
            self._failed_head = self._arriving_head()
        else:
            self.arriving_body.is_broken = True
            self.arriving_body.wake()
            if self.requests:  # the request with the broken body is still queued, so drop it
                self._failed_head = _head_of(self.requests[-1])
                self._heads.release(self.requests.pop().large_head_bytes)
        self._stop_parsing()

    def _arriving_head(self) -> PartialRequestHead:
        if self._parser is None or not self._target:
            return PartialRequestHead()
        origins = (value for name, value in self._lines if name.lower() == b"origin")
        origin = next(origins, b"" if self._head_ended else None)
        return PartialRequestHead(
            self._parser.get_method().decode(),
            None if origin is None else origin.rstrip(b" \t").decode("utf-8", "surrogateescape"),
            self._target[:SLICE_BYTES].decode("utf-8", "surrogateescape"),
        )

    def _hold_head(self) -> None:
        """Check the size of the arriving request head, and reserve memory for it if it is large."""
        check_head_size(self._target, self._lines, self._head_bytes)
        memory_bytes = self._head_bytes + LINE_BYTES * len(self._lines)
        if memory_bytes > HEAD_BYTES_COMMON:
            self._heads.reserve(memory_bytes - self._held_bytes)
            self._held_bytes = memory_bytes

    def _drop_lines(self) -> None:
        self._lines.clear()
        self._heads.release(self._held_bytes)
        self._head_bytes = self._held_bytes = 0

    def _decline_upgrade(self) -> None:
        """Ignore an `Upgrade` header, and continue with HTTP/1.1.

        httptools skips the body of such a request, which Java's client and `curl --http2` send. So
        a new parser is fed a dummy head with the same framing headers, and then reads that body.
        """
        self._parser = httptools.HttpRequestParser(self)
        if framing := self._skipped_framing:
            self._parser.feed_data(b"PUT / HTTP/1.1\r\n%b\r\n" % framing)

    # -- called by the parser --------------------------------------------------------------------

    def on_message_begin(self) -> None:
        self.is_between_requests = self._head_ended = self._has_undeclared_lines = False
        self._deadline_text = None

    def on_header(self, name: bytes, value: bytes) -> None:
        lowercase = name.lower()
        if lowercase in DECLARED_NAMES:
            self._lines.append((name, value))
        elif lowercase != _DEADLINE:  # the deadline differs in every request, so it is kept apart
            self._lines.append((name, value))
            if not lowercase.startswith(DECLARED_PREFIXES):
                self._has_undeclared_lines = True
        elif self._deadline_text is None:
            self._deadline_text = value.rstrip(b" \t")
        else:
            self._deadline_text += b", " + value

    def on_headers_complete(self) -> None:
        parser = self._parser
        lines = self._lines
        assert parser is not None
        self._head_ended = True
        if self._skipped_framing:
            self._skipped_framing = b""
            self._target.clear()
            lines.clear()
            return
        if self._head_bytes <= SLICE_BYTES and len(lines) <= CACHED_LINES_MAX:
            if self._has_undeclared_lines:
                fields = decode_with_undeclared_lines(lines)
            else:
                fields = decode_header_fields_cached(tuple(lines))
        else:
            # Checked only after all headers, so that the error's CORS headers can use `Origin`.
            check_target_length(self._target)
            self._hold_head()
            check_header_line_sizes(lines)
            fields = decode_header_fields(tuple(lines))
        target = self._target.decode("utf-8", "surrogateescape")
        if target[0] != "/":
            fields = decode_header_fields(with_host_from_url(target, lines))
        keeps_alive = parser.should_keep_alive()
        # `get_http_version` is slow. Keep-alive without a Connection header implies HTTP/1.1.
        may_be_old = fields.names_connection or not keeps_alive
        is_http_1_0 = may_be_old and parser.get_http_version() < "1.1"
        if not fields.has_host and not is_http_1_0:
            raise UnreadableRequest("invalid request: missing Host header")
        if is_http_1_0:
            require_http_1_0_body_length(parser.get_method(), fields)
        body = NO_BODY
        if fields.has_body or fields.expects_continue:
            expects_continue = fields.expects_continue and not is_http_1_0
            body = self.arriving_body = ArrivingBody(self._on_body_wanted, expects_continue)
            self._body_left_bytes = fields.content_length or 0
            if is_http_1_0 and fields.content_length is None:
                keeps_alive = False  # a proxy may not have understood the chunks (RFC 9112, 6.1)
            if parser.should_upgrade():
                self._skipped_framing = _framing_headers(lines)
        self.requests.append(
            HttpRequest(
                parser.get_method().decode(),
                target,
                fields.headers,
                fields.derived,
                body,
                fields.content_length,
                keeps_alive,
                is_http_1_0,
                self._held_bytes,
                self._deadline_text,
                fields.has_attempt,
            )
        )
        lines.clear()
        self._target.clear()
        self._head_bytes = self._held_bytes = 0

    def on_body(self, piece: bytes) -> None:
        body = self.arriving_body
        assert body is not None
        body.unread.append(piece)
        body.unread_bytes += len(piece)
        self._body_left_bytes -= len(piece)
        self._head_bytes = 0
        if body.is_wanted:
            body.wake()

    def on_message_complete(self) -> None:
        self.is_between_requests = True
        if (body := self.arriving_body) is not None and not self._skipped_framing:
            self.arriving_body = None
            body.is_whole = True
            if body.is_wanted:
                body.wake()
            if self._lines or self._held_bytes:  # the trailers of a chunked body
                body.trailers = checksum_trailers(self._lines)
                self._drop_lines()


def _head_of(request: HttpRequest) -> PartialRequestHead:
    return PartialRequestHead(request.method, request.headers.get("Origin", ""), request.raw_path)


def _do_nothing() -> None:
    pass


def _framing_headers(lines: list[Line]) -> bytes:
    """The header lines that say where a body ends."""
    names = (b"content-length", b"transfer-encoding")
    return b"".join([b"%b: %b\r\n" % line for line in lines if line[0].lower() in names])


def _error_reason(error: BaseException) -> RequestError:
    """What the client is told about an error of the parser or of its callbacks."""
    if isinstance(error, httptools.HttpParserCallbackError):
        error = error.__context__ or error
    if isinstance(error, RequestError):
        return error.with_traceback(None)  # the traceback would keep the input in memory
    if isinstance(error, httptools.HttpParserInvalidMethodError):
        return UnknownMethod()
    return UnreadableRequest(f"invalid request: {error}")

"""Answers of handlers: status, header lines and body, or a stream of chunks. Pure.

Header lines are text, not a dictionary: most answers have the same six headers, and a dictionary of
them costs more than the rest of the work for a request.
"""

from collections.abc import AsyncGenerator
from http import HTTPStatus
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from dynamo.core.support.error_codes import DEFAULT_CODES, EXPLANATION_HEADER, ErrorCode


class HttpReply(Struct, frozen=True, gc=False):
    """A whole answer.

    Attributes:
        head: header lines, each with its CRLF, except `Content-Length`, `Date` and `Connection`.
            Bytes that are not UTF-8 appear as lone surrogates (`surrogateescape`).
        body: for HEAD only its length is sent.
        close: whether the connection is closed after it.
        code: the error code, if it is not the default for the status.
        omitted_bytes: the length of the body that a response to HEAD has left out, if any.
    """

    status: int
    head: str = ""
    body: bytes = b""
    close: bool = False
    code: ErrorCode | None = None
    omitted_bytes: int = 0

    @property
    def error_code(self) -> ErrorCode:
        """The code of a response whose status is 400 or higher."""
        return self.code or DEFAULT_CODES[self.status]

    def with_lines(self, lines: str) -> "HttpReply":
        """The reply with further header lines."""
        return replace(self, head=self.head + lines)


class StreamedReply(NamedTuple):
    """An answer of unknown length. Its status is 200, even if it fails later.

    Attributes:
        is_long_lived: thousands may be open at once, so it keeps no compressor or request headers.
    """

    head: str
    chunks: AsyncGenerator[bytes, None]
    is_long_lived: bool = False


VARY = "Vary: Accept-Encoding\r\n"
VARY_SIBLINGS = "Vary: Accept, Accept-Encoding\r\n"
PLAIN = "Content-Type: text/plain\r\n"
HTML = "Content-Type: text/html\r\n"
JSON = "Content-Type: application/json\r\n"
RETRY = "Retry-After: 1\r\n"


def text_reply(status: int, message: str) -> HttpReply:
    """An answer in plain text."""
    return HttpReply(status, PLAIN, message.encode("utf-8", "surrogateescape"))


def coded_reply(code: ErrorCode, message: str) -> HttpReply:
    """A plain text error response with this code and its status."""
    return replace(text_reply(code.status, message), code=code)


def explanation_line(explanation: str) -> str:
    """The header line that tells a person what to do about a response."""
    return f"{EXPLANATION_HEADER}: {explanation}\r\n"


def html_status_reply(status: int, head: str = "", *, details: str = "") -> HttpReply:
    """An HTML page with the phrase of the status, followed by `details`, which is not escaped."""
    phrase = HTTPStatus(status).phrase
    body = (
        f"<html><head><title>{status} {phrase}</title></head>"
        f"<body><h1>{phrase}</h1>{details}</body></html>"
    )
    return HttpReply(status, HTML + head, body.encode())


async def as_awaitable(reply: HttpReply) -> HttpReply:
    """Wrap a finished reply in an awaitable."""
    return reply


def receipt_line(receipt: str) -> str:
    """The header line with an encoded receipt: the trace of what each replica did."""
    return f"X-Dynamo-Replicas: {receipt}\r\n"


STAND_IN_LINE: Final = "X-Dynamo-Primaries: 0\r\n"


def with_stand_in_header(reply: HttpReply, applies: bool = True) -> HttpReply:
    """Add the header `X-Dynamo-Primaries: 0` (only stand-ins answered) if `applies` is true."""
    return reply.with_lines(STAND_IN_LINE) if applies and STAND_IN_LINE not in reply.head else reply


STATUS_LINES: Final = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n" for status in HTTPStatus
}


NO_PATH = html_status_reply(404)
NO_BUCKET_TYPE = replace(NO_PATH, code=ErrorCode.UNKNOWN_BUCKET_TYPE)
NO_SIBLING = replace(NO_PATH, code=ErrorCode.UNKNOWN_SIBLING)
NOT_ACCEPTABLE = html_status_reply(406)
CONFLICT = html_status_reply(409)
PRECONDITION_FAILED = html_status_reply(412)
UNSUPPORTED_MEDIA_TYPE = html_status_reply(
    415, explanation_line("send the header Content-Type: application/json")
)
NOT_IMPLEMENTED = html_status_reply(501)

NOT_FOUND = coded_reply(ErrorCode.NOT_FOUND, "not found\n")

# These have no body but a Content-Type, because Riak's clients always read that header.
DELETED = HttpReply(204, HTML + VARY)
CHANGED = HttpReply(204, JSON + VARY)

"""Translates the store's errors into HTTP answers. Pure.

Each 503 has `Retry-After`. The answer to a failed write has two headers more: `X-Dynamo-Acks`, how
many nodes are known to have stored it, and `X-Dynamo-Definite`, whether it certainly had no effect.
The first line of the text is Riak's, because clients match on it. Further lines give the reason, if
it is known, explain a missed quorum, and say whether the write may still take effect.
"""

import math
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from dynamo.core.support.error_codes import ErrorCode
from dynamo.errors import (
    AccessRefused,
    AttemptRejected,
    BadRequest,
    CodecError,
    ConditionFailed,
    DeadlineExceeded,
    DynamoError,
    IdempotencyKeyReused,
    InsecureConnection,
    LevelTooLow,
    NotLoggedIn,
    NotPresent,
    NotReady,
    ObjectTooLarge,
    OutOfSpace,
    Overloaded,
    QuorumError,
    QuorumTooLarge,
    RequestError,
    TimeoutWithCause,
    TooManyRequests,
    TooManySiblings,
    UnknownBucketType,
    UnknownUser,
)
from dynamo.http.deadlines import DeadlinePassed
from dynamo.http.reply import (
    CONFLICT,
    HTML,
    PLAIN,
    PRECONDITION_FAILED,
    RETRY,
    HttpReply,
    coded_reply,
    explanation_line,
    receipt_line,
    text_reply,
    with_stand_in_header,
)

WRITING: Final = frozenset({"PUT", "POST", "DELETE"})

_HTML_QUORUM_ERRORS: Final = frozenset({"PW", "node_confirms"})
"""When a DELETE fails one of these quorums, Riak sends the error as `text/html`."""

_QUORUM_TOO_LARGE_HEADERS: Final = {"PUT": PLAIN, "POST": PLAIN, "DELETE": HTML}
"""Riak's content types for the error "quorum above `n_val`", by method.

Reads get no such header.
"""

_CHALLENGE: Final = 'WWW-Authenticate: Basic realm="Riak"\r\n'

_EXPLAINED_IN_BODY: Final = frozenset({"R", "W", "DW"})
"""For the other quorums, the whole body matches Riak's, so only a header has the explanation."""

_CODES: Final[Mapping[type, ErrorCode]] = {
    DynamoError: ErrorCode.INTERNAL_ERROR,
    CodecError: ErrorCode.UNDECODABLE_DATA,
    RequestError: ErrorCode.UNAVAILABLE,
    BadRequest: ErrorCode.BAD_REQUEST,
    UnknownBucketType: ErrorCode.UNKNOWN_BUCKET_TYPE,
    UnknownUser: ErrorCode.UNKNOWN_USER,
    QuorumTooLarge: ErrorCode.QUORUM_TOO_LARGE,
    NotPresent: ErrorCode.NOT_PRESENT,
    IdempotencyKeyReused: ErrorCode.IDEMPOTENCY_KEY_REUSED,
    ObjectTooLarge: ErrorCode.TOO_LARGE,
    TooManySiblings: ErrorCode.TOO_MANY_SIBLINGS,
    LevelTooLow: ErrorCode.LEVEL_TOO_LOW,
    NotReady: ErrorCode.NOT_READY,
    Overloaded: ErrorCode.OVERLOADED,
    QuorumError: ErrorCode.QUORUM_NOT_MET,
    OutOfSpace: ErrorCode.OUT_OF_SPACE,
    DeadlineExceeded: ErrorCode.TIMEOUT,
    TimeoutWithCause: ErrorCode.UNAVAILABLE,  # clients show no message for `TIMEOUT`
    DeadlinePassed: ErrorCode.DEADLINE_PASSED,
}
"""An error has the code, and therefore the status, of its nearest base class in this table."""

_NEEDS_TLS: Final = (
    "Security is enabled and Riak does not accept credentials over HTTP. Try HTTPS instead."
)


def reply_for_error(error: DynamoError, method: str) -> HttpReply:
    """The answer to a request that ended with `error`."""
    reply = _render_error(error, method)
    if isinstance(error, RequestError) and error.explanation:
        return reply.with_lines(explanation_line(error.explanation))
    return reply


def _code_of(error: DynamoError) -> ErrorCode:
    code = next(_CODES[kind] for kind in type(error).__mro__ if kind in _CODES)
    if code in (ErrorCode.BAD_REQUEST, ErrorCode.TOO_MANY_SIBLINGS) and not error.definite:
        return ErrorCode.UNAVAILABLE  # a 400 would tell the client that the request had no effect
    return code


def _message_of(error: DynamoError) -> str:
    if isinstance(error, QuorumError):
        explanation = error.explanation if error.what in _EXPLAINED_IN_BODY else ""
        return "".join(f"{line}\n" for line in (error.args[0], error.reason, explanation) if line)
    if isinstance(error, UnknownBucketType):
        return str(error)
    return f"{error}\n" if isinstance(error, RequestError | CodecError) else f"Error:\n{error}\n"


def _render_error(error: DynamoError, method: str) -> HttpReply:
    message = _message_of(error)
    if isinstance(error, AccessRefused):
        return with_retry_headers(method, _access_refused(error), error)
    if isinstance(error, ConditionFailed):
        refusal = CONFLICT if error.is_modified else PRECONDITION_FAILED
        if error.is_consistent:  # the client may have sent no condition, so give it the reason
            refusal = text_reply(refusal.status, message)
        if error.receipt:
            refusal = refusal.with_lines(receipt_line(error.receipt))
        return with_stand_in_header(refusal, error.is_from_stand_ins)
    reply = coded_reply(_code_of(error), message)
    if isinstance(error, NotPresent):
        return with_stand_in_header(reply, error.is_from_stand_ins)
    if isinstance(error, QuorumTooLarge):
        return replace(reply, head=_QUORUM_TOO_LARGE_HEADERS.get(method, ""))
    if isinstance(error, BadRequest) and reply.status < 500:
        return reply
    if type(error) is QuorumError and error.what in _HTML_QUORUM_ERRORS and method == "DELETE":
        reply = replace(reply, head=HTML)
    return with_retry_headers(method, reply, error)


def rejected_attempt_reply(error: AttemptRejected, now_ms: int, *, definite: bool) -> HttpReply:
    """The response to a rejected attempt. `definite` must cover every copy of the request."""
    remedy = (
        "if this write may have been sent before, read the key to find out whether it took effect;"
        " otherwise use a new idempotency key, based on the time in X-Dynamo-Time"
    )
    head = f"{PLAIN}X-Dynamo-Time: {now_ms}\r\n"
    head += f"X-Dynamo-Acks: 0\r\nX-Dynamo-Definite: {str(definite).lower()}\r\n"
    if error.receipt:
        head += receipt_line(error.receipt)
    message = f"attempt rejected: {error}\n{remedy}\n"
    return replace(coded_reply(ErrorCode.ATTEMPT_REJECTED, message), head=head)


def _access_refused(error: AccessRefused) -> HttpReply:
    """The refusal with Riak's status and text. Riak has no rate limits, and so no 429."""
    match error:
        case InsecureConnection():
            return text_reply(426, _NEEDS_TLS)
        case NotLoggedIn():
            return HttpReply(401, PLAIN + _CHALLENGE, f"{error}\n".encode())
        case TooManyRequests(retry_after_s=wait_s):
            return HttpReply(
                429, f"{PLAIN}Retry-After: {math.ceil(wait_s)}\r\n", f"{error}\n".encode()
            )
    return text_reply(403, str(error))


def without_auth_challenge(reply: HttpReply) -> HttpReply:
    """A 401 without `WWW-Authenticate`, so that the browser shows no login dialog of its own."""
    return replace(reply, head=reply.head.replace(_CHALLENGE, ""))


def with_retry_headers(method: str, reply: HttpReply, error: DynamoError | None) -> HttpReply:
    """`reply` with the headers that tell a client whether and when to try again."""
    head = reply.head
    body = reply.body
    if reply.status == 503:
        head += RETRY
    if method in WRITING:
        definite = reply.status == 503 if error is None else error.definite
        acks = error.acks if isinstance(error, RequestError) else 0
        head += f"X-Dynamo-Acks: {acks}\r\nX-Dynamo-Definite: {str(definite).lower()}\r\n"
        if reply.status in (503, 507) and not definite:
            body += _unknown_outcome_text(acks)
    if error is not None and error.receipt:
        head += receipt_line(error.receipt)
    return replace(reply, head=head, body=body)


def _unknown_outcome_text(acks: int) -> bytes:
    """The text about a failed write that may still take effect."""
    nodes = {0: "an unknown number of nodes", 1: "1 node"}.get(acks, f"{acks} nodes")
    # Clients recognize this line by its first two words.
    return f"stored by {nodes}; it may still take effect\n".encode()

"""Translates the store's errors into HTTP answers. Pure.

    BadRequest            400    the request is wrong
    UnknownBucketType     404
    ConditionFailed       412    or 409 for `X-Riak-If-Not-Modified`
    NotPresent            412
    ObjectTooLarge        413
    AttemptRejected       409
    IdempotencyKeyReused  422
    AccessRefused         401, 403, 426 or 429
    LevelTooLow           409    the cluster has to be upgraded first
    NotReady              503    this node has not joined yet
    Overloaded            503    a limit was reached
    QuorumError           503    too few replicas
    OutOfSpace            507    too few of them have free space
    DeadlineExceeded      503    the time ran out
    other RequestErrors   503    the outcome is unknown; so is that of a BadRequest which is not
                                 definite
    CodecError            503    a replica holds data that cannot be decoded
    all others            500    a fault of the store

Each 503 has `Retry-After`. The answer to a failed write has two headers more: `X-Dynamo-Acks`, how
many nodes are known to have stored it, and `X-Dynamo-Definite`, whether it certainly had no effect.
The first line of the text is Riak's, because clients match on it. Further lines give the reason, if
it is known, and say whether the write may still take effect.
"""

import math
from typing import Final

from dynamo.errors import (
    AccessRefused,
    AttemptRejected,
    BadRequest,
    CodecError,
    ConditionFailed,
    DynamoError,
    IdempotencyKeyReused,
    InsecureConnection,
    LevelTooLow,
    NotLoggedIn,
    NotPresent,
    ObjectTooLarge,
    OutOfSpace,
    QuorumError,
    QuorumTooLarge,
    RequestError,
    TooManyRequests,
    UnknownBucketType,
    UnknownUser,
)
from dynamo.http.reply import (
    CONFLICT,
    HTML,
    PLAIN,
    PRECONDITION_FAILED,
    RETRY,
    HttpReply,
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

_DW_REMEDY: Final = (
    "the higher of w and dw applies; to require fewer nodes, lower both (for example, w=1&dw=1)\n"
)

_NEEDS_TLS: Final = (
    "Security is enabled and Riak does not accept credentials over HTTP. Try HTTPS instead."
)


def reply_for_error(error: DynamoError, method: str) -> HttpReply:
    """The answer to a request that ended with `error`."""
    message = f"{error}\n"
    if isinstance(error, QuorumError) and error.reason:
        message = f"{error.args[0]}\n{error.reason}\n"
    if type(error) is QuorumError and error.what == "DW":
        message += _DW_REMEDY
    if isinstance(error, UnknownBucketType):
        return text_reply(404, str(error))
    if isinstance(error, UnknownUser):
        return text_reply(404, message)
    if isinstance(error, AccessRefused):
        return with_retry_headers(method, _access_refused(error), error)
    if isinstance(error, ConditionFailed):
        refusal = CONFLICT if error.is_modified else PRECONDITION_FAILED
        if error.is_consistent:  # the client may have sent no condition, so give it the reason
            refusal = text_reply(refusal.status, message)
        if error.receipt:
            refusal = refusal._replace(head=refusal.head + receipt_line(error.receipt))
        return with_stand_in_header(refusal, error.is_from_stand_ins)
    if isinstance(error, NotPresent):
        return with_stand_in_header(text_reply(412, message), error.is_from_stand_ins)
    if isinstance(error, IdempotencyKeyReused):
        return text_reply(422, message)
    if isinstance(error, ObjectTooLarge):
        return text_reply(413, message)
    if isinstance(error, QuorumTooLarge):
        return text_reply(400, message)._replace(head=_QUORUM_TOO_LARGE_HEADERS.get(method, ""))
    if isinstance(error, BadRequest) and error.definite:
        return text_reply(400, message)
    if isinstance(error, LevelTooLow):
        return with_retry_headers(method, text_reply(409, message), error)
    if isinstance(error, OutOfSpace):
        return with_retry_headers(method, text_reply(507, message), error)
    if isinstance(error, RequestError):
        reply = text_reply(503, message)
        if (
            isinstance(error, QuorumError)
            and error.what in _HTML_QUORUM_ERRORS
            and method == "DELETE"
        ):
            reply = reply._replace(head=HTML)
        return with_retry_headers(method, reply, error)
    if isinstance(error, CodecError):
        return with_retry_headers(method, text_reply(503, message), error)
    return with_retry_headers(method, text_reply(500, f"Error:\n{message}"), error)


def rejected_attempt_reply(error: AttemptRejected, now_ms: int) -> HttpReply:
    """The response to a rejected attempt. It is never definite, as any request may be a copy."""
    remedy = (
        "if this write may have been sent before, read the key to find out whether it took effect;"
        " otherwise use a new idempotency key, based on the time in X-Dynamo-Time"
    )
    head = f"{PLAIN}X-Dynamo-Time: {now_ms}\r\n"
    head += "X-Dynamo-Acks: 0\r\nX-Dynamo-Definite: false\r\n"
    if error.receipt:
        head += receipt_line(error.receipt)
    return text_reply(409, f"attempt rejected: {error}\n{remedy}\n")._replace(head=head)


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
    return reply._replace(head=reply.head.replace(_CHALLENGE, ""))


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
    return reply._replace(head=head, body=body)


def _unknown_outcome_text(acks: int) -> bytes:
    """The text about a failed write that may still take effect."""
    nodes = {0: "an unknown number of nodes", 1: "1 node"}.get(acks, f"{acks} nodes")
    # Clients recognize this line by its first two words.
    return f"stored by {nodes}; it may still take effect\n".encode()

"""Interprets the server's answers as values or errors. Pure.

The status alone is ambiguous. A 404 may mean a missing key (normal) or an unknown bucket type (an
error). A write that got a 503 may still have had an effect, unless the answer has
`X-Dynamo-Definite: true`.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NoReturn

from dynamo.client.codecs import NO_CODEC, Codec, T
from dynamo.client.errors import (
    BadAnswer,
    ClientError,
    ConditionFailed,
    Denied,
    RateLimited,
    Refused,
    RejectedAfterFreeze,
    Unavailable,
    unconfirmed_absence,
)
from dynamo.client.headers import (
    PRIMARIES,
    WARNING,
    parse_context,
    parse_ttl_s,
    parse_value,
)
from dynamo.client.multipart import boundary_of, split_parts
from dynamo.client.paths import Name
from dynamo.client.values import Found, Resolver
from dynamo.core.support.error_codes import ERROR_HEADER, EXPLANATION_HEADER, ErrorCode
from dynamo.core.support.warning_codes import WarningCode, parse_warning_codes
from dynamo.errors import (
    FREEZE_MARKER,
    DeadlineExceeded,
    QuorumError,
    RequestError,
    in_plain_words,
    out_of_space,
)

Json = None | bool | int | float | str | list["Json"] | dict[str, "Json"]
"""Any JSON value."""
JsonObject = dict[str, Json]
"""A JSON object, such as a report or a bucket's properties."""

GATEWAY_STATUSES = (502, 504)
"""Sent only by proxies, when a node fails or does not respond. A write may have been applied."""

_MAY_BE_RESENT = (
    "The outcome is unknown: the client or a proxy may have sent the request twice, and"
    " the first copy may have succeeded. Check the current state before you retry."
)

CODE = ERROR_HEADER.lower()
EXPLANATION = EXPLANATION_HEADER.lower()

_UNSATISFIED = re.compile(r"(R|PR|W|PW|DW|node_confirms)-value unsatisfied: (\d+)/(\d+)")
_TOO_FEW_REPLICAS = "too few replicas responded"
_COUNT = re.compile(r"\d{1,9}")
_TEXT_MAX = 300  # characters of the server's text in an error

_UNKNOWN_TYPE_REMEDY = (  # Riak's error does not say whether the type is missing or only inactive
    "the type does not exist or is not active yet: check `dynamo bucket-type list`, and run `dynamo"
    " bucket-type activate` after `create`"
)
_NEW_PARAMETER = b"does not support the query parameter plain_names:"
_UPGRADE_NODES = "the node runs release 0.15.0; upgrade all nodes first, and then the clients"
_REMEDIES = {
    401: "provide credentials with DYNAMO_USER and DYNAMO_PASSWORD, or with DYNAMO_LOGIN_FILE",
    403: "an administrator can allow it with `dynamo grant`",
    426: "use an https:// endpoint",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpAnswer:
    """One complete answer of a server.

    Attributes:
        headers: by name in lower case; repeated headers are joined by `, `.
        may_be_resent: the write may have been sent twice, so a failure is never definite.
    """

    status: int
    headers: Mapping[str, str]
    body: bytes
    may_be_resent: bool = False

    @property
    def warning_codes(self) -> frozenset[str]:
        """The codes in the `X-Dynamo-Warning` header."""
        if WARNING not in self.headers:
            return frozenset()
        return parse_warning_codes(self.headers[WARNING])


def error_code(answer: HttpAnswer) -> str | None:
    """The response's error code; None if it has none, as when a proxy reports the error."""
    return answer.headers.get(CODE) if answer.status >= 400 else None


def with_explanation(error: RequestError, answer: HttpAnswer) -> RequestError:
    """Add the response's explanation to `error`, also as a note for tracebacks and the CLI."""
    if explanation := answer.headers.get(EXPLANATION, "")[:_TEXT_MAX]:
        error.explanation = explanation
        error.add_note(explanation)
    return error


def error_of_5xx_answer(answer: HttpAnswer, *, read: bool) -> ClientError | RequestError | None:
    """The error for an answer with a status of 500 or more; None for others."""
    if answer.status < 500:
        return None
    code = error_code(answer)
    text = body_text(answer)
    is_trusted = answer.status not in GATEWAY_STATUSES and not answer.may_be_resent
    definite = read or (
        is_trusted and answer.headers.get("x-dynamo-definite", "").lower() == "true"
    )
    acks_text = answer.headers.get("x-dynamo-acks", "")
    acks = int(acks_text) if _COUNT.fullmatch(acks_text) else None
    reason, *more = text.split("\n")
    is_quorum_error = code in (ErrorCode.QUORUM_NOT_MET, ErrorCode.OUT_OF_SPACE)
    if is_quorum_error and (unsatisfied := _UNSATISFIED.fullmatch(reason)):
        what, got, needed = unsatisfied.groups()
        error = QuorumError(
            what, needed=int(needed), got=int(got), definite=definite, acks=acks or 0
        )
        # Drop the body's line "stored by ...": `acks` already has that count, from a header.
        error.reason = "\n".join(line for line in more if not line.startswith("stored by"))
        if code == ErrorCode.OUT_OF_SPACE:
            return in_plain_words(out_of_space(error, error.reason), error.reason)
        if error.reason:
            error.add_note(error.reason)
        error.explanation = answer.headers.get(EXPLANATION, "")[:_TEXT_MAX]
        return in_plain_words(error, error.explanation or _TOO_FEW_REPLICAS)
    if code == ErrorCode.TIMEOUT:
        return with_explanation(DeadlineExceeded(acks=acks or 0, definite=definite), answer)
    # Only the text tells a freeze from the other causes of `not-ready`, such as joining.
    kind = RejectedAfterFreeze if FREEZE_MARKER in text else Unavailable
    return kind(answer.status, text, acks=acks, definite=definite)


def parse_get_result(
    answer: HttpAnswer,
    *,
    read: bool,
    resolve: Resolver[T] | None,
    codec: Codec[T] = NO_CODEC,
    key: Name | None = None,
) -> Found[T]:
    """The result of a read, or of a write that returns the value.

    Raises:
        Refused: the server rejected the request.
        BadAnswer: malformed.
    """
    try:
        parts = _sibling_parts(answer)
        return Found(
            siblings=tuple(parse_value(*part) for part in parts),
            ttls_s=tuple(parse_ttl_s(headers) for headers, _ in parts),
            context=parse_context(answer.headers),
            etag=answer.headers.get("etag", "").strip('"') or None,
            reached_primary=has_reached_primary(answer),
            accepts_equal_siblings="x-dynamo-conflict-policy" not in answer.headers,
            resolve=resolve,
            codec=codec,
            key=key,
        )
    except BadAnswer as error:
        error.definite = read
        raise


def did_key_exist(answer: HttpAnswer) -> bool:
    """Whether a delete or a touch found a value.

    Raises:
        QuorumError: only stand-ins answered, and nothing was stored; the key may exist anyway.
        Refused: the server rejected the request.
        BadAnswer: malformed.
    """
    if is_not_found(answer):
        if not (has_reached_primary(answer) or WarningCode.NO_VALUE_FOUND in answer.warning_codes):
            raise unconfirmed_absence()
        return False
    expect_status(answer, 204, read=False)
    return not reports_no_value(answer.headers.get(WARNING, ""))


def reports_no_value(warnings: str) -> bool:
    """Whether the warnings of a successful delete say that it has not found a value to remove."""
    return bool(warnings) and WarningCode.NO_VALUE_FOUND in parse_warning_codes(warnings)


def is_not_found(answer: HttpAnswer) -> bool:
    """Whether the answer is a 404 for a missing key, not for an unknown bucket type or path."""
    return answer.status == 404 and error_code(answer) == ErrorCode.NOT_FOUND


def has_reached_primary(answer: HttpAnswer) -> bool:
    """Whether a primary of the key took part; False if only stand-in (fallback) nodes did."""
    return answer.headers.get(PRIMARIES) != "0"


def was_carried_out(answer: HttpAnswer) -> bool:
    """Whether the server carried out a request for a key. "Not found" counts as carried out."""
    return answer.status <= 300 or is_not_found(answer)


def expect_status(answer: HttpAnswer, *statuses: int, read: bool) -> None:
    """Check that the status is one of these.

    Raises:
        Refused: the server rejected the request.
        BadAnswer: any other status.
    """
    if answer.status in statuses:
        return
    try:
        _raise_for_status(answer, read=read)
    except Refused as error:
        if answer.may_be_resent and not isinstance(error, Denied):
            error.definite = False
            error.add_note(_MAY_BE_RESENT)
        raise


def _raise_for_status(answer: HttpAnswer, *, read: bool) -> NoReturn:
    if is_unknown_path(answer):
        raise Refused(
            404, "no such bucket type is active, or the endpoint does not support this path"
        )
    if answer.status == 404 and error_code(answer) == ErrorCode.UNKNOWN_BUCKET_TYPE:
        raise Refused(404, f"{body_text(answer)}; {_UNKNOWN_TYPE_REMEDY}")
    if answer.status in _REMEDIES:
        raise Denied(answer.status, f"{body_text(answer).rstrip('.')}; {_REMEDIES[answer.status]}")
    if answer.status == 412 or error_code(answer) == ErrorCode.MODIFIED:
        raise ConditionFailed
    if answer.status == 429:
        wait = answer.headers.get("retry-after", "")
        raise RateLimited(body_text(answer), float(wait) if _COUNT.fullmatch(wait) else 1.0)
    if answer.status == 400 and _NEW_PARAMETER in answer.body:
        raise Refused(400, _UPGRADE_NODES)
    if 400 <= answer.status < 500:
        raise with_explanation(Refused(answer.status, body_text(answer)), answer)
    raise BadAnswer(f"unexpected status {answer.status}: {body_text(answer)}", definite=read)


def parse_json_object(answer: HttpAnswer, *, read: bool = True) -> JsonObject:
    """The JSON object in an answer with status 200.

    Raises:
        Refused: the server rejected the request.
        BadAnswer: not a JSON object.
    """
    expect_status(answer, 200, read=read)
    try:
        parsed = json.loads(answer.body)
    except (ValueError, RecursionError) as error:
        raise BadAnswer(
            f"response is not valid JSON: {body_text(answer)}", definite=read
        ) from error
    if not isinstance(parsed, dict):
        raise BadAnswer(f"response is not a JSON object: {body_text(answer)}", definite=read)
    return parsed


def _sibling_parts(answer: HttpAnswer) -> Sequence[tuple[Mapping[str, str], bytes]]:
    """The headers and the body of each sibling."""
    if is_not_found(answer):
        return ()
    # 204: a write returned an empty value.
    expect_status(answer, 200, 204, 300, read=False)
    if "x-riak-vclock" not in answer.headers:
        raise BadAnswer(f"response is missing the X-Riak-Vclock header (status {answer.status})")
    if answer.status != 300:
        return [(answer.headers, answer.body)]
    boundary = boundary_of(answer.headers.get("content-type", ""))
    return list(split_parts(answer.body, boundary))


def is_unknown_path(answer: HttpAnswer) -> bool:
    """Whether the answer is a node's 404 page for a path or a bucket type that it does not know."""
    return answer.status == 404 and answer.headers.get("content-type") == "text/html"


def body_text(answer: HttpAnswer) -> str:
    """The start of the body, for an error message, without any copy of the explanation."""
    text = answer.body.decode("utf-8", "replace")
    if explanation := answer.headers.get(EXPLANATION):
        text = text.replace(f"\n{explanation}", "")
    return text.strip()[:_TEXT_MAX]

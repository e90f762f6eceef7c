"""Converts the error responses of the `versions` route to JSON. Pure.

A request can fail in the parser, in admission control, in the router or in its handler. Converting
the finished response gives all these errors one format, and keeps their statuses and headers.
"""

from typing import Final

import msgspec
from msgspec.structs import replace

from dynamo.core.support.error_codes import EXPLANATION_HEADER, ErrorCode
from dynamo.http.failures import WRITING
from dynamo.http.paths import PathTable, split_query
from dynamo.http.reply import HTML, JSON, PLAIN, HttpReply

VERSIONS_PATHS: Final = {
    "": "/buckets/{bucket}/keys/{key}/versions",
    "Typed": "/types/{bucket_type}/buckets/{bucket}/keys/{key}/versions",
}
"""The route's path in each URL style, under the style's name in OpenAPI operation ids."""

_PATH_TABLE: Final = PathTable(dict.fromkeys(VERSIONS_PATHS.values()))


class JsonError(msgspec.Struct, omit_defaults=True):
    """An error, in the same fields as a failed key of a bulk request."""

    code: str
    error: str
    definite: bool
    explanation: str | None = None
    acks: int | None = None
    retry_after_s: float | None = None


def has_json_errors(raw_path: str) -> bool:
    """Whether the errors of a request for this path are JSON."""
    if "/versions" not in raw_path:
        return False
    path = split_query(raw_path)[0]
    return _PATH_TABLE.resolve(path) is not None or _PATH_TABLE.has_empty_key(path)


def format_error_for_path(reply: HttpReply, method: str, raw_path: str) -> HttpReply:
    """Convert an error to JSON if its path requires that. Other responses are unchanged."""
    if reply.status < 400 or not has_json_errors(raw_path) or JSON in reply.head:
        return reply
    return as_json_error(reply, method)


def as_json_error(reply: HttpReply, method: str) -> HttpReply:
    """Convert an error in plain text or HTML to JSON."""
    head = JSON + reply.head.replace(PLAIN, "").replace(HTML, "")
    body = msgspec.json.encode(_describe_error(reply, method)) + b"\n"
    return replace(reply, head=head, body=body)


def _describe_error(reply: HttpReply, method: str) -> JsonError:
    headers = dict(line.split(": ", 1) for line in reply.head.split("\r\n") if line)
    code = reply.error_code
    message = code.description if HTML in reply.head else reply.body.decode("utf-8", "replace")
    is_rejection = reply.status < 500 or code is ErrorCode.NOT_IMPLEMENTED
    error = JsonError(code.value, message.strip(), definite=is_rejection or method not in WRITING)
    if "X-Dynamo-Definite" in headers:
        error.definite = headers["X-Dynamo-Definite"] == "true"
    if not error.definite:
        error.acks = int(headers.get("X-Dynamo-Acks", 0))
    if EXPLANATION_HEADER in headers:
        error.explanation = headers[EXPLANATION_HEADER]
        error.error = error.error.replace(f"\n{error.explanation}", "")
    if "Retry-After" in headers:
        error.retry_after_s = int(headers["Retry-After"])
    return error

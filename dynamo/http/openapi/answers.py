"""OpenAPI descriptions of responses: status, headers and body. Pure."""

from collections.abc import Mapping, Sequence
from typing import Final, cast

from dynamo.core.support.error_codes import ERROR_HEADER, EXPLANATION_HEADER, ErrorCode
from dynamo.http.epoch_header import EPOCH
from dynamo.http.openapi.parts import BASE64, TEXT, WHOLE, Json, component_ref, schema_ref

Answers = Mapping[str, Json]
"""OpenAPI responses by HTTP status."""

_HEADERS: Final[Mapping[str, tuple[str, Json]]] = {
    "X-Riak-Vclock": (
        "The causal context. Include it in a write to replace the values in this response.",
        BASE64,
    ),
    "X-Dynamo-Conflict-Policy": (
        "`causal` if these are siblings in a bucket with the default policy. They then come from"
        " concurrent writes, and are a conflict even if they are equal.",
        {"type": "string"},
    ),
    "X-Dynamo-Context": (
        "The causal context of a key that has no value or tombstone. Send it as `X-Riak-Vclock`. A"
        " delete with it removes nothing, and in a bucket with siblings, a put replaces nothing.",
        BASE64,
    ),
    "ETag": (
        "Identifies this version. A compressed response adds the suffix `-gzip`."
        " Conditions accept both forms.",
        {"type": "string", "pattern": '^".*"$'},
    ),
    "Last-Modified": ("The time at which the newest value was stored.", TEXT),
    "Link": ("The value's links, and a link to its bucket.", TEXT),
    "X-Riak-Deleted": ("The value has been deleted.", {"type": "string", "const": "true"}),
    "X-Dynamo-TTL": (
        "The number of seconds until the value expires. Omitted if it does not expire.",
        {"type": "number"},
    ),
    "X-Dynamo-Expired": ("The value has expired.", {"type": "string", "const": "true"}),
    "X-Dynamo-Session": (
        "The token for the session's next request. Sent only if the request included one.",
        TEXT,
    ),
    "X-Dynamo-Replicas": (
        "The request trace, with each replica's reply. Sent only with `trace=true`.",
        {
            "type": "string",
            "contentMediaType": "application/json",
            "contentSchema": schema_ref("Receipt"),
        },
    ),
    "X-Dynamo-Primaries": (
        "Sent only if no primary responded. The primaries may have values that the"
        " request did not see.",
        {"type": "string", "const": "0"},
    ),
    "X-Dynamo-Warning": (
        "The parameters, headers or properties that had no effect, separated by"
        " semicolons. Any response can include this header.",
        TEXT,
    ),
    EPOCH: (
        "The node's placement epoch. Sent with any status if a single-key request"
        " specified an older epoch.",
        WHOLE,
    ),
    ERROR_HEADER: (
        "The stable error code of every response with a status of 400 or higher, and of a failed"
        " listing that is not streamed.",
        {"type": "string", "enum": [code.value for code in ErrorCode]},
    ),
    EXPLANATION_HEADER: (
        "Advice about an error, such as a missed quorum or an invalid update of a data type, or"
        " about a list of sibling tags. The wording may change.",
        TEXT,
    ),
    "Vary": ("The request headers that the response depends on.", TEXT),
    "Location": ("The path of the new object.", {"type": "string", "pattern": "^/"}),
    "Content-Encoding": (
        "The encoding that was stored with the value, or `gzip` if the client accepts it.",
        TEXT,
    ),
    "Content-Range": ("The byte range that the response contains.", TEXT),
    "Accept-Ranges": ("Indicates that range requests are supported.", TEXT),
    "Retry-After": ("The number of seconds to wait before retrying.", WHOLE),
    "X-Dynamo-Time": ("The cluster time in Unix milliseconds, if an attempt was rejected.", WHOLE),
    "X-Dynamo-Acks": ("The number of nodes known to have stored the failed write.", WHOLE),
    "X-Dynamo-Definite": (
        "Whether the failed write is guaranteed to have had no effect.",
        {"type": "string", "enum": ["true", "false"]},
    ),
}

HEADERS: Final[Mapping[str, Json]] = {
    name: {"description": description, "schema": schema}
    for name, (description, schema) in _HEADERS.items()
}

RECEIPT: Final = "X-Dynamo-Replicas"
PRIMARIES: Final = "X-Dynamo-Primaries"
TTL: Final = "X-Dynamo-TTL"
OF_OBJECT: Final = (RECEIPT, EPOCH, "X-Dynamo-Session", "X-Dynamo-Warning")
SIBLINGS: Final = (
    "X-Riak-Vclock",
    "X-Dynamo-Conflict-Policy",
    "ETag",
    "Last-Modified",
    "Vary",
    TTL,
    PRIMARIES,
    *OF_OBJECT,
)
VERSION: Final = (*SIBLINGS, "Link", "Content-Encoding")


def content_map(**schemas: str) -> Json:
    """An OpenAPI content map from media types to schema names, given as in `text_plain="Text"`."""
    return {
        kind.replace("_", "/", 1): {"schema": schema_ref(schema)}
        for kind, schema in schemas.items()
    }


TEXT_BODY: Final = content_map(text_plain="Text")
PAGE_BODY: Final = content_map(text_html="Page")
JSON: Final = "application/json"
BINARY_BODY: Final[Json] = {
    "application/octet-stream": {"schema": {"type": "string", "format": "binary"}}
}
ANY: Final[Json] = {**BINARY_BODY, "*/*": {}}
"""A stored value of any media type. Code generators need the concrete type to return its bytes."""


def json_content(schema: str) -> Json:
    """A body in JSON."""
    return {JSON: {"schema": schema_ref(schema)}}


def response_object(
    description: str,
    content: Json | None = None,
    headers: Sequence[str] = (),
    links: Json | None = None,
) -> Json:
    """An OpenAPI response.

    Raises:
        KeyError: there is no description of one of the headers.
    """
    response: dict[str, object] = {"description": description}
    if headers:
        response["headers"] = {name: component_ref("headers", name, HEADERS) for name in headers}
    if content is not None:
        response["content"] = content
    if links is not None:
        response["links"] = links
    return response


def json_response(description: str, schema: str, *headers: str) -> Json:
    """A JSON response with `Vary` and these headers."""
    return response_object(description, json_content(schema), ("Vary", *headers))


def empty_response(description: str) -> Json:
    """An OpenAPI response without a body."""
    return response_object(description, None, ("Vary",))


def with_error_headers(response: Json) -> Json:
    """Add the headers of all errors to a response. The target of a reference already has them."""
    if "$ref" in response:
        return response
    names = (ERROR_HEADER, EXPLANATION_HEADER)
    added = {name: component_ref("headers", name, HEADERS) for name in names}
    return {**response, "headers": {**cast("Json", response.get("headers", {})), **added}}


_ERRORS: Final[Mapping[str, Json]] = {
    "BadRequest": response_object(
        "The request is invalid. The body describes each problem on a separate line.", TEXT_BODY
    ),
    "BadRead": response_object(
        "The request is invalid. The body describes each problem on a separate line."
    ),
    "BadDelete": response_object(
        "The request is invalid. The body describes each problem on a separate line.",
        {**TEXT_BODY, **PAGE_BODY},
    ),
    "Forbidden": response_object(
        "The user lacks a required grant. This status is also returned if"
        " `Sec-Fetch-Site`, `Origin` or `Referer` indicates a cross-site request, or if"
        " `Host` is not one of this node's names.",
        TEXT_BODY,
    ),
    "NotLoggedIn": response_object("The username or password is missing or incorrect.", TEXT_BODY),
    "UriTooLong": response_object("The path and query string are too long.", TEXT_BODY),
    "NeedsTls": response_object("Authentication from a remote machine requires HTTPS.", TEXT_BODY),
    "TooManyRequests": response_object(
        "The user has exceeded their rate limit, or there were too many failed login attempts.",
        TEXT_BODY,
        ("Retry-After",),
    ),
    "NoPath": response_object("The bucket type does not exist.", PAGE_BODY),
    "UnknownType": response_object("The bucket type does not exist.", TEXT_BODY),
    "NotFound": response_object(
        "The key or the bucket type does not exist. For a deleted key, the headers"
        " describe the tombstone.",
        {**TEXT_BODY, **PAGE_BODY},
        (
            "X-Riak-Deleted",
            "X-Dynamo-Expired",
            "X-Riak-Vclock",
            "X-Dynamo-Context",
            PRIMARIES,
            *OF_OBJECT,
        ),
    ),
    "NotAcceptable": response_object(
        "None of the available formats matches `Accept`.", {**TEXT_BODY, **PAGE_BODY}
    ),
    "BodyTooSlow": response_object("The request body did not arrive in time.", TEXT_BODY),
    "LevelTooLow": response_object(
        "The request requires a higher feature level. Run `dynamo cluster upgrade`.",
        TEXT_BODY,
        ("X-Dynamo-Acks", "X-Dynamo-Definite"),
    ),
    "NotUnmodified": response_object(
        "`X-Riak-If-Not-Modified` does not match the current context, an attempt of a retryable"
        " write was rejected, or the request requires `dynamo cluster upgrade`.",
        {**TEXT_BODY, **PAGE_BODY},
        ("X-Dynamo-Time", "X-Dynamo-Acks", "X-Dynamo-Definite", PRIMARIES, *OF_OBJECT),
    ),
    "NotRetryable": response_object(
        "`X-Dynamo-Attempt` is greater than 1, but this write cannot be retried.",
        TEXT_BODY,
        ("X-Dynamo-Time", "X-Dynamo-Acks", "X-Dynamo-Definite"),
    ),
    "TransactionRejected": response_object(
        "An attempt of a retryable transaction was rejected, or transactions require"
        " `dynamo cluster upgrade`.",
        TEXT_BODY,
        ("X-Dynamo-Time", "X-Dynamo-Acks", "X-Dynamo-Definite"),
    ),
    "ConditionFailed": response_object(
        "A precondition failed, or a write to a consistent bucket specified neither the"
        " current context nor the current ETag.",
        {**TEXT_BODY, **PAGE_BODY},
        (PRIMARIES, *OF_OBJECT),
    ),
    "KeyReused": response_object(
        "The idempotency key was used for a different request.", TEXT_BODY
    ),
    "TooLarge": response_object(
        "The request body, or the object including its metadata, is too large.", TEXT_BODY
    ),
    "NotUnderstood": response_object(
        "The request's media type is invalid or not supported.", PAGE_BODY
    ),
    "Unavailable": response_object(
        "Too few replicas responded, the request timed out, or the node is overloaded"
        " or has not joined the cluster yet.",
        {**TEXT_BODY, **PAGE_BODY},
        ("Retry-After", RECEIPT, EPOCH),
    ),
    "WriteUnavailable": response_object(
        "Too few replicas stored the write, the request timed out, or the node is"
        " overloaded. The headers indicate whether the write may have taken effect.",
        {**TEXT_BODY, **PAGE_BODY},
        ("Retry-After", "X-Dynamo-Acks", "X-Dynamo-Definite", RECEIPT, EPOCH),
    ),
    "OutOfSpace": response_object(
        "Too few replicas have free disk space. The body lists the full ones.",
        TEXT_BODY,
        ("X-Dynamo-Acks", "X-Dynamo-Definite", RECEIPT, EPOCH),
    ),
}

RESPONSES: Final = {name: with_error_headers(response) for name, response in _ERRORS.items()}
"""Error responses that many operations have, by name."""


def response_ref(name: str) -> Json:
    """A reference to an entry of `RESPONSES`.

    Raises:
        KeyError: there is none of that name.
    """
    return component_ref("responses", name, RESPONSES)


ALWAYS: Final[Answers] = {
    "400": response_ref("BadRequest"),
    "403": response_ref("Forbidden"),
    "503": response_ref("Unavailable"),
}
"""The error responses that every operation can give."""

WITH_FORMS: Final[Answers] = {**ALWAYS, "406": response_ref("NotAcceptable")}
"""The responses of reads whose format depends on `Accept`."""

WHEN_WRITING: Final[Answers] = {
    **ALWAYS,
    "503": response_ref("WriteUnavailable"),
    "507": response_ref("OutOfSpace"),
}

WITH_BODY: Final[Answers] = {
    **WHEN_WRITING,
    "408": response_ref("BodyTooSlow"),
    "413": response_ref("TooLarge"),
}


def without_bodies(answers: Answers) -> Answers:
    """These responses without their bodies, for HEAD."""
    return {status: _without_body(response) for status, response in answers.items()}


def _without_body(response: Json) -> Json:
    reference = response.get("$ref")
    if isinstance(reference, str):
        response = RESPONSES[reference.rpartition("/")[2]]
    return {name: part for name, part in response.items() if name not in ("content", "links")}

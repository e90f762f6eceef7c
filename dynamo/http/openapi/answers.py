"""OpenAPI descriptions of responses: status, headers and body. Pure."""

from collections.abc import Mapping, Sequence
from typing import Final

from dynamo.http.epoch_header import EPOCH
from dynamo.http.openapi.parts import BASE64, TEXT, WHOLE, Json, component_ref, schema_ref

Answers = Mapping[str, Json]
"""OpenAPI responses by HTTP status."""

_HEADERS: Final[Mapping[str, tuple[str, Json]]] = {
    "X-Riak-Vclock": ("The context: send it back with a write that supersedes this.", BASE64),
    "ETag": (
        "A name for this very version. Compression adds `-gzip`; conditions take both forms.",
        {"type": "string", "pattern": '^".*"$'},
    ),
    "Last-Modified": ("When the newest value was stored.", TEXT),
    "Link": ("Links of the value, and one up to its bucket.", TEXT),
    "X-Riak-Deleted": ("There is a tombstone.", {"type": "string", "const": "true"}),
    "X-Dynamo-TTL": ("Seconds until the value expires, if it does.", {"type": "number"}),
    "X-Dynamo-Expired": ("The value has expired.", {"type": "string", "const": "true"}),
    "X-Dynamo-Session": ("The token for the session's next request, if this had one.", TEXT),
    "X-Dynamo-Replicas": (
        "What became of the request at each replica, where `trace=true` asks for it.",
        {
            "type": "string",
            "contentMediaType": "application/json",
            "contentSchema": schema_ref("Receipt"),
        },
    ),
    "X-Dynamo-Primaries": (
        "No primary took part, so they may hold values that the request missed. Sent only then.",
        {"type": "string", "const": "0"},
    ),
    "X-Dynamo-Warning": (
        "What had no effect: an unknown parameter, or a context of another key. With any status.",
        TEXT,
    ),
    EPOCH: (
        "The epoch of the node's placement. Sent, with any status, only if a request for an object"
        " named an older one.",
        WHOLE,
    ),
    "Vary": ("Which headers of the request the answer depends on.", TEXT),
    "Location": ("The path of the object that was made.", {"type": "string", "pattern": "^/"}),
    "Content-Encoding": ("As it was stored; or `gzip`, where the client takes it.", TEXT),
    "Content-Range": ("Which part of the body this is.", TEXT),
    "Accept-Ranges": ("Parts of a body can be asked for.", TEXT),
    "Retry-After": ("Seconds after which to try again.", WHOLE),
    "X-Dynamo-Acks": ("Nodes that are known to hold the write.", WHOLE),
    "X-Dynamo-Definite": (
        "Whether the write certainly had no effect.",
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
SIBLINGS: Final = ("X-Riak-Vclock", "ETag", "Last-Modified", "Vary", TTL, PRIMARIES, *OF_OBJECT)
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


RESPONSES: Final[Mapping[str, Json]] = {
    "BadRequest": response_object(
        "Something in the request is wrong; the text says what, a line for each.", TEXT_BODY
    ),
    "BadRead": response_object(
        "Something in the request is wrong; a text says what, a line for each."
    ),
    "BadDelete": response_object(
        "Something in the request is wrong; the text says what, a line for each.",
        {**TEXT_BODY, **PAGE_BODY},
    ),
    "Forbidden": response_object(
        "The user lacks a grant. Or a page of another site may have made a browser send this"
        " request: `Sec-Fetch-Site`, `Origin` or `Referer` says so, or `Host` is no name of this"
        " node.",
        TEXT_BODY,
    ),
    "NotLoggedIn": response_object("The user or the password is missing or wrong.", TEXT_BODY),
    "UriTooLong": response_object("Path and query are too long.", TEXT_BODY),
    "NeedsTls": response_object("Logins from other machines need HTTPS.", TEXT_BODY),
    "TooManyRequests": response_object(
        "The user's rate limit is reached, or too many passwords were wrong.",
        TEXT_BODY,
        ("Retry-After",),
    ),
    "NoPath": response_object("No such bucket type.", PAGE_BODY),
    "UnknownType": response_object("No such bucket type.", TEXT_BODY),
    "NotFound": response_object(
        "No value is there, or no such bucket type; of a deleted key the tombstone is told.",
        {**TEXT_BODY, **PAGE_BODY},
        ("X-Riak-Deleted", "X-Dynamo-Expired", "X-Riak-Vclock", PRIMARIES, *OF_OBJECT),
    ),
    "NotAcceptable": response_object(
        "`Accept` admits none of the formats.", {**TEXT_BODY, **PAGE_BODY}
    ),
    "BodyTooSlow": response_object("The body did not arrive in time.", TEXT_BODY),
    "LevelTooLow": response_object(
        "The request needs `dynamo cluster upgrade` first.",
        TEXT_BODY,
        ("X-Dynamo-Acks", "X-Dynamo-Definite"),
    ),
    "NotUnmodified": response_object(
        "The object is not what `X-Riak-If-Not-Modified` says, or the request needs"
        " `dynamo cluster upgrade` first.",
        {**TEXT_BODY, **PAGE_BODY},
        ("X-Dynamo-Acks", "X-Dynamo-Definite", PRIMARIES, *OF_OBJECT),
    ),
    "ConditionFailed": response_object(
        "A condition of the request does not hold, or a write in a consistent bucket has neither"
        " the current context nor the current ETag.",
        {**TEXT_BODY, **PAGE_BODY},
        (PRIMARIES, *OF_OBJECT),
    ),
    "TooLarge": response_object(
        "The body is too large, or the object with its metadata.", TEXT_BODY
    ),
    "NotUnderstood": response_object(
        "The media type of the body is not valid, or not the one needed.", PAGE_BODY
    ),
    "Unavailable": response_object(
        "Too few replicas answered, the time ran out, too much is at work, or the node has not"
        " joined yet.",
        {**TEXT_BODY, **PAGE_BODY},
        ("Retry-After", RECEIPT, EPOCH),
    ),
    "WriteUnavailable": response_object(
        "Too few replicas hold the write, the time ran out, or too much is at work; the headers"
        " say how far it came.",
        {**TEXT_BODY, **PAGE_BODY},
        ("Retry-After", "X-Dynamo-Acks", "X-Dynamo-Definite", RECEIPT, EPOCH),
    ),
    "OutOfSpace": response_object(
        "Too few replicas have free space; the text names those that have none.",
        TEXT_BODY,
        ("X-Dynamo-Acks", "X-Dynamo-Definite", RECEIPT, EPOCH),
    ),
}
"""Answers that many operations have, by name."""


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

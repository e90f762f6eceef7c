"""Routes for a key's values, context and vector clock as one JSON document."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.http.json_errors import VERSIONS_PATHS
from dynamo.http.openapi.answers import (
    OF_OBJECT,
    PRIMARIES,
    RESPONSES,
    TEXT_BODY,
    Answers,
    json_content,
    json_response,
    response_object,
)
from dynamo.http.openapi.parameters import (
    ANY_OBJECT,
    CONDITIONAL_WRITING,
    CONDITIONS,
    EXPIRING,
    READING,
    RETRYING,
    WRITING,
)
from dynamo.http.openapi.parts import Json
from dynamo.http.routes.route import OBJECTS, HttpRoute


def _json_error(name: str) -> Json:
    """The common error response of this name, with a JSON body."""
    return {**RESPONSES[name], "content": json_content("JsonError")}


_HEADERS: Final = ("ETag", "Last-Modified", PRIMARIES, *OF_OBJECT)
_ERRORS: Final[Answers] = {
    "400": _json_error("BadRequest"),
    "401": _json_error("NotLoggedIn"),
    "403": _json_error("Forbidden"),
    "412": _json_error("ConditionFailed"),
    "413": _json_error("TooLarge"),
    # The path may be too long for the route to be recognized.
    "414": {**RESPONSES["UriTooLong"], "content": {**json_content("JsonError"), **TEXT_BODY}},
    "426": _json_error("NeedsTls"),
    "429": _json_error("TooManyRequests"),
}
_READ: Final[Answers] = {
    **_ERRORS,
    "200": json_response("The key has one or more values.", "Versions", *_HEADERS),
    "304": response_object("The values have not changed.", None, ("Vary", *_HEADERS)),
    "404": json_response(
        "The key or the bucket type does not exist.", "NoVersions", PRIMARIES, *OF_OBJECT
    ),
    "503": _json_error("Unavailable"),
}
_STORED: Final[Answers] = {
    **_ERRORS,
    "200": json_response("The value was stored.", "Versions", *_HEADERS),
    "404": _json_error("UnknownType"),
    "408": _json_error("BodyTooSlow"),
    "409": _json_error("NotUnmodified"),
    "422": _json_error("KeyReused"),
    "503": _json_error("WriteUnavailable"),
    "507": _json_error("OutOfSpace"),
}
_DELETED: Final[Answers] = {
    **_STORED,
    "200": json_response(
        "The delete succeeded. `values` has any concurrent values that remain.",
        "Versions",
        *_HEADERS,
    ),
    "405": response_object("The request has no body.", json_content("JsonError"), ()),
}


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    for style, path in VERSIONS_PATHS.items():
        yield HttpRoute(
            "GET",
            path,
            lambda on: on.versions.read,
            f"read{style}Versions",
            "Read a key's values, context and vector clock as JSON.",
            _READ,
            (*READING, *ANY_OBJECT, "json", *CONDITIONS, "If-Modified-Since"),
            needs=(Permission.GET,),
            tag=OBJECTS,
            no_store=True,  # the context and TTLs can change while the ETag stays the same
        )
        put = HttpRoute(
            "PUT",
            path,
            lambda on: on.versions.store,
            f"store{style}Version",
            "Store a value with its context as JSON. Returns the same document as a read.",
            _STORED,
            (
                *WRITING,
                *READING,
                *ANY_OBJECT,
                "json",
                *EXPIRING,
                "as_object",
                "keep",
                *CONDITIONAL_WRITING,
                *RETRYING,
            ),
            needs=(Permission.PUT, Permission.GET),  # the response shows other clients' values
            tag=OBJECTS,
            body={
                "description": "The value. The body is parsed as JSON, whatever its media type.",
                "required": True,
                "content": json_content("NewVersion"),
            },
        )
        yield put
        yield replace(
            put,
            method="POST",
            name=f"post{style}Version",
            description=(
                "Store a value as JSON with POST. This is equivalent to PUT, but proxies do not"
                " retry it by default."
            ),
        )
        yield HttpRoute(
            "DELETE",
            path,
            lambda on: on.versions.delete,
            f"delete{style}Versions",
            "Delete the values that a context covers. Returns the same document as a read.",
            _DELETED,
            (*READING, *WRITING, "rw", *ANY_OBJECT, "json", *CONDITIONAL_WRITING, *RETRYING),
            needs=(Permission.DELETE, Permission.GET),
            tag=OBJECTS,
            body={
                "description": "The context. The body is parsed as JSON, whatever its media type.",
                "required": True,
                "content": json_content("DeletedVersions"),
            },
        )

"""Routes for objects and their preference lists, in three styles of path."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.http.openapi.answers import (
    ANY,
    BINARY_BODY,
    JSON,
    OF_OBJECT,
    PRIMARIES,
    SIBLINGS,
    TEXT_BODY,
    TTL,
    VERSION,
    WHEN_WRITING,
    WITH_BODY,
    WITH_FORMS,
    Answers,
    content_map,
    json_response,
    response_object,
    response_ref,
)
from dynamo.http.openapi.parameters import (
    ANY_OBJECT,
    CONDITIONS,
    DESCRIBING,
    EXPIRING,
    PRECONDITIONS,
    READING,
    WRITING,
)
from dynamo.http.openapi.parts import Json
from dynamo.http.routes.route import OBJECTS, HttpRoute, placeholders_in
from dynamo.http.value_headers import VCLOCK

_ONE: Final = response_object("The one value, with what was stored along with it.", ANY, VERSION)
_SEVERAL: Final = response_object(
    "Concurrent values: write one that supersedes them all, with this answer's context.",
    content_map(
        text_plain="SiblingTags", multipart_mixed="Siblings", application_json="SiblingValues"
    ),
    SIBLINGS,
)
_READ: Final[Answers] = {
    **WITH_FORMS,
    "200": _ONE,
    "400": response_ref("BadRead"),  # as in Riak, one of these errors has no content type
    "206": response_object(
        "The part that was asked for.", ANY, (*VERSION, "Content-Range", "Accept-Ranges")
    ),
    "300": _SEVERAL,
    "304": response_object(
        "The client has it already.", None, ("ETag", "Vary", TTL, PRIMARIES, *OF_OBJECT)
    ),
    "404": response_ref("NotFound"),
    "409": response_ref("LevelTooLow"),
    "412": response_ref("ConditionFailed"),
}
_DELETED: Final[Answers] = {
    **WHEN_WRITING,
    "204": response_object(
        "A tombstone is stored, unless a warning says `foreign-context`.",
        None,
        ("Vary", PRIMARIES, *OF_OBJECT),
    ),
    "400": response_ref("BadDelete"),
    "404": response_ref("NotFound"),
    "409": response_ref("NotUnmodified"),
    "412": response_ref("ConditionFailed"),
}

_TOUCHED: Final[Answers] = {
    **WHEN_WRITING,
    "204": response_object("The value has its new expiry.", None, (TTL, PRIMARIES, *OF_OBJECT)),
    "404": response_ref("NotFound"),
    "409": response_ref("LevelTooLow"),
}

_READING: Final = (
    *(*READING, *ANY_OBJECT, "vtag", *CONDITIONS, "If-Modified-Since"),
    *("Range", "If-Range", "Accept-Charset"),
)
_STORING: Final = (
    *WRITING,
    *READING,
    *ANY_OBJECT,
    *EXPIRING,
    "returnbody",
    VCLOCK,
    *PRECONDITIONS,
    *DESCRIBING,
)
_VALUE: Final[Json] = {
    "description": "The value: any bytes, of the media type that `Content-Type` says.",
    "content": {
        "text/plain": {"schema": {"type": "string"}},
        # Not the empty schema, for which code generators emit an invalid type check.
        JSON: {"schema": {"type": ["object", "string", "number", "boolean"]}},
        **BINARY_BODY,
    },
}
_WITH_VALUE: Final[Answers] = {
    **WITH_BODY,
    "404": response_ref("UnknownType"),
    "406": response_ref("NotAcceptable"),
    "409": response_ref("NotUnmodified"),
    "412": response_ref("ConditionFailed"),
    "415": response_object("`Content-Type` is no media type.", TEXT_BODY),
}
_CREATED_RESPONSES: Final[Answers] = {
    **_WITH_VALUE,
    "201": response_object(
        "It is stored; `Location` says where.",
        {**ANY, **content_map(text_plain="Text", multipart_mixed="Siblings")},
        ("Location", *VERSION),
    ),
}
_PREFLIST_RESPONSES: Final[Answers] = {
    **WITH_FORMS,
    "200": json_response("The list.", "PreferenceList"),
    "404": response_ref("UnknownType"),
}

_KEYS: Final = {
    "": "/buckets/{bucket}/keys",
    "Typed": "/types/{bucket_type}/buckets/{bucket}/keys",
    "Old": "/riak/{bucket}",
}
"""The path before the key in each URL style, under the style's name in OpenAPI operation ids."""


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    for style, keys in _KEYS.items():
        yield from _key_routes(style, f"{keys}/{{key}}")
        yield HttpRoute(
            "POST",
            keys,
            lambda on: on.objects.store,
            f"store{style}ObjectAnywhere",
            "Store an object under a key that the node draws.",
            _CREATED_RESPONSES,
            _STORING,
            needs=(Permission.PUT,),
            tag=OBJECTS,
            body=_VALUE,
            is_advertised=False,  # as in Riak, the `Allow` header omits this POST
        )
        if style != "Old":
            yield HttpRoute(
                "POST",
                f"{keys}/{{key}}/touch",
                lambda on: on.objects.touch,
                f"touch{style}Object",
                "Change when an object expires; it undoes no write or delete.",
                _TOUCHED,
                (*EXPIRING, *READING, *WRITING, *ANY_OBJECT),
                needs=(Permission.PUT,),
                tag=OBJECTS,
            )
            yield HttpRoute(
                "GET",
                f"{keys}/{{key}}/preflist",
                lambda on: on.admin.preflist,
                f"read{style}PreferenceList",
                "Read who is asked for a key now: reachable primaries, and stand-ins for others.",
                _PREFLIST_RESPONSES,
                needs=(Permission.GET_PREFLIST,),
                tag=OBJECTS,
            )


def _key_routes(style: str, path: str) -> Iterator[HttpRoute]:
    stored = _write_responses(style, path)
    yield HttpRoute(
        "GET",
        path,
        lambda on: on.objects.read,
        f"read{style}Object",
        "Read an object: its value, or all siblings.",
        _READ,
        _READING,
        needs=(Permission.GET,),
        tag=OBJECTS,
    )
    yield HttpRoute(
        "POST",
        path,
        lambda on: on.objects.store,
        f"post{style}Object",
        "Store an object, as PUT does.",
        stored,
        _STORING,
        needs=(Permission.PUT,),
        tag=OBJECTS,
        body=_VALUE,
    )
    yield HttpRoute(
        "PUT",
        path,
        lambda on: on.objects.store,
        f"store{style}Object",
        "Store an object; with a context it supersedes what that covers, and nothing else.",
        stored,
        _STORING,
        needs=(Permission.PUT,),
        tag=OBJECTS,
        body=_VALUE,
    )
    delete = HttpRoute(
        "DELETE",
        path,
        lambda on: on.objects.delete,
        f"delete{style}Object",
        "Delete an object; with a context only what that covers.",
        _DELETED,
        (*READING, *WRITING, "rw", *ANY_OBJECT, VCLOCK, *PRECONDITIONS),
        needs=(Permission.DELETE,),
        tag=OBJECTS,
    )
    yield delete
    if style != "Old":
        yield replace(
            delete,
            method="POST",
            path=f"{path}/delete",
            name=f"delete{style}ObjectByPost",
            description="Delete an object with POST: as DELETE, but proxies do not resend it.",
        )


def _write_responses(style: str, path: str) -> Answers:
    same = {name: f"$request.path.{name}" for name in placeholders_in(path)}
    follow = {
        "readIt": {"operationId": f"read{style}Object", "parameters": same},
        "deleteIt": {"operationId": f"delete{style}Object", "parameters": same},
    }
    return {
        **_WITH_VALUE,
        "200": _ONE,
        "204": response_object(
            "It is stored; or `returnbody` shows a value without bytes.", None, VERSION, follow
        ),
        "300": _SEVERAL,
    }

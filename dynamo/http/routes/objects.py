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
    CONDITIONAL_WRITING,
    CONDITIONS,
    DESCRIBING,
    EXPIRING,
    READING,
    RETRYING,
    WRITING,
)
from dynamo.http.openapi.parts import Json
from dynamo.http.routes.route import OBJECTS, HttpRoute, placeholders_in
from dynamo.http.value_headers import VCLOCK

_ONE: Final = response_object("The value, with its metadata in the headers.", ANY, VERSION)
_SEVERAL: Final = response_object(
    "The key has siblings. To resolve them, write a value with the context from this response.",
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
        "The requested byte range.", ANY, (*VERSION, "Content-Range", "Accept-Ranges")
    ),
    "300": _SEVERAL,
    "304": response_object(
        "The value has not changed.", None, ("ETag", "Vary", TTL, PRIMARIES, *OF_OBJECT)
    ),
    "404": response_ref("NotFound"),
    "412": response_ref("ConditionFailed"),
}
_DELETED: Final[Answers] = {
    **WHEN_WRITING,
    "204": response_object(
        "The object was deleted.",
        None,
        ("Vary", PRIMARIES, *OF_OBJECT),
    ),
    "400": response_ref("BadDelete"),
    "404": response_ref("NotFound"),
    "409": response_ref("NotUnmodified"),
    "412": response_ref("ConditionFailed"),
    "422": response_ref("KeyReused"),
}

_TOUCHED: Final[Answers] = {
    **WHEN_WRITING,
    "204": response_object("The expiry was updated.", None, (TTL, PRIMARIES, *OF_OBJECT)),
    "404": response_ref("NotFound"),
    "409": response_ref("NotUnmodified"),
    "422": response_ref("KeyReused"),
}

_LEASED: Final[Answers] = {
    **WHEN_WRITING,
    "204": response_object(
        "The context of the lease. Send it in `X-Riak-If-Not-Modified` to store the loaded value.",
        None,
        (VCLOCK, PRIMARIES, *OF_OBJECT),
    ),
    "404": response_ref("UnknownType"),
    "412": response_ref("ConditionFailed"),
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
    "as_object",
    "returnbody",
    VCLOCK,
    *CONDITIONAL_WRITING,
    *DESCRIBING,
    *RETRYING,
)
_VALUE: Final[Json] = {
    "description": (
        "The value. It can contain any bytes and have any media type, which"
        " `Content-Type` must specify."
    ),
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
    "415": response_object("`Content-Type` is not a valid media type.", TEXT_BODY),
}
_CREATED_RESPONSES: Final[Answers] = {
    **_WITH_VALUE,
    "201": response_object(
        "The object was stored at the path in `Location`.",
        {**ANY, **content_map(text_plain="Text", multipart_mixed="Siblings")},
        ("Location", *VERSION),
    ),
}
_PREFLIST_RESPONSES: Final[Answers] = {
    **WITH_FORMS,
    "200": json_response("The preference list.", "PreferenceList"),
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
            "Store an object under a generated key.",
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
                "Change an object's expiry. This never undoes a concurrent write or delete.",
                _TOUCHED,
                (*EXPIRING, *READING, *WRITING, *ANY_OBJECT, *RETRYING),
                needs=(Permission.PUT,),
                tag=OBJECTS,
            )
            yield HttpRoute(
                "POST",
                f"{keys}/{{key}}/lease",
                lambda on: on.objects.lease,
                f"lease{style}Object",
                "Take a lease on a missing key, before loading its value from another source.",
                _LEASED,
                (*READING, *WRITING, *ANY_OBJECT, "sloppy_condition"),
                needs=(Permission.PUT,),
                tag=OBJECTS,
            )
            yield HttpRoute(
                "GET",
                f"{keys}/{{key}}/preflist",
                lambda on: on.admin.preflist,
                f"read{style}PreferenceList",
                "Get a key's preference list. It contains the reachable primaries, and a"
                " stand-in for each unreachable one.",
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
        "Read an object. Returns its value, or all siblings if it has concurrent values.",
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
        "Store an object with POST. This is equivalent to PUT, but proxies do not retry"
        " it by default.",
        stored,
        (*_STORING, "keep"),
        needs=(Permission.PUT,),
        tag=OBJECTS,
        body=_VALUE,
    )
    yield HttpRoute(
        "PUT",
        path,
        lambda on: on.objects.store,
        f"store{style}Object",
        "Store an object. If the request includes a context, the new value replaces"
        " the values that the context covers. With the conflict policies `latest` and"
        " `last_write_wins`, it also replaces newer values. Without a context, it replaces the"
        " current values, or adds a sibling if the bucket has `allow_mult=true`.",
        stored,
        (*_STORING, "keep"),
        needs=(Permission.PUT,),
        tag=OBJECTS,
        body=_VALUE,
    )
    delete = HttpRoute(
        "DELETE",
        path,
        lambda on: on.objects.delete,
        f"delete{style}Object",
        "Delete an object. If the request includes a context, the values that the"
        " context covers are deleted. With the conflict policies `latest` and `last_write_wins`,"
        " newer values are deleted too; use `If-Match` to prevent this. The context of a missing"
        " key never deletes anything.",
        _DELETED,
        (*READING, *WRITING, "rw", *ANY_OBJECT, VCLOCK, *CONDITIONAL_WRITING, *RETRYING),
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
            description=(
                "Delete an object with POST. This is equivalent to DELETE, but proxies do not"
                " retry it by default."
            ),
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
            "The object was stored. With `returnbody`, this status means that the value is empty.",
            None,
            VERSION,
            follow,
        ),
        "300": _SEVERAL,
        "422": response_ref("KeyReused"),
    }

"""Routes for buckets and bucket types: lists, properties, new types."""

from collections.abc import Iterator
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.http.openapi.answers import (
    TEXT_BODY,
    WHEN_WRITING,
    WITH_BODY,
    WITH_FORMS,
    Answers,
    content_map,
    empty_response,
    json_content,
    json_response,
    response_object,
    response_ref,
)
from dynamo.http.openapi.parts import Json
from dynamo.http.routes.route import BUCKETS, HttpRoute, report_responses

_CHANGES: Final[Json] = {"required": True, "content": json_content("ChangedProperties")}
_SHOWN: Final[Answers] = {
    **WITH_FORMS,
    "200": json_response("All properties.", "ShownProperties"),
    "404": response_ref("NoPath"),
}
_CHANGED: Final[Answers] = {
    **WITH_BODY,
    "204": empty_response(
        "The properties were changed on this node, and will propagate to the others."
    ),
    "400": response_object(
        "The request body or one of the properties is invalid.",
        {**TEXT_BODY, **json_content("Reasons")},
        ("Vary",),
    ),
    "415": response_ref("NotUnderstood"),
}


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    for style, buckets in (("", "/buckets"), ("Typed", "/types/{bucket_type}/buckets")):
        yield _list_buckets(style, buckets)
        yield from _bucket_routes(style, f"{buckets}/{{bucket}}")
    yield _list_buckets("Old", "/riak")
    yield HttpRoute(
        "GET",
        "/riak/{bucket}",
        lambda on: on.buckets.read_key_list,
        "readOldBucket",
        "Get a bucket's properties and optionally list its keys.",
        _list_responses("KeyList"),
        (
            "keys",
            "prefix",
            "group",
            "reverse",
            "props",
            "sloppy_quorum",
            "timeout",
            "allow_partial",
        ),
        needs=(Permission.GET_BUCKET,),
        tag=BUCKETS,
    )
    yield _change_route("/riak/{bucket}", "changeOldBucketProperties")
    yield _read_route("/types/{bucket_type}/props", "readTypeProperties", "a bucket type")
    yield _change_route("/types/{bucket_type}/props", "changeTypeProperties")
    yield from _type_routes("/admin/bucket-types")


def _list_buckets(style: str, path: str) -> HttpRoute:
    return HttpRoute(
        "GET",
        path,
        lambda on: on.buckets.read_bucket_list,
        f"list{style}Buckets",
        "List the buckets that contain keys. This requires `buckets`.",
        _list_responses("BucketList"),
        ("buckets", "timeout", "allow_partial"),
        needs=(Permission.LIST_BUCKETS,),
        tag=BUCKETS,
    )


def _bucket_routes(style: str, bucket: str) -> Iterator[HttpRoute]:
    yield HttpRoute(
        "GET",
        f"{bucket}/keys",
        lambda on: on.buckets.read_key_list,
        f"list{style}Keys",
        "List the keys in a bucket. This requires `keys`, `prefix` or `group`.",
        _list_responses("KeyList"),
        ("keys", "prefix", "group", "reverse", "sloppy_quorum", "timeout", "allow_partial"),
        needs=(Permission.LIST_KEYS,),
        tag=BUCKETS,
    )
    yield HttpRoute(
        "GET",
        f"{bucket}/retries",
        lambda on: on.buckets.read_retry_support,
        f"read{style}RetrySupport",
        "Check whether writes to a bucket can be retried. This requires no grant.",
        {
            **WITH_FORMS,
            "200": json_response("The bucket's support for retries.", "RetrySupport"),
            "404": response_ref("UnknownType"),
        },
        needs=(),
        tag=BUCKETS,
    )
    yield HttpRoute(
        "GET",
        f"{bucket}/count",
        lambda on: on.buckets.count,
        f"count{style}Keys",
        "Count the keys in a bucket, with a prefix or in a group. This scans all of these keys.",
        {
            **WITH_FORMS,
            "200": json_response("The number of keys.", "KeyTotal"),
            "400": response_ref("BadRead"),
            "404": response_ref("NoPath"),
        },
        ("prefix", "group", "allow_partial"),
        needs=(Permission.LIST_KEYS,),
        tag=BUCKETS,
    )
    yield HttpRoute(
        "POST",
        f"{bucket}/flush",
        lambda on: on.buckets.flush,
        f"flush{style}Bucket",
        "Delete all keys in a bucket. This applies to every region that replicates the"
        " bucket. The bucket's properties are kept.",
        {
            **WHEN_WRITING,
            "204": empty_response(
                "The keys were deleted. Their disk space is reclaimed in the background."
            ),
            "404": response_ref("NoPath"),
        },
        needs=(Permission.LIST_KEYS, Permission.DELETE),
        tag=BUCKETS,
    )
    index = f"{bucket}/index/{{field}}/{{term}}"
    yield _query_route(
        index, f"query{style}Term", "Find the keys with a given term in a secondary index."
    )
    description = "Find the keys with a term in a given range. Both bounds are inclusive."
    yield _query_route(f"{index}/{{last_term}}", f"query{style}Range", description)
    yield _read_route(f"{bucket}/props", f"read{style}BucketProperties", "a bucket")
    yield _change_route(f"{bucket}/props", f"change{style}BucketProperties")
    yield HttpRoute(
        "DELETE",
        f"{bucket}/props",
        lambda on: on.buckets.reset_properties,
        f"reset{style}BucketProperties",
        "Reset a bucket's properties to those of its type.",
        {
            **WHEN_WRITING,
            "204": empty_response("The properties were reset."),
            "404": response_ref("NoPath"),
        },
        needs=(Permission.SET_BUCKET,),
        tag=BUCKETS,
    )


def _type_routes(types: str) -> Iterator[HttpRoute]:
    type_path = f"{types}/{{bucket_type}}"
    unknown = {"404": response_ref("UnknownType")}
    yield HttpRoute(
        "GET",
        types,
        lambda on: on.types.list,
        "listTypes",
        "List all bucket types.",
        report_responses("TypeList"),
        needs=(Permission.GET_BUCKET_TYPE,),
    )
    yield HttpRoute(
        "GET",
        type_path,
        lambda on: on.types.status,
        "readTypeStatus",
        "Get a bucket type's status and properties.",
        {**report_responses("TypeStatus"), **unknown},
        needs=(Permission.GET_BUCKET_TYPE,),
    )
    yield HttpRoute(
        "PUT",
        type_path,
        lambda on: on.types.create,
        "createType",
        "Create a bucket type. This replaces an inactive type of the same name.",
        {
            **WITH_BODY,
            "204": empty_response("The type was created. It must be activated before use."),
        },
        ("allow_unknown",),
        needs=(Permission.SET_BUCKET_TYPE,),
        body=_CHANGES,
    )
    yield HttpRoute(
        "DELETE",
        type_path,
        lambda on: on.types.remove,
        "removeType",
        "Remove a bucket type that has no keys. Every node must be up.",
        {
            **WHEN_WRITING,
            "204": empty_response("The type and the properties of its buckets were removed."),
            "409": response_object("The type has keys or is shared.", TEXT_BODY),
            **unknown,
        },
        needs=(Permission.SET_BUCKET_TYPE,),
    )
    yield HttpRoute(
        "POST",
        f"{type_path}/activate",
        lambda on: on.types.activate,
        "activateType",
        "Activate a bucket type. The request fails until every node has received the type.",
        {**WHEN_WRITING, "200": json_response("The type is active.", "TypeActivated"), **unknown},
        needs=(Permission.SET_BUCKET_TYPE,),
    )


def _query_route(path: str, name: str, description: str) -> HttpRoute:
    forms = {**json_content("QueryResults"), **content_map(multipart_mixed="Text")}
    return HttpRoute(
        "GET",
        path,
        lambda on: on.queries.query,
        name,
        description,
        {
            **WITH_FORMS,
            "200": response_object(
                "The matching keys. In a streamed response, each part contains one such object.",
                forms,
                ("Vary",),
            ),
            "400": response_ref("BadRead"),
            "404": response_ref("NoPath"),
        },
        (
            *("max_results", "continuation", "reverse", "return_terms", "term_regex"),
            *("pagination_sort", "stream", "timeout", "r", "group", "allow_partial"),
        ),
        needs=(Permission.INDEX,),
        tag=BUCKETS,
    )


def _read_route(path: str, name: str, of: str) -> HttpRoute:
    description = f"Get the properties of {of}."
    return HttpRoute(
        "GET",
        path,
        lambda on: on.buckets.read_properties,
        name,
        description,
        _SHOWN,
        needs=(Permission.GET_BUCKET if "{bucket}" in path else Permission.GET_BUCKET_TYPE,),
        tag=BUCKETS,
    )


def _change_route(path: str, name: str) -> HttpRoute:
    owner = "a bucket" if "{bucket}" in path else "a bucket type"
    return HttpRoute(
        "PUT",
        path,
        lambda on: on.buckets.change_properties,
        name,
        f"Update the properties of {owner}. If any is invalid or would have no effect, none is"
        " changed.",
        _CHANGED,
        ("allow_unknown",),
        needs=(Permission.SET_BUCKET if "{bucket}" in path else Permission.SET_BUCKET_TYPE,),
        tag=BUCKETS,
        body=_CHANGES,
    )


def _list_responses(schema: str) -> Answers:
    return {
        **WITH_FORMS,
        "200": json_response(
            "The listing. A streamed response is a sequence of these objects.",
            schema,
        ),
        "400": response_ref("BadRead"),
        "404": response_ref("NoPath"),
    }

"""Routes for `dynamo import` and `dynamo export`. Their bodies are in `core/bulk/transfers.py`."""

from collections.abc import Iterator
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.features.dumps.http.transfer_handlers import ImportExportHandlers
from dynamo.http.openapi.answers import (
    ALWAYS,
    BINARY_BODY,
    JSON,
    TEXT_BODY,
    WITH_BODY,
    empty_response,
    json_response,
    response_object,
    response_ref,
)
from dynamo.http.openapi.parameters import READING, WRITING
from dynamo.http.openapi.parts import FLAG, TEXT, WHOLE, described_schema, object_schema
from dynamo.http.routes.route import BUCKETS, DATATYPES, HttpRoute

_BUCKET: Final = "/types/{bucket_type}/buckets/{bucket}"
_ANY: Final = ("n_val", "sloppy_quorum", "timeout")

_LIMITS: Final = object_schema(
    "The limits that apply to a bucket.",
    {
        "object_bytes_max": described_schema(
            "The value of the node setting with this name.", WHOLE
        ),
        "siblings_max": described_schema("The value of the node setting with this name.", WHOLE),
        "siblings_bytes_max": described_schema(
            "The value of the node setting with this name.", WHOLE
        ),
        "level": described_schema("The cluster's feature level.", WHOLE),
        "is_redis_database": described_schema("Whether Redis clients use the bucket.", FLAG),
        "members_max": described_schema(
            "The maximum size of a hash, set, sorted set, list or map.", WHOLE
        ),
        "time_ms": described_schema(
            "The cluster's current time, in milliseconds since the Unix epoch.", WHOLE
        ),
    },
)

_EDIT: Final = object_schema(
    "A single change. Specify one property, `field` with `set`, or `member` with `score`.",
    {},
    set=described_schema("The new value of an existing string, or of `field`.", TEXT),
    if_equal=described_schema(
        "With `set` alone, the value that the string must hold, in Base64. This requires an ordered"
        " database.",
        TEXT,
    ),
    field=described_schema("A hash field. It is removed unless `set` is given.", TEXT),
    add=described_schema("A member to add to a set.", TEXT),
    remove=described_schema("A member to remove.", TEXT),
    member=described_schema(
        "A member of a sorted set. It is removed unless `score` is given.", TEXT
    ),
    score=described_schema("The score of `member`.", {"type": "number"}),
    append=described_schema("An element to append to a list.", TEXT),
    element=described_schema(
        "An element to remove from a list. Only its first occurrence is removed.", TEXT
    ),
)


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    for style, bucket in {"": "/buckets/{bucket}", "Typed": _BUCKET}.items():
        yield HttpRoute(
            "GET",
            f"{bucket}/limits",
            lambda on: on.of_feature(ImportExportHandlers).read_bucket_limits,
            f"readLimits{style}",
            "Get a bucket's limits. `dynamo import` validates its input against them.",
            {
                **ALWAYS,
                "200": response_object(
                    "The limits, as configured on this node.",
                    {JSON: {"schema": _LIMITS}},
                    ("Vary",),
                ),
                "404": response_ref("UnknownType"),
            },
            needs=(Permission.GET,),
            tag=BUCKETS,
        )
    yield HttpRoute(
        "GET",
        f"{_BUCKET}/redis/{{key}}",
        lambda on: on.of_feature(ImportExportHandlers).read_redis_key,
        "readRedisKey",
        "Read a Redis key for export.",
        {
            **ALWAYS,
            "200": response_object(
                "The key's value and expiry, encoded as MessagePack.", BINARY_BODY, ("Vary",)
            ),
            "400": response_ref("BadRead"),
            "404": response_object("The key does not contain a Redis value.", TEXT_BODY, ("Vary",)),
        },
        (*READING, *_ANY, "member", "max_results", "continuation"),
        no_store=True,
        needs=(Permission.GET,),
        tag=DATATYPES,
    )
    yield HttpRoute(
        "POST",
        f"{_BUCKET}/redis",
        lambda on: on.of_feature(ImportExportHandlers).store_redis_keys,
        "storeRedisKeys",
        "Import Redis keys.",
        {
            **WITH_BODY,
            "200": json_response(
                "One result per key: 204, or 412 if the existing value was kept.", "BulkResults"
            ),
        },
        (*READING, *WRITING, *_ANY),
        needs=(Permission.PUT,),
        tag=DATATYPES,
        body={"required": True, "content": BINARY_BODY},
    )
    yield HttpRoute(
        "POST",
        f"{_BUCKET}/redis/{{key}}",
        lambda on: on.of_feature(ImportExportHandlers).edit_redis_key,
        "editRedisKey",
        "Edit a Redis key without changing its expiry. The console uses this endpoint.",
        {
            **WITH_BODY,
            "204": empty_response("The key was changed."),
            "412": response_object(
                "The key or entry does not exist, or `if_equal` differs.", TEXT_BODY
            ),
        },
        (*READING, *WRITING, *_ANY),
        needs=(Permission.PUT,),
        tag=DATATYPES,
        body={"required": True, "content": {JSON: {"schema": _EDIT}}},
    )

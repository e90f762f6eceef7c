"""Routes for `dynamo import` and `dynamo export`. Their bodies are in `core/bulk/transfers.py`."""

from collections.abc import Iterator
from typing import Final

from dynamo.core.users.permissions import Permission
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
    "The limits.",
    {
        "object_bytes_max": described_schema("The node's setting.", WHOLE),
        "siblings_max": described_schema("The node's setting.", WHOLE),
        "siblings_bytes_max": described_schema("The node's setting.", WHOLE),
        "level": described_schema("The cluster's level.", WHOLE),
        "is_redis_database": described_schema("Whether Redis clients use the bucket.", FLAG),
        "members_max": described_schema("Of one hash, set, sorted set, list or map.", WHOLE),
        "time_ms": described_schema("The cluster's time.", WHOLE),
    },
)

_EDIT: Final = object_schema(
    "One of these, or `field` with `set`, or `member` with `score`.",
    {},
    set=described_schema("The text of a string that exists, or of `field`.", TEXT),
    field=described_schema("A field of a hash; without `set` it is removed.", TEXT),
    add=described_schema("A new member of a set.", TEXT),
    remove=described_schema("A member to remove.", TEXT),
    member=described_schema("A member of a sorted set; without `score` it is removed.", TEXT),
    score=described_schema("The score of `member`.", {"type": "number"}),
    append=described_schema("A new element for the end of a list.", TEXT),
    element=described_schema("An element of a list; the first equal one is removed.", TEXT),
)


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    for style, bucket in {"": "/buckets/{bucket}", "Typed": _BUCKET}.items():
        yield HttpRoute(
            "GET",
            f"{bucket}/limits",
            lambda on: on.transfers.read_bucket_limits,
            f"readLimits{style}",
            "Read what a bucket takes; an import checks its file by that.",
            {
                **ALWAYS,
                "200": response_object(
                    "As the asked node has them.", {JSON: {"schema": _LIMITS}}, ("Vary",)
                ),
                "404": response_ref("UnknownType"),
            },
            needs=(Permission.GET,),
            tag=BUCKETS,
        )
    yield HttpRoute(
        "GET",
        f"{_BUCKET}/redis/{{key}}",
        lambda on: on.transfers.read_redis_key,
        "readRedisKey",
        "Read a key of Redis clients, for an export.",
        {
            **ALWAYS,
            "200": response_object("Its value and expiry, in MessagePack.", BINARY_BODY, ("Vary",)),
            "400": response_ref("BadRead"),
            "404": response_object(
                "The key holds no value of Redis clients.", TEXT_BODY, ("Vary",)
            ),
        },
        (*READING, *_ANY, "member", "max_results", "continuation"),
        no_store=True,
        needs=(Permission.GET,),
        tag=DATATYPES,
    )
    yield HttpRoute(
        "POST",
        f"{_BUCKET}/redis",
        lambda on: on.transfers.store_redis_keys,
        "storeRedisKeys",
        "Store keys of Redis clients, for an import.",
        {
            **WITH_BODY,
            "200": json_response(
                "A result for each key: 204, or 412 if its value stays.", "BulkResults"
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
        lambda on: on.transfers.edit_redis_key,
        "editRedisKey",
        "Change a key of Redis clients, for the console; it keeps its expiry.",
        {
            **WITH_BODY,
            "204": empty_response("It is changed."),
            "412": response_object("What was to be replaced or removed is missing.", TEXT_BODY),
        },
        (*READING, *WRITING, *_ANY),
        needs=(Permission.PUT,),
        tag=DATATYPES,
        body={"required": True, "content": {JSON: {"schema": _EDIT}}},
    )

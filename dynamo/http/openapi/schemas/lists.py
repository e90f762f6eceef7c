"""Schemas of lists of keys and buckets. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.http.openapi.parts import TEXT, Json, array_schema, described_schema, schema_ref

_PARTIAL_FIELD_SCHEMA: Final = described_schema(
    "Present if keys may be missing or outdated: with `allow_partial`, or if no primary of a"
    " group responded.",
    {"type": "boolean"},
)

_CODE_FIELD_SCHEMA: Final = described_schema(
    "The stable error code, if a stream ends with an `error` that Riak does not have.", TEXT
)

SCHEMAS: Final[Mapping[str, Json]] = {
    "Names": described_schema(
        "A list of names. Bytes that are not valid UTF-8 appear as lone surrogates"
        " (U+DC80 to U+DCFF).",
        array_schema(TEXT),
    ),
    "KeyTotal": {
        "type": "object",
        "description": "The number of keys in a bucket.",
        "properties": {
            "count": {"type": "integer", "minimum": 0},
            "partial": _PARTIAL_FIELD_SCHEMA,
        },
        "required": ["count"],
    },
    "KeyList": {
        "type": "object",
        "description": (
            "The keys in a bucket, in no particular order, or an error if the listing is"
            " incomplete."
        ),
        "properties": {
            "keys": schema_ref("Names"),
            "props": schema_ref("Properties"),
            "partial": _PARTIAL_FIELD_SCHEMA,
            "error": schema_ref("ListError"),
            "reason": schema_ref("ListReason"),
            "code": _CODE_FIELD_SCHEMA,
        },
        "additionalProperties": False,
    },
    "BucketList": {
        "type": "object",
        "description": "The buckets of a type, or an error if the listing is incomplete.",
        "properties": {
            "buckets": schema_ref("Names"),
            "partial": _PARTIAL_FIELD_SCHEMA,
            "error": schema_ref("ListError"),
            "reason": schema_ref("ListReason"),
            "code": _CODE_FIELD_SCHEMA,
        },
        "additionalProperties": False,
    },
    "QueryResults": {
        "type": "object",
        "description": (
            "The matching keys, sorted by term and key. A full page includes a continuation token."
        ),
        "properties": {
            "keys": schema_ref("Names"),
            "results": array_schema({"type": "object", "additionalProperties": TEXT}),
            "continuation": TEXT,
            "partial": _PARTIAL_FIELD_SCHEMA,
        },
        "additionalProperties": False,
    },
    "ListError": described_schema(
        "Why the listing is incomplete: `timeout`, `insufficient_vnodes_available`, or"
        " another message.",
        TEXT,
    ),
    "ListReason": described_schema("The nodes that failed, and the reasons.", TEXT),
}

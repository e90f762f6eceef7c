"""Schemas of lists of keys and buckets. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.http.openapi.parts import TEXT, Json, array_schema, described_schema, schema_ref

_PRIMARIES_FIELD_SCHEMA: Final = described_schema(
    "Only stand-ins answered for some keys, which may be missing. Sent only then.", {"const": 0}
)

SCHEMAS: Final[Mapping[str, Json]] = {
    "Names": described_schema(
        "Names as text; bytes that are no UTF-8 are lone surrogates (U+DC80 to U+DCFF).",
        array_schema(TEXT),
    ),
    "KeyTotal": {
        "type": "object",
        "description": "The number of keys in a bucket.",
        "properties": {
            "count": {"type": "integer", "minimum": 0},
            "primaries": _PRIMARIES_FIELD_SCHEMA,
        },
        "required": ["count"],
    },
    "KeyList": {
        "type": "object",
        "description": "Keys of a bucket, in no order; an error instead if not all could be found.",
        "properties": {
            "keys": schema_ref("Names"),
            "props": schema_ref("Properties"),
            "primaries": _PRIMARIES_FIELD_SCHEMA,
            "error": schema_ref("ListError"),
            "reason": schema_ref("ListReason"),
        },
        "additionalProperties": False,
    },
    "BucketList": {
        "type": "object",
        "description": "Buckets of a type; an error instead if not all could be found.",
        "properties": {
            "buckets": schema_ref("Names"),
            "primaries": _PRIMARIES_FIELD_SCHEMA,
            "error": schema_ref("ListError"),
            "reason": schema_ref("ListReason"),
        },
        "additionalProperties": False,
    },
    "QueryResults": {
        "type": "object",
        "description": "Keys in the order of term and key; a full page has a continuation.",
        "properties": {
            "keys": schema_ref("Names"),
            "results": array_schema({"type": "object", "additionalProperties": TEXT}),
            "continuation": TEXT,
        },
        "additionalProperties": False,
    },
    "ListError": described_schema(
        "Why the list is not complete: `timeout`, `insufficient_vnodes_available`, or a sentence.",
        TEXT,
    ),
    "ListReason": described_schema("Which nodes could not read their disks, and why.", TEXT),
}

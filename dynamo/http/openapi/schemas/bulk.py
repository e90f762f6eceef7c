"""Schemas of requests for many keys and of their results, made from their structs. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.core.bulk import bulk
from dynamo.http.openapi.parts import (
    BASE64,
    TEXT,
    Json,
    array_schema,
    described_schema,
    object_schema,
    struct_schemas,
)
from dynamo.http.openapi.schemas.properties import TTL_S

_MEANINGS: Final = {
    "key_base64": "Instead of `key`, for any bytes.",
    "value": "The body, if it is UTF-8.",
    "value_base64": "Instead of `value`, for any bytes.",
    "content_type": f"By default `{bulk.TEXT_TYPE}`, or `{bulk.BINARY_TYPE}` for base64.",
    "meta": "As the headers `X-Riak-Meta-...`; names are kept in lower case.",
    "indexes": "Field and term of each index entry.",
    "links": "Bucket, key and tag of each link.",
    "context": "From a read: a write that sends it back replaces what that showed.",
    "ttl_s": "Seconds until the value expires, if it does.",
    "modified_at_ms": "When it was written, in Unix time.",
    "status": "As for a request for this key alone.",
    "values": "One with status 200, all siblings with 300.",
    "primaries": "Only stand-ins answered, so a missing object may exist.",
    "warning": "What had no effect, such as a context of another key.",
    "error": "Why it failed.",
    "definite": "Whether it surely had no effect; sent with each error.",
    "acks": "Nodes that are known to hold a write of unknown outcome.",
    "retry_after_s": "With status 429, the seconds to wait.",
    "failed": "How many have an `error`.",
}


def _struct_schema(struct: type, description: str, *required: str, **narrower: Json) -> Json:
    """The JSON Schema of a struct, with no nullable fields and no negative numbers.

    `narrower` replaces the schemas of single fields.
    """
    fields = {}
    made = struct_schemas([struct])[struct.__name__]
    for name, schema in made["properties"].items():
        [field] = [one for one in schema.get("anyOf", [schema]) if one.get("type") != "null"]
        field.pop("default", None)
        if field["type"] in ("integer", "number"):
            field["minimum"] = 0
        field = narrower.get(name, field)
        fields[name] = described_schema(_MEANINGS[name], field) if name in _MEANINGS else field
    return object_schema(description, {name: fields.pop(name) for name in required}, **fields)


def _request_schema(description: str, item: Json) -> Json:
    return object_schema(description, {"keys": {**array_schema(item), "maxItems": bulk.KEYS_MAX}})


_SIBLING: Final = _struct_schema(
    bulk.BulkSibling, "A value, or a tombstone that is concurrent with one."
)
_RESULT: Final = _struct_schema(
    bulk.BulkResult,
    "What became of one key.",
    "status",
    values=array_schema(_SIBLING),
    primaries={"const": 0},
)

SCHEMAS: Final[Mapping[str, Json]] = {
    "SiblingValues": object_schema(
        "All siblings, for a read that accepts none of their other forms.",
        {
            "values": array_schema(_SIBLING),
            "context": described_schema(_MEANINGS["context"], BASE64),
        },
    ),
    "BulkGet": _request_schema(
        "Keys to read.", {"anyOf": [TEXT, _struct_schema(bulk.KeyItem, "A key.")]}
    ),
    "BulkPut": _request_schema(
        "Values to store; those of one key are stored in order.",
        _struct_schema(bulk.PutItem, "A key and its value.", ttl_s=TTL_S),
    ),
    "BulkDelete": _request_schema(
        "Keys to delete.", {"anyOf": [TEXT, _struct_schema(bulk.DeleteItem, "A key.")]}
    ),
    "BulkResults": _struct_schema(
        bulk.BulkResponseBody,
        "The results, in the order of the request.",
        *("failed", "results"),
        results=array_schema(_RESULT),
    ),
}

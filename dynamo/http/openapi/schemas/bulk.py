"""Schemas of bulk requests and of the `versions` route, made from their structs. Pure."""

from collections.abc import Mapping
from typing import Final, cast

from dynamo.core.bulk import bulk, transactions
from dynamo.core.bulk.embedded_json import DEPTH_MAX, JSON_TYPE
from dynamo.core.bulk.ranges import RangeResponseBody
from dynamo.http.json_errors import JsonError
from dynamo.http.openapi.parts import (
    BASE64,
    TEXT,
    WHOLE,
    Json,
    array_schema,
    described_schema,
    map_schema,
    object_schema,
    struct_schemas,
)
from dynamo.http.openapi.schemas.properties import TTL_S

KEPT_ITEM: Final = r"(all|ttl|indexes|metadata|links|-(indexes|metadata)\.[^,]+)"
"""The pattern of one item of `keep`."""

_MEANINGS: Final = {
    "key_base64": "The key in base64. Use it instead of `key` for binary keys.",
    "value": "The value, if it is valid UTF-8.",
    "value_base64": "The value in base64. Use it instead of `value` for binary data.",
    "json": (
        f"The value as any JSON, including `null`, nested at most {DEPTH_MAX} levels deep. It"
        f" replaces `value` and `value_base64`, and requires the content type `{JSON_TYPE}` or one"
        " that ends in `+json`. A response has it only with `json=true`, and only for valid JSON."
    ),
    "content_type": (
        f"Defaults to `{bulk.TEXT_TYPE}` for `value`, `{bulk.BINARY_TYPE}` for `value_base64`, and"
        f" `{JSON_TYPE}` for `json`."
    ),
    "meta": (
        "User metadata, equivalent to the `X-Riak-Meta-...` headers. Names are stored"
        " in lower case."
    ),
    "indexes": "The field and term of each index entry.",
    "links": "The bucket, key and tag of each link.",
    "context": (
        "The causal context. A write that includes it replaces the values that the read returned."
    ),
    "ttl_s": (
        "The number of seconds until the value expires, or 0 if it never does. If a write omits it,"
        " the bucket's default TTL applies. The result of a write omits it instead of reporting 0."
    ),
    "keep": (
        "The attributes to keep from the values that the write replaces, with the items of the"
        " query parameter `keep`, which it overrides."
    ),
    "ttl_tag": (
        "An opaque tag. A write with this tag, and with the `ttl_s` and context of the same read,"
        " keeps the key's current expiry."
    ),
    "modified_at_ms": "When the value was written, in milliseconds since the Unix epoch.",
    "status": ("The HTTP status that a request for this key alone would have returned."),
    "values": "The value if the status is 200, or all siblings if it is 300.",
    "etag": "The ETag of a key that was found, without quotes.",
    "conflict_policy": (
        "`causal` if these are siblings in a bucket with the default policy. They then come from"
        " concurrent writes, and are a conflict even if they are equal."
    ),
    "primaries": (
        "Present if only stand-ins responded, in which case a missing object may still exist."
    ),
    "warning": ("The warnings about this key, in the format of `X-Dynamo-Warning`."),
    "code": "The stable error code, as in `X-Dynamo-Error`. Sent with every `error`.",
    "explanation": "For a quorum error, the parameter involved and what to change.",
    "error": "The reason for the failure.",
    "definite": (
        "Whether the failed operation is guaranteed to have had no effect. Sent with every error."
    ),
    "acks": ("The number of nodes known to have stored a write whose outcome is unknown."),
    "retry_after_s": "With status 429 or 503, the number of seconds to wait before retrying.",
    "failed": "The number of results with an `error`.",
    "type": "The bucket type, which must be consistent.",
    "action": (
        "What to do with the key. `delete` and `check` take no value. `context` is the condition:"
        " without it, `put` and `check` require an absent key, and `delete` has no condition."
    ),
    "index": "The position of the failed entry in the request, starting at 0.",
    "continuation": "Present if more results may follow, even if this page is short or empty.",
    "partial": "Present if keys may be missing: with `allow_partial`, or if no primary of a"
    " group responded.",
}


def _struct_schema(struct: type, description: str, *required: str, **narrower: Json) -> Json:
    """The JSON Schema of a struct, with no nullable fields and no negative numbers.

    `narrower` replaces the schemas of single fields.
    """
    fields = {}
    made = struct_schemas([struct])[struct.__name__]
    for name, schema in made["properties"].items():
        [field] = [
            variant for variant in schema.get("anyOf", [schema]) if variant.get("type") != "null"
        ]
        field.pop("default", None)
        if field.get("type") in ("integer", "number"):
            field["minimum"] = 0
        field = narrower.get(name, field)
        fields[name] = described_schema(_MEANINGS[name], field) if name in _MEANINGS else field
    return object_schema(description, {name: fields.pop(name) for name in required}, **fields)


def _request_schema(description: str, item: Json, keys_max: int = bulk.KEYS_MAX) -> Json:
    return object_schema(description, {"keys": {**array_schema(item), "maxItems": keys_max}})


def _fields_of(schema: Json) -> dict[str, Json]:
    """The fields of an object's schema, except for the key."""
    fields = cast("Mapping[str, Json]", schema["properties"])
    return {name: field for name, field in fields.items() if name not in ("key", "key_base64")}


_SIBLING: Final = _struct_schema(
    bulk.BulkSibling, "A value, or a tombstone that is concurrent with a value."
)
_RESULT: Final = _struct_schema(
    bulk.BulkResult,
    "The result for one key.",
    "status",
    values=array_schema(_SIBLING),
    primaries={"type": "integer", "enum": [0]},
)
_PUT_FIELDS: Final[Mapping[str, Json]] = {
    "ttl_s": TTL_S,
    "keep": array_schema({**TEXT, "pattern": f"^{KEPT_ITEM}$"}),
    "deleted": {"type": "boolean", "enum": [False]},
}
_PUT: Final = _struct_schema(
    bulk.PutItem,
    "A key and its value. An entry with a `modified_at_ms` other than 0 was read, so the bucket's"
    " jitter does not apply to its `ttl_s`. `deleted` must not be true.",
    **_PUT_FIELDS,
)
_ENTRY: Final = _struct_schema(
    transactions.TransactionItem,
    "A key, its condition, and what to do with it.",
    "bucket",
    action={**TEXT, "enum": ["put", "delete", "check"]},
    **_PUT_FIELDS,
)
_ENTRY_RESULT: Final = _struct_schema(
    transactions.TransactionResult, "The result of one entry.", "type", "bucket", "status"
)
_ERROR: Final = _struct_schema(JsonError, "An error.", "code", "error", "definite")
_VERSIONS_FIELDS: Final = {
    "values": described_schema("The key's concurrent values.", array_schema(_SIBLING)),
    "clock": map_schema(WHOLE, "The vector clock by node name, for display only."),
    **{name: _fields_of(_RESULT)[name] for name in ("context", "primaries", "warning")},
}

SCHEMAS: Final[Mapping[str, Json]] = {
    "Versions": object_schema(
        "A key's values, context and vector clock. All three are present, unless a write has the"
        " warning `values-omitted`.",
        {},
        **_VERSIONS_FIELDS,
    ),
    "NoVersions": {
        **_ERROR,
        "description": "An error. A missing key also has empty `values`, and a context.",
        "properties": _fields_of(_ERROR) | _VERSIONS_FIELDS,
    },
    "NewVersion": object_schema(
        "A value, and the context that it replaces.", {}, **_fields_of(_PUT)
    ),
    "DeletedVersions": object_schema(
        "The context of the values to delete. If it is empty or missing, nothing is deleted.",
        {},
        context=_VERSIONS_FIELDS["context"],
    ),
    "JsonError": _ERROR,
    "SiblingValues": object_schema(
        "All siblings, for a read that accepts only JSON.",
        {
            "values": array_schema(_SIBLING),
            "context": described_schema(_MEANINGS["context"], BASE64),
        },
    ),
    "BulkGet": _request_schema(
        "Keys to read.", {"anyOf": [TEXT, _struct_schema(bulk.KeyItem, "A key.")]}
    ),
    "BulkPut": _request_schema(
        "The values to store. Writes to the same key are applied in order.",
        _PUT,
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
    "Transaction": _request_schema(
        "The entries of a transaction, each for a different key.", _ENTRY, transactions.ENTRIES_MAX
    ),
    "TransactionResults": _struct_schema(
        transactions.TransactionResponseBody,
        "The result of each entry, in the order of the request. With 412, only the failed ones.",
        *("failed", "results"),
        results=array_schema(_ENTRY_RESULT),
    ),
    "RangeResults": _struct_schema(
        RangeResponseBody,
        "One page of a range, in order and without deleted keys.",
        *("failed", "results"),
        results=array_schema(_RESULT),
    ),
}

"""Schemas of requests for many keys, and of their results. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.core.bulk import BINARY_TYPE, KEYS_MAX, TEXT_TYPE
from dynamo.http.openapi.parts import (
    BASE64,
    FLAG,
    NUMBER,
    TEXT,
    WHOLE,
    Json,
    array,
    of,
    record,
    table,
)
from dynamo.http.openapi.schemas.properties import TTL_S

_KEY: Final = {"key": TEXT, "key_base64": of("Instead of `key`, for any bytes.", BASE64)}
_CONTEXT: Final = of("From a read: a write that sends it back replaces what that showed.", BASE64)
_LEFT_S: Final = of("Seconds until the value expires, if it does.", NUMBER)


def _texts(count: int, description: str) -> Json:
    return of(description, array({**array(TEXT), "minItems": count, "maxItems": count}))


_VALUE: Final = {
    "value": of("The body, if it is UTF-8.", TEXT),
    "value_base64": of("Instead of `value`, for any bytes.", BASE64),
    "content_type": of(f"By default `{TEXT_TYPE}`, or `{BINARY_TYPE}` for base64.", TEXT),
    "content_encoding": TEXT,
    "meta": table(TEXT, "As the headers `X-Riak-Meta-...`; names are kept in lower case."),
    "indexes": _texts(2, "Field and term of each index entry."),
    "links": _texts(3, "Bucket, key and tag of each link."),
}


def _request(description: str, item: Json) -> Json:
    return record(description, {"keys": {**array(item), "maxItems": KEYS_MAX}})


_SIBLING: Final = record(
    "A value, or a tombstone that is concurrent with one.",
    {},
    **_VALUE,
    ttl_s=_LEFT_S,
    modified_at_ms=of("When it was written, in Unix time.", WHOLE),
    deleted=FLAG,
)

_RESULT: Final = record(
    "What became of one key.",
    {"status": of("As for a request for this key alone.", WHOLE)},
    **_KEY,
    values=of("One with status 200, all siblings with 300.", array(_SIBLING)),
    context=_CONTEXT,
    primaries=of("Only stand-ins answered, so a missing object may exist.", {"const": 0}),
    ttl_s=_LEFT_S,
    error=of("Why it failed.", TEXT),
    definite=of("Whether it surely had no effect; sent with each error.", FLAG),
    acks=of("Nodes that are known to hold a write of unknown outcome.", WHOLE),
    retry_after_s=of("With status 429, the seconds to wait.", NUMBER),
)

SCHEMAS: Final[Mapping[str, Json]] = {
    "BulkGet": _request("Keys to read.", {"anyOf": [TEXT, record("A key.", {}, **_KEY)]}),
    "BulkPut": _request(
        "Values to store; those of one key are stored in order.",
        record("A key and its value.", {}, **_KEY, **_VALUE, context=_CONTEXT, ttl_s=TTL_S),
    ),
    "BulkDelete": _request(
        "Keys to delete.", {"anyOf": [TEXT, record("A key.", {}, **_KEY, context=_CONTEXT)]}
    ),
    "BulkResults": record(
        "The results, in the order of the request.",
        {"failed": of("How many have an `error`.", WHOLE), "results": array(_RESULT)},
    ),
}

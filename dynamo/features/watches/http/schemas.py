"""The schema of the events of a watch. Pure."""

from collections.abc import Mapping
from typing import Final, cast

from dynamo.core.watch_limits import EVENT_BYTES_MAX
from dynamo.http.openapi.parts import (
    BASE64,
    NODE,
    NUMBER,
    TEXT,
    Json,
    array_schema,
    described_schema,
    object_schema,
)
from dynamo.http.openapi.schemas import bulk, datatypes

_TRUE: Final[Json] = {"type": "boolean", "enum": [True]}
_VERSIONS: Final = cast("Mapping[str, Json]", bulk.SCHEMAS["Versions"]["properties"])
_DATATYPE: Final = cast("Mapping[str, Json]", datatypes.SCHEMAS["Datatype"]["properties"])

SCHEMAS: Final[Mapping[str, Json]] = {
    "WatchEvent": object_schema(
        "One event of a watch. An event about a key has `key` or `key_base64`, and one of `values`,"
        " `value`, `too_large` and `error`. Any other event has `synced`, `unreachable` or"
        " `error`.",
        {},
        key=described_schema("The key, if it is valid UTF-8.", TEXT),
        key_base64=described_schema("The key in base64, if it is not valid UTF-8.", BASE64),
        values=described_schema(
            "The key's concurrent values. It is empty if the key is missing.", _VERSIONS["values"]
        ),
        type=_DATATYPE["type"],
        value=described_schema("The value of a data type.", _DATATYPE["value"]),
        ttl_s=described_schema("The number of seconds until a data type expires.", NUMBER),
        modified_at_ms=described_schema(
            "When a data type was last changed, in milliseconds since 1970.", {"type": "integer"}
        ),
        context=described_schema(
            "The causal context, for a write that replaces these values or removes these members.",
            BASE64,
        ),
        conflict_policy=described_schema(
            "`causal` if these are siblings in a bucket with the default policy.",
            {"type": "string"},
        ),
        clock=_VERSIONS["clock"],
        primaries=described_schema(
            "Present if only stand-ins responded, in which case older values or keys may be"
            " missing.",
            _VERSIONS["primaries"],
        ),
        expired=described_schema("The key is missing because it has expired.", _TRUE),
        too_large=described_schema(
            f"The key's state exceeds {EVENT_BYTES_MAX // 1024} KiB or is a large collection. Read"
            " the key to get its content.",
            _TRUE,
        ),
        synced=described_schema("The initial states have been sent.", _TRUE),
        partial=described_schema(
            "With `synced`, some keys of the prefix may be missing. Another `synced` follows once"
            " they have been sent.",
            _TRUE,
        ),
        unreachable=described_schema(
            "The nodes that cannot be reached. It is sent when they change, and as a heartbeat."
            " A watch within one group names only the group's primaries.",
            array_schema(NODE),
        ),
        ended=described_schema("This is the last event, and `error` has the reason.", _TRUE),
        code=described_schema(
            "The stable error code, as in `X-Dynamo-Error`. Sent with every `error`.", TEXT
        ),
        error=described_schema(
            "Why the key cannot be read, the prefix cannot be listed, or the watch has ended.", TEXT
        ),
    )
}

"""Schemas of data types and of operations on them. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.core.buckets.property_rules import DATATYPES
from dynamo.core.datatypes.content import NUMBERS
from dynamo.http.openapi.parts import (
    BASE64,
    FLAG,
    TEXT,
    Json,
    array_schema,
    described_schema,
    object_schema,
    schema_ref,
)

_KIND: Final = described_schema("The `datatype` of the bucket type.", {"enum": sorted(DATATYPES)})
_INTEGER: Final[Json] = {"type": "integer"}
_AMOUNT: Final[Json] = {**_INTEGER, "minimum": -NUMBERS[-1], "maximum": NUMBERS[-1]}
_FIELD: Final[Json] = {"type": "string", "pattern": "^.+_(counter|set|register|flag|map)$"}
_CONTEXT: Final = described_schema(
    "From a read: removals spare what that read did not show.", BASE64
)

_ON_SET: Final = {
    "add": TEXT,
    "add_all": array_schema(TEXT),
    "remove": TEXT,
    "remove_all": array_schema(TEXT),
}
_ON_MAP: Final[Mapping[str, Json]] = {
    "remove": {"anyOf": [_FIELD, array_schema(_FIELD)]},
    "update": schema_ref("FieldOperations"),
}


def _fields_schema(description: str, **by_kind: Json) -> Json:
    return {
        "type": "object",
        "description": description,
        "patternProperties": {f"^.+_{kind}$": schema for kind, schema in by_kind.items()},
        "additionalProperties": False,
    }


SCHEMAS: Final[Mapping[str, Json]] = {
    "CounterValue": described_schema(
        "A whole number.", {"type": "string", "pattern": "^[+-]?[0-9]+$"}
    ),
    "MapValue": _fields_schema(
        "The fields of a map; each name ends in the type of its field.",
        counter=_INTEGER,
        set=array_schema(TEXT),
        register=TEXT,
        flag=FLAG,
        map=schema_ref("MapValue"),
    ),
    "Datatype": object_schema(
        "The value of a data type.",
        {"type": _KIND},
        value=described_schema(
            "Is left out only after an update of a key that is too large for an answer.",
            {"anyOf": [_INTEGER, array_schema(TEXT), schema_ref("MapValue")]},
        ),
        count=described_schema(
            "All members or fields of the key, if `value` may have only some.", _INTEGER
        ),
        continuation=described_schema("Asks for the next page; the last has none.", TEXT),
        context=described_schema("Of a set or map: send it with removals.", BASE64),
    ),
    "MissingDatatype": object_schema(
        "The key has no value.", {"type": _KIND, "error": {"const": "notfound"}}
    ),
    "CounterOperation": {
        "description": "An amount to add.",
        "anyOf": [
            _AMOUNT,
            {"enum": ["increment", "decrement"]},
            object_schema("Adds.", {"increment": _AMOUNT}),
            object_schema("Subtracts.", {"decrement": _AMOUNT}),
        ],
    },
    "FieldOperations": _fields_schema(
        "An operation for each field, which is made if it is missing.",
        counter=schema_ref("CounterOperation"),
        set=object_schema("On a set.", {}, **_ON_SET),
        register={"anyOf": [TEXT, object_schema("Assigns.", {"assign": TEXT})]},
        flag={"enum": ["enable", "disable"]},
        map=object_schema("On a map.", {}, **_ON_MAP),
    ),
    "DatatypeOperation": {
        "description": "An operation on the bucket type's `datatype`.",
        "anyOf": [
            schema_ref("CounterOperation"),
            object_schema(
                "On a set; a gset or hll has no removals.", {}, **_ON_SET, context=_CONTEXT
            ),
            object_schema(
                "On a map; removals come before updates.", {}, **_ON_MAP, context=_CONTEXT
            ),
        ],
    },
}

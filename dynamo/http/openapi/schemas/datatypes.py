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
    "The context from a read. Removals do not affect additions that the read did not return.",
    BASE64,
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
    "CounterValue": described_schema("An integer.", {"type": "string", "pattern": "^[+-]?[0-9]+$"}),
    "MapValue": _fields_schema(
        "The fields of a map. Each name ends with the field's type.",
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
            "The value. It is omitted only after an update, if it is too large for the response.",
            {"anyOf": [_INTEGER, array_schema(TEXT), schema_ref("MapValue")]},
        ),
        count=described_schema(
            "The total number of members or fields, if `value` may be incomplete.", _INTEGER
        ),
        continuation=described_schema(
            "The token for the next page. Omitted on the last page.", TEXT
        ),
        context=described_schema(
            "The context of a set or map. Include it in requests that remove members.", BASE64
        ),
    ),
    "MissingDatatype": object_schema(
        "The response for a key that does not exist.",
        {"type": _KIND, "error": {"const": "notfound"}},
    ),
    "CounterOperation": {
        "description": "An amount to add.",
        "anyOf": [
            _AMOUNT,
            {"enum": ["increment", "decrement"]},
            object_schema("Increments the counter.", {"increment": _AMOUNT}),
            object_schema("Decrements the counter.", {"decrement": _AMOUNT}),
        ],
    },
    "FieldOperations": _fields_schema(
        "An operation for each field. Missing fields are created.",
        counter=schema_ref("CounterOperation"),
        set=object_schema("An operation on a set.", {}, **_ON_SET),
        register={
            "anyOf": [TEXT, object_schema("Assigns a value to the register.", {"assign": TEXT})]
        },
        flag={"enum": ["enable", "disable"]},
        map=object_schema("An operation on a map.", {}, **_ON_MAP),
    ),
    "DatatypeOperation": {
        "description": "An operation on the bucket type's `datatype`.",
        "anyOf": [
            schema_ref("CounterOperation"),
            object_schema(
                "An operation on a set. A gset or hll does not support removals.",
                {},
                **_ON_SET,
                context=_CONTEXT,
            ),
            object_schema(
                "An operation on a map. Removals are applied before updates.",
                {},
                **_ON_MAP,
                context=_CONTEXT,
            ),
        ],
    },
}

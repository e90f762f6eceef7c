"""Helpers that make references and JSON Schemas. Pure."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

Json = Mapping[str, object]
"""A part of the OpenAPI document."""

TEXT: Final[Json] = {"type": "string"}
WHOLE: Final[Json] = {"type": "integer", "minimum": 0}
NUMBER: Final[Json] = {"type": "number", "minimum": 0}
FLAG: Final[Json] = {"type": "boolean"}
BASE64: Final[Json] = {"type": "string", "contentEncoding": "base64"}


def schema_ref(schema: str) -> Json:
    """A reference to a schema."""
    return {"$ref": f"#/components/schemas/{schema}"}


def component_ref(kind: str, name: str, there: Mapping[str, Json]) -> Json:
    """A `$ref` to an OpenAPI component. `there` has all components of this kind, by name.

    Raises:
        KeyError: there is none of that name.
    """
    if name not in there:
        raise KeyError(name)
    return {"$ref": f"#/components/{kind}/{name}"}


def described_schema(description: str, schema: Json) -> Json:
    """A schema with a description."""
    return {**schema, "description": description}


def array_schema(items: Json) -> Json:
    """The schema of an array whose items have the schema `items`."""
    return {"type": "array", "items": items}


def nullable_schema(schema: Json) -> Json:
    """The schema, or null."""
    return {"anyOf": [schema, {"type": "null"}]}


def map_schema(values: Json, keys: str) -> Json:
    """The schema of a JSON object with arbitrary property names; `keys` is its description."""
    return {"type": "object", "additionalProperties": values, "description": keys}


def object_schema(description: str, required: Mapping[str, Json], **optional: Json) -> Json:
    """The schema of a JSON object that has only the given properties."""
    return {
        "type": "object",
        "description": description,
        "properties": {**required, **optional},
        "required": list(required),
        "additionalProperties": False,
    }


def struct_schemas(structs: Iterable[type]) -> dict[str, dict[str, Any]]:
    """The schemas of these structs and of the types that they contain, by class name."""
    made = msgspec.json.schema_components(structs, ref_template="#/components/schemas/{name}")[1]
    _replace_tuples(made)
    return made


def _replace_tuples(part: object) -> None:
    """Describe tuples as arrays of a fixed length, since few generators support `prefixItems`."""
    if isinstance(part, dict):
        if items := part.pop("prefixItems", None):
            distinct = [item for at, item in enumerate(items) if item not in items[:at]]
            part["items"] = distinct[0] if len(distinct) == 1 else {"anyOf": distinct}
        part = list(part.values())
    if isinstance(part, list):
        for inner in part:
            _replace_tuples(inner)


NODE: Final = described_schema("A node's name.", TEXT)

"""Helpers that make references and JSON Schemas. Pure."""

from collections.abc import Mapping
from typing import Final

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


NODE: Final = described_schema("A node's name.", TEXT)

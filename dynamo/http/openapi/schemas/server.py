"""Schemas of the answers about the node itself. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.http.openapi.parts import TEXT, Json, array_schema, map_schema, schema_of

SCHEMAS: Final[Mapping[str, Json]] = {
    "Resources": map_schema(TEXT, "Resource to path."),
    "Stats": map_schema(
        {
            "anyOf": [
                {"type": ["number", "string", "boolean"]},
                array_schema({"type": ["string", "object"]}),
            ]
        },
        "Metric to value: times in microseconds, `_total` since start, others of the last minute.",
    ),
    "Description": schema_of("This description.", {"type": "object"}),
}

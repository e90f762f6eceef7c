"""Schemas of the answers about the node itself. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.http.openapi.parts import TEXT, Json, array_schema, described_schema, map_schema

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
    "Description": described_schema("This description.", {"type": "object"}),
}

"""Schemas of the answers about the node itself. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.http.openapi.parts import TEXT, Json, array_schema, described_schema, map_schema

SCHEMAS: Final[Mapping[str, Json]] = {
    "Resources": map_schema(TEXT, "The path of each resource."),
    "Stats": map_schema(
        {
            "anyOf": [
                {"type": ["number", "string", "boolean"]},
                array_schema({"type": ["string", "object"]}),
            ]
        },
        "The value of each metric. Times are in microseconds. Metrics that end in"
        " `_total` count since startup, and the others cover the last minute.",
    ),
    "Description": described_schema("An OpenAPI document.", {"type": "object"}),
}

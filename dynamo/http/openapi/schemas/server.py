"""Schemas of the answers about the node itself. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.http.openapi.parts import TEXT, Json, array, map_of, schema_of

SCHEMAS: Final[Mapping[str, Json]] = {
    "Resources": map_of(TEXT, "Resource to path."),
    "Stats": map_of(
        {
            "anyOf": [
                {"type": ["number", "string", "boolean"]},
                array({"type": ["string", "object"]}),
            ]
        },
        "Metric to value: times in microseconds, `_total` since start, others of the last minute.",
    ),
    "Description": schema_of("This description.", {"type": "object"}),
}

"""Schemas of plain text and HTML answers. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.http.openapi.parts import TEXT, Json, schema_of

SCHEMAS: Final[Mapping[str, Json]] = {
    "Text": schema_of("A short text.", TEXT),
    "Page": schema_of("A status as a short HTML page.", TEXT),
}

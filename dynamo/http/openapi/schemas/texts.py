"""Schemas of plain text and HTML answers. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.http.openapi.parts import TEXT, Json, described_schema

SCHEMAS: Final[Mapping[str, Json]] = {
    "Text": described_schema("A short text.", TEXT),
    "Page": described_schema("A status as a short HTML page.", TEXT),
}

"""Schemas of plain text and HTML answers. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.http.openapi.parts import TEXT, Json, described_schema

SCHEMAS: Final[Mapping[str, Json]] = {
    "Text": described_schema("A plain-text message.", TEXT),
    "Page": described_schema("A short HTML page that states the status.", TEXT),
}

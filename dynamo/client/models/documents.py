"""JSON documents, and the paths and field names in them. Pure."""

from dataclasses import dataclass, field
from typing import Any, TypeAlias

import msgspec

JsonPath = tuple[str | int, ...]

Json: TypeAlias = Any
"""A parsed JSON document, or a part of one."""

Part: TypeAlias = Any
"""A model instance, or any object inside one."""

SCALARS = frozenset({str, int, float, bool, bytes, type(None)})

# Floats stay unparsed, so that they keep every digit.
parse = msgspec.json.Decoder(float_hook=msgspec.Raw).decode
serialize = msgspec.json.Encoder().encode


@dataclass(frozen=True, slots=True)
class Layout:
    """How the fields of one class appear in JSON.

    Attributes:
        attributes: The attribute for each JSON name, or for each position of an array-like struct.
        renamed: For each name that pydantic writes but does not read, the name that it reads.
        aliases: For each name that pydantic reads, the name under which its field is stored.
        excluded: The names that are read but never written.
        computed: The names of pydantic's computed fields.
        unreadable: The names that pydantic writes but does not read, and that cannot be renamed.
    """

    attributes: dict[str | int, str]
    renamed: dict[str, str] = field(default_factory=dict)
    aliases: dict[str, str] = field(default_factory=dict)
    excluded: set[str] = field(default_factory=set)
    computed: set[str] = field(default_factory=set)
    unreadable: set[str] = field(default_factory=set)


def content_at(document: Json, path: JsonPath) -> Json:
    """Return a part of a document, or `msgspec.UNSET` if the path does not exist."""
    try:
        for step in path:
            document = document[step]
    except (LookupError, TypeError):
        return msgspec.UNSET
    return document


def field_path(steps: JsonPath) -> str:
    """Format the location of a nested field, such as `lines[0].price`."""
    parts = (f"[{step}]" if isinstance(step, int) else f".{step}" for step in steps)
    return "".join(parts).removeprefix(".")

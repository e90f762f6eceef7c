"""JSON documents, and the paths and field names in them. Pure."""

import re
from dataclasses import dataclass, field
from typing import Any, TypeAlias

import msgspec

JsonPath = tuple[str | int, ...]

Json: TypeAlias = Any
"""A parsed JSON document, or a part of one."""

Part: TypeAlias = Any
"""A model instance, or any object inside one."""

SCALARS = frozenset({str, int, float, bool, bytes, type(None)})

NEGATIVE_ZERO = re.compile(rb"-0(?![.\deE])")
"""The only integer whose text `int` does not keep. It may also match inside a string."""

STRING_OR_NUMBER = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"|(-?\d[-+.\deE]*)')
"""Finds the numbers of a document, in group 1."""

_NEGATIVE_ZERO_AS_FLOAT = "-0.0E-000000"

_parse = msgspec.json.Decoder(float_hook=msgspec.Raw).decode
serialize = msgspec.json.Encoder().encode


def parse(body: bytes) -> Json:
    """Parse a document. Floats and `-0` stay unparsed, so that they keep their text."""
    if not NEGATIVE_ZERO.search(body):
        return _parse(body)
    marker = _NEGATIVE_ZERO_AS_FLOAT.encode()
    marked = STRING_OR_NUMBER.sub(lambda token: marker if token[1] == b"-0" else token[0], body)
    decoder = msgspec.json.Decoder(
        float_hook=lambda text: msgspec.Raw("-0" if text == _NEGATIVE_ZERO_AS_FLOAT else text)
    )
    return decoder.decode(marked)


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

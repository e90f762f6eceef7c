"""Finds the Python object behind each path of a model instance's JSON document. Pure.

The result is incomplete if a class has a custom serializer that changes the document's structure.
"""

from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from typing import Any

import msgspec

JsonPath = tuple[str | int, ...]


def parts_by_path(instance: object) -> dict[JsonPath, object]:
    """Map each path to its object, including the paths of fields that are read but not written."""
    parts: dict[JsonPath, object] = {}
    visited: set[int] = set()  # a field that is not written may refer back to its parent
    pending: list[tuple[JsonPath, Any]] = [((), instance)]
    while pending:
        path, part = pending.pop()
        if getattr(type(part), "__pydantic_root_model__", False):
            part = part.root
        parts[path] = part
        if id(part) not in visited:
            visited.add(id(part))
            children = [((*path, step), child) for step, child in _children(part)]
            pending.extend(reversed(children))
    return parts


def _children(part: Any) -> Iterator[tuple[str | int, object]]:  # noqa: ANN401 - any field's value
    own_class = type(part)
    if isinstance(part, dict):
        yield from ((key if isinstance(key, str) else str(key), part[key]) for key in part)
    elif isinstance(part, list | tuple | set | frozenset):
        yield from enumerate(part)
    elif isinstance(part, msgspec.Struct):
        yield from zip(
            own_class.__struct_encode_fields__, msgspec.structs.astuple(part), strict=True
        )
    elif hasattr(own_class, "__pydantic_fields__"):
        for name, info in own_class.__pydantic_fields__.items():
            yield from ((alias, getattr(part, name, None)) for alias in _json_names(name, info))
    elif is_dataclass(own_class):
        yield from ((field.name, getattr(part, field.name, None)) for field in fields(own_class))


def _json_names(name: str, info: Any) -> list[str]:  # noqa: ANN401 - pydantic may not be installed
    """The name that a pydantic field is written as or, if it is excluded, those it is read from."""
    if not info.exclude:
        return [info.serialization_alias or name]
    aliases = getattr(info.validation_alias, "choices", [info.validation_alias])
    return [name, *(alias for alias in aliases if isinstance(alias, str))]

"""Relates the objects in a model instance to the parts of its JSON document. Pure.

The result is incomplete if a class has a custom serializer that changes the document's structure.
"""

from collections import deque
from dataclasses import dataclass, fields, is_dataclass
from functools import lru_cache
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
        excluded: The names that are read but never written.
        computed: The names of pydantic's computed fields.
        unreadable: The names that pydantic writes but does not read, and that cannot be renamed.
    """

    attributes: dict[str | int, str]
    renamed: dict[str, str]
    excluded: frozenset[str] = frozenset()
    computed: frozenset[str] = frozenset()
    unreadable: frozenset[str] = frozenset()


def layout_of(part: Part) -> Layout | None:
    """Return the layout of a dataclass, struct or pydantic instance, and None for other objects."""
    return class_layout(part.__class__)


@lru_cache(maxsize=1024)
def class_layout(model: Part) -> Layout | None:
    """Like `layout_of`, for a class."""
    if issubclass(model, msgspec.Struct):
        config, names = model.__struct_config__, model.__struct_fields__
        if config.array_like:
            return Layout(dict(enumerate(names, start=0 if config.tag is None else 1)), {})
        return Layout(dict(zip(model.__struct_encode_fields__, names, strict=True)), {})
    if hasattr(model, "__pydantic_validator__"):
        return _pydantic_layout(model)
    if is_dataclass(model):
        return Layout({field.name: field.name for field in fields(model)}, {})
    return None


def _pydantic_layout(model: Part) -> Layout:
    config = getattr(model, "model_config", None) or getattr(model, "__pydantic_config__", {})
    decorators = model.__pydantic_decorators__
    # A validator that receives the raw input may translate the names itself.
    reads_any_name = any(one.info.mode != "after" for one in decorators.model_validators.values())
    attributes: dict[str | int, str] = {}
    renamed, excluded, unreadable = {}, set(), set()
    declared = getattr(model, "__pydantic_fields__", None) or getattr(model, "model_fields", {})
    for name, info in declared.items():
        aliases = getattr(info.validation_alias, "choices", [info.validation_alias or name])
        readable = [alias for alias in aliases if isinstance(alias, str)]
        if config.get("validate_by_alias") is False:
            readable = []
        if config.get("populate_by_name") or config.get("validate_by_name"):
            readable.append(name)
        written = info.serialization_alias or name
        if info.exclude:
            excluded.update(readable)
            attributes.update(dict.fromkeys(readable, name))
            continue
        if readable and written not in readable and not reads_any_name:
            renamed[written] = readable[0]
        elif written not in readable:
            unreadable.add(written)
        attributes[renamed.get(written, written)] = name
    computed = (one.info.alias or name for name, one in decorators.computed_fields.items())
    return Layout(
        attributes, renamed, frozenset(excluded), frozenset(computed), frozenset(unreadable)
    )


def children(part: Part) -> dict[str | int, Part]:
    """Return the objects directly inside `part`, by their JSON name or position."""
    if layout := layout_of(part):
        if "root" in layout.attributes and getattr(part, "__pydantic_root_model__", False):
            return children(part.root)
        found = {step: getattr(part, name, None) for step, name in layout.attributes.items()}
        return found | (getattr(part, "__pydantic_extra__", None) or {})
    if isinstance(part, dict):
        return {str(getattr(key, "value", key)): child for key, child in part.items()}
    if isinstance(part, list | tuple | deque | set | frozenset):
        return dict(enumerate(part))
    return {}


def parts_by_path(instance: object) -> dict[JsonPath, object]:
    """Map each path to its object, except for the paths of scalars."""
    parts: dict[JsonPath, object] = {}
    visited: set[int] = set()  # a field that is not written may refer back to its parent
    pending: list[tuple[JsonPath, Part]] = [((), instance)]
    for path, part in pending:
        parts[path] = part
        if id(part) not in visited:
            visited.add(id(part))
            for step, child in children(part).items():
                if type(child) not in SCALARS:
                    pending.append(((*path, step), child))
    return parts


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

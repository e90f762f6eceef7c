"""Relates the objects in a model instance to the parts of its JSON document. Pure.

The result is incomplete if a class has a custom serializer that changes the document's structure.
"""

from collections import UserList, deque
from collections.abc import Callable, Mapping, Set, ValuesView
from dataclasses import fields, is_dataclass
from datetime import date, datetime
from functools import lru_cache
from inspect import getattr_static
from pathlib import PurePath

import msgspec

from dynamo.client.models.documents import SCALARS, JsonPath, Layout, Part
from dynamo.client.models.pydantic_adapter import (
    EXTRA_FIELDS,
    IS_ROOT_MODEL,
    VALIDATOR,
    model_layout,
)

_SCALAR_BASES: dict[type, Callable[[Part], object]] = {
    str: str.__str__,
    int: int.__int__,
    float: float.__float__,
    datetime: datetime.isoformat,
    date: date.isoformat,
    PurePath: PurePath.__str__,
}
"""How to encode a subclass, such as NumPy's `float64`, without calling the methods it overrides."""


def layout_of(part: Part) -> Layout | None:
    """Return the layout of a dataclass, struct or pydantic instance, and None for other objects."""
    return class_layout(part.__class__)


@lru_cache(maxsize=1024)
def class_layout(model: Part) -> Layout | None:
    """Like `layout_of`, for a class."""
    if issubclass(model, msgspec.Struct):
        config = model.__struct_config__
        names = model.__struct_fields__
        if config.array_like:
            return Layout(dict(enumerate(names, start=0 if config.tag is None else 1)))
        return Layout(dict(zip(model.__struct_encode_fields__, names, strict=True)))
    if hasattr(model, VALIDATOR):
        return model_layout(model)
    if is_dataclass(model):
        return Layout({field.name: field.name for field in fields(model)})
    return None


def is_collection(part: Part) -> bool:
    """Whether an object is stored as a JSON array of its items."""
    return isinstance(part, list | tuple | deque | range | UserList | Set | ValuesView)


def children(part: Part) -> dict[str | int, Part]:
    """Return the objects directly inside `part`, by their JSON name or position."""
    if layout := layout_of(part):
        if "root" in layout.attributes and getattr(part, IS_ROOT_MODEL, False):
            return children(part.root)
        found = {step: getattr(part, name, None) for step, name in layout.attributes.items()}
        return found | (getattr(part, EXTRA_FIELDS, None) or {})
    if isinstance(part, Mapping):
        return {str(getattr(key, "value", key)): child for key, child in part.items()}
    if is_collection(part):
        return dict(enumerate(part))
    return {}


def as_builtin(part: object) -> object:
    """Convert an object that the library cannot encode, but that may satisfy its declared type."""
    if isinstance(part, msgspec.Raw):
        return None  # only `to_builtins` cannot handle it
    if isinstance(part, Mapping):
        return dict(part)
    if is_collection(part):
        return list(children(part).values())
    for builtin, convert in _SCALAR_BASES.items():
        if isinstance(part, builtin):
            return convert(part)
    raise TypeError(f"objects of type {type(part).__name__} cannot be encoded as JSON")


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


def assign_defaults(instance: object) -> None:
    """Assign the dataclass defaults that msgspec leaves on the class, and so would not encode."""
    for part in parts_by_path(instance).values():
        for field in fields(part) if is_dataclass(part) and not isinstance(part, type) else ():
            if getattr_static(part, field.name, part) is field.default is getattr(part, field.name):
                vars(part).setdefault(field.name, field.default)

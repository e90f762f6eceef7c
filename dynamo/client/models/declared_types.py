"""Finds the type that a class declares for a part of its instance. Pure.

The result is `Any` wherever the declaration is missing or ambiguous.
"""

from collections.abc import Mapping
from functools import lru_cache
from types import NoneType, UnionType
from typing import Annotated, Any, Union, cast, get_args, get_origin, get_type_hints, is_typeddict

from dynamo.client.models.documents import Part
from dynamo.client.models.parts import layout_of


def type_of_child(declared: Part, parent: Part, step: str | int) -> Part:
    """Return the declared type of one of the `children` of `parent`, whose type is `declared`."""
    declared = _unwrapped(declared)
    if layout := layout_of(parent):
        return _field_types(parent.__class__).get(layout.attributes.get(step, ""), Any)
    if is_typeddict(declared):
        return _field_types(declared).get(str(step), Any)
    arguments = get_args(declared)
    if not arguments or _origin(declared) in (Union, UnionType):
        return Any
    if isinstance(parent, Mapping):
        return arguments[-1]
    if _origin(declared) is tuple and arguments[-1] is not Ellipsis:
        return dict(enumerate(arguments)).get(int(step), Any)
    return arguments[0]


def names_class_of(declared: Part, part: Part) -> bool:
    """Whether `declared` names the class of `part` or a base such as `Collection`, unlike `Any`."""
    declared = _unwrapped(declared)
    origin = _origin(declared) or declared
    if origin in (Union, UnionType):  # the reader could not tell which member was written
        return False
    try:
        return origin is not object and isinstance(part, origin)
    except TypeError:  # it is not a class
        return False


def _origin(declared: Part) -> Part:
    """`get_origin`, for whose argument of unknown type mypy would select the wrong overload."""
    return get_origin(cast("object", declared))


def _unwrapped(declared: Part) -> Part:
    """Remove `Annotated`, `| None` and an alias from a type."""
    declared = getattr(declared, "__value__", declared)
    arguments = [argument for argument in get_args(declared) if argument is not NoneType]
    origin = _origin(declared)
    if origin is Annotated or (origin in (Union, UnionType) and len(arguments) == 1):
        return _unwrapped(arguments[0])
    return declared


@lru_cache(maxsize=1024)
def _field_types(model: Part) -> dict[str, Part]:
    if declared := getattr(model, "__pydantic_fields__", None):
        return {name: info.annotation for name, info in declared.items()}
    try:
        return get_type_hints(model)
    except (NameError, TypeError):
        return {}

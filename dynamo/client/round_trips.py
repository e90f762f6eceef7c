"""Compares an instance with what a reader will decode, and explains each difference. Pure.

Instances are compared instead of documents, because a lossy serializer gives both the same JSON.
"""

import math
import pickle
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date, time, timedelta
from enum import Enum
from itertools import chain
from numbers import Number
from operator import attrgetter

import msgspec

from dynamo.client.model_parts import (
    SCALARS,
    Json,
    JsonPath,
    Part,
    children,
    class_layout,
    content_at,
    layout_of,
)

_INEXACT = (Number, date, time, timedelta, Iterator, type(None))
"""The types that a serializer may approximate. Rounding a timestamp, for example, is deliberate."""


class Cause(Enum):
    """Why a field is not read back as it was written. Each value completes a message."""

    VALIDATED = "will be read back with a different value, because the class changes it on reading"
    RETYPED = "will be read back as {read} instead of {written}; declare its exact type"
    ROUNDED = "will be read back with a different value, because its serializer is not exact"
    EXCLUDED = "is not stored, because the class excludes it from its JSON"
    NOT_FINITE = "is NaN or infinity, which JSON cannot represent; use None instead"
    WRONG_CLASS = (
        "would be read back as {read} instead of {written}; declare a union whose members have a"
        " tag field"
    )
    LOST = "would lose its value; give it a type, alias or serializer that preserves it in JSON"

    @property
    def destroys_data(self) -> bool:
        """Whether the write must be rejected. Other causes only warrant a warning."""
        return self in (Cause.NOT_FINITE, Cause.WRONG_CLASS, Cause.LOST)


@dataclass(frozen=True, slots=True)
class Difference:
    """A part of an instance, and the different object that is read in its place."""

    path: JsonPath
    written: Part
    read: Part
    is_excluded: bool = False
    is_unreadable: bool = False

    def cause(self, written_document: Json, read_document: Json) -> Cause:
        """Classify the difference, given the JSON of both instances."""
        written, read = self.written, self.read
        content = content_at(written_document, self.path)
        if self.is_excluded:
            return Cause.EXCLUDED
        if loss := Cause.LOST if self.is_unreadable else loss_in(written, content):
            return loss
        if type(written) is type(read) or read is None or written is None:
            if content is msgspec.UNSET and written_document != read_document:
                return Cause.VALIDATED  # a custom serializer has changed the document's structure
            if content != content_at(read_document, self.path) or content == written:
                return Cause.VALIDATED
            if read is not None and (isinstance(written, _INEXACT) or _is_reordered(written, read)):
                return Cause.ROUNDED
            return Cause.RETYPED if _has_same_size(written, read) else Cause.LOST
        # `Box(...)` and `Box[int](...)` are instances of the same generic pydantic model.
        origin = getattr(read, "__pydantic_generic_metadata__", {}).get("origin") or type(read)
        if layout_of(written) and layout_of(read) and not isinstance(written, origin):
            return Cause.WRONG_CLASS
        return Cause.RETYPED


def _is_reordered(written: Part, read: Part) -> bool:
    """Whether two sequences hold the same scalars."""
    return (
        isinstance(written, list | tuple)
        and SCALARS.issuperset(map(type, written))
        and sorted(map(repr, written)) == sorted(map(repr, read))
    )


def _has_same_size(written: Part, read: Part) -> bool:
    return isinstance(written, dict | set | frozenset) and len(written) == len(read or ())


def loss_in(part: Part, content: Json) -> Cause | None:
    """Look for information in `part` that its JSON `content` lacks."""
    if isinstance(part, float) and not math.isfinite(part) and content is None:
        return Cause.NOT_FINITE
    if hasattr(part, "get_secret_value") and content == str(part) != part.get_secret_value():
        return Cause.LOST
    layout = layout_of(part)
    if isinstance(part, dict) and isinstance(content, dict) and len(content) < len(part):
        return Cause.LOST
    for step, child in children(part).items() if isinstance(content, dict | list) else ():
        inner = content_at(content, (step,))
        if inner is not msgspec.UNSET:
            if loss := loss_in(child, inner):
                return loss
        elif child is None or child is msgspec.UNSET:
            continue
        elif layout and step not in layout.excluded and not isinstance(part, msgspec.Struct):
            return Cause.LOST
    return None


def differences(written: Part, read: Part, path: JsonPath = ()) -> Iterator[Difference]:
    """Yield the innermost parts that differ, and every object whose class differs."""
    if are_equal(written, read):
        return
    ours, theirs = children(written), children(read)
    layout = layout_of(written)
    is_same_type = type(written) is type(read)
    if layout and is_same_type and getattr(written, "__pydantic_root_model__", False):
        yield from differences(written.root, read.root, path)
        return
    if layout and layout_of(read):
        if not is_same_type or ours.keys() != theirs.keys():
            yield Difference(path, written, read)
    elif not (is_same_type and _have_same_keys(written, read)) or _is_reordered(written, read):
        if not (is_same_type and _have_same_state(written, read)):
            yield Difference(path, written, read)
        return
    for step, child in ours.items():
        if layout and step in layout.excluded:
            if not are_equal(child, theirs.get(step)):
                yield Difference((*path, step), child, theirs.get(step), is_excluded=True)
        elif layout and step in layout.unreadable and not are_equal(child, theirs.get(step)):
            yield Difference((*path, step), child, theirs.get(step), is_unreadable=True)
        elif step in theirs:
            yield from differences(child, theirs[step], (*path, step))


def _have_same_keys(first: Part, second: Part) -> bool:
    if isinstance(first, dict):
        return bool(first.keys() == second.keys())
    return isinstance(first, list | tuple | deque) and len(first) == len(second)


def _have_same_state(first: Part, second: Part) -> bool:
    """Compare objects for which `==` is useless, such as NaN, arrays and plain instances."""
    try:
        return pickle.dumps(first) == pickle.dumps(second)
    except (pickle.PickleError, TypeError, AttributeError):
        return hasattr(first, "__dict__") and are_equal(vars(first), vars(second))


def are_equal(first: Part, second: Part) -> bool:
    """Like `==`, but False if the objects cannot be compared."""
    try:
        if hasattr(type(first), "__pydantic_validator__") or type(first) is list:
            return _are_columns_equal([first], [second])
        return bool(first == second)
    except (TypeError, ValueError, AttributeError, ArithmeticError, RecursionError):
        return False


def _are_columns_equal(ours: list[Part], theirs: list[Part]) -> bool:
    """Compare pydantic instances one field at a time, which is much faster than their `==`."""
    if not ours or type(ours[0]) in SCALARS:
        return ours == theirs
    kind, *other_kinds = {*map(type, ours), *map(type, theirs)}
    if other_kinds:
        return ours == theirs
    if kind is list:
        return [*map(len, ours)] == [*map(len, theirs)] and _are_columns_equal(
            [*chain.from_iterable(ours)], [*chain.from_iterable(theirs)]
        )
    layout = class_layout(ours[0].__class__)
    if not layout or layout.excluded or not hasattr(kind, "__pydantic_extra__"):
        return ours == theirs
    names = [*layout.attributes.values()]
    if all(type(getattr(ours[0], name)) in SCALARS for name in names):
        names = ["__dict__"]
    return all(
        _are_columns_equal([*map(getter, ours)], [*map(getter, theirs)])
        for getter in map(attrgetter, [*names, "__pydantic_extra__"])
    )

"""Compares an instance with what a reader will decode, and explains each difference. Pure.

Instances are compared instead of documents, because a lossy serializer gives both the same JSON.
"""

import math
import pickle
from collections import deque
from collections.abc import Iterator, Mapping, Set
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, time, timezone
from enum import Enum
from itertools import chain
from operator import attrgetter
from typing import Any

import msgspec

from dynamo.client.models import pydantic_adapter
from dynamo.client.models.declared_types import names_class_of, type_of_child
from dynamo.client.models.documents import SCALARS, Json, JsonPath, Part, content_at
from dynamo.client.models.parts import (
    children,
    class_layout,
    is_collection,
    layout_of,
    parts_by_path,
)
from dynamo.client.models.pydantic_adapter import EXTRA_FIELDS, IS_ROOT_MODEL, VALIDATOR


class Cause(Enum):
    """Why a field is not read back as it was written. Each value completes a message."""

    VALIDATED = "will be read back with a different value, because the class changes it on reading"
    BASE_CLASS = "is stored with all its fields, but will be read back as its declared base class"
    RETYPED = "would be read back as {read} instead of {written}; declare its exact type"
    CONVERTED = "would be read back with different contents; check its declared type and aliases"
    NO_ZONE = "would be read back without its time zone; store the zone in a separate field"
    NO_SETTING = "would lose its maxlen, default_factory or order; restore it in __post_init__"
    INEXACT = "would be read back with a different value; make its serializer exact"
    UNSTABLE = "would change again on every read; make its validator idempotent"
    EXCLUDED = "is not stored, because the class excludes it from its JSON"
    NOT_FINITE = "is NaN or infinity, which JSON cannot represent; use None instead"
    WRONG_CLASS = (
        "would be read back as {read} instead of {written}; declare a union whose members have a"
        " tag field"
    )
    LOST = "would lose its value; give it a type, alias or serializer that preserves it in JSON"


DECLARED_BY_CLASS = frozenset({Cause.VALIDATED, Cause.BASE_CLASS, Cause.EXCLUDED})
"""The differences that a class asks for. Any other is an error."""


@dataclass(frozen=True, slots=True)
class Difference:
    """A part of an instance, and the different object that is read in its place."""

    path: JsonPath
    written: Part
    read: Part
    known_cause: Cause | None = None

    def cause(self, written_document: Json, read_document: Json) -> Cause:
        """Classify the difference, given the JSON of both instances."""
        written = self.written
        read = self.read
        content = content_at(written_document, self.path)
        is_altered = content != content_at(read_document, self.path)
        is_read_as_stored = not is_altered and content is not msgspec.UNSET
        if self.known_cause and not (self.known_cause is Cause.LOST and is_read_as_stored):
            return self.known_cause
        evidence = _unwrap_secret(read) if content is msgspec.UNSET else content
        if cause := loss_in(written, evidence, read):
            return cause
        if isinstance(written, set | frozenset) and isinstance(read, set | frozenset):
            bases = {
                base for value in written if layout_of(value) for base in type(value).__mro__[1:]
            }
            if not bases.isdisjoint(map(type, read)):
                return Cause.BASE_CLASS
        if type(written) is type(read) or read is None or written is None:
            if content is msgspec.UNSET and written_document != read_document:
                return Cause.VALIDATED  # a custom serializer has changed the document's structure
            if is_altered or are_equal(content, written):
                return Cause.VALIDATED
            if _unwrap_secret(written) is not written:
                return Cause.LOST
            return Cause.CONVERTED if isinstance(written, dict | set | frozenset) else Cause.INEXACT
        origin = pydantic_adapter.generic_origin(read)
        if layout_of(written) and layout_of(read):
            return Cause.BASE_CLASS if isinstance(written, origin) else Cause.WRONG_CLASS
        return Cause.RETYPED


def _unwrap_secret(part: Part) -> Part:
    return part.get_secret_value() if hasattr(part, "get_secret_value") else part


def loss_in(part: Part, content: Json, read: Part = None) -> Cause | None:
    """Look for a non-finite number, secret, dict entry or subclass field that the JSON lacks."""
    if isinstance(part, float) and not math.isfinite(part) and content is None:
        return Cause.NOT_FINITE
    if (secret := _unwrap_secret(part)) is not part and not are_equal(content, secret):
        return Cause.LOST if content in (str(part), "**********", b"**********") else None
    is_smaller = isinstance(part, dict) and isinstance(content, dict) and len(content) < len(part)
    if is_smaller and len(set(map(type, part))) > 1:  # keys such as 1 and "1" collide
        return Cause.LOST
    layout = layout_of(part)
    theirs = children(read)
    is_subclass = type(read) in type(part).__mro__[1:] and not isinstance(part, msgspec.Struct)
    for step, child in children(part).items() if isinstance(content, dict | list) else ():
        if (inner := content_at(content, (step,))) is not msgspec.UNSET:
            if loss := loss_in(child, inner, theirs.get(step)):
                return loss
        elif child is None or child is msgspec.UNSET:
            continue
        elif is_subclass and layout and step not in theirs and step not in layout.excluded:
            return Cause.LOST
    return None


def lost_zones(written: Part, read: Part) -> Iterator[Difference]:
    """Yield the times that lose a named zone, which `==` ignores because it has no fixed offset."""
    ours = parts_by_path(written)
    zoned = {path for path, part in ours.items() if isinstance(part, time) and part.tzinfo}
    for path, part in parts_by_path(read).items() if zoned else ():
        if path in zoned and isinstance(part, time) and not part.tzinfo:
            yield Difference(path, ours[path], part, Cause.NO_ZONE)


def overridden(found: list[Difference], read: Part, plain: Part, again: Part) -> list[Difference]:
    """Select the differences due to inherited data. `plain` and `again` are read without it."""
    paths = {difference.path for difference in differences(plain, read)}
    paths -= {
        difference.path for difference in differences(plain, again)
    }  # such as the time of the read
    parents = {path[:length] for path in paths for length in range(len(path) + 1)}
    return [
        difference
        for difference in found
        if difference.path in parents
        or any(difference.path[:end] in paths for end in range(len(difference.path)))
    ]


def differences(
    written: Part, read: Part, declared: Part = Any, path: JsonPath = ()
) -> Iterator[Difference]:
    """Yield the innermost parts that differ, and every object whose class must not differ.

    `declared` is the type that the application has declared for `written`.
    """
    if are_equal(written, read) or _are_same_instants(written, read):
        return
    ours = children(written)
    theirs = children(read)
    layout = layout_of(written)
    is_same_type = type(written) is type(read)
    if layout and is_same_type and getattr(written, IS_ROOT_MODEL, False):
        yield from differences(written.root, read.root, type_of_child(Any, written, "root"), path)
        return
    if layout and layout_of(read):
        if not is_same_type or ours.keys() != theirs.keys():
            yield Difference(path, written, read)
    elif (
        isinstance(written, Mapping)
        and isinstance(read, Mapping)
        and _have_same_keys(written, read)
    ):
        theirs = dict(zip(ours, _values_in_order_of(written, read), strict=False))
    elif not _is_same_sequence_kind(written, read, declared):
        if not (is_same_type and _have_same_state(written, read)):
            yield Difference(path, written, read)
        return
    for step, child in ours.items():
        if layout and (step in layout.excluded or step in layout.unreadable):
            if not are_equal(child, theirs.get(step)):
                cause = Cause.EXCLUDED if step in layout.excluded else Cause.LOST
                yield Difference((*path, step), child, theirs.get(step), cause)
        elif step in theirs:
            yield from differences(
                child, theirs[step], type_of_child(declared, written, step), (*path, step)
            )


def _is_same_sequence_kind(written: Part, read: Part, declared: Part) -> bool:
    """Whether `read` can stand for the collection `written`, provided that their items agree.

    A list can always stand for a tuple, as in the `JSON` codec. It lacks the behaviour of a set or
    a named tuple, which is a loss unless the declared type does not promise that behaviour.
    """
    if not (is_collection(written) and isinstance(read, list | tuple | deque)):
        return False
    is_plain = type(written) in (type(read), list, tuple)
    return len(written) == len(read) and (is_plain or names_class_of(declared, read))


def _have_same_keys(first: Mapping[Part, Part], second: Mapping[Part, Part]) -> bool:
    return len(first) == len(second) and _are_same_instants(set(first), set(second))


def _values_in_order_of(written: Mapping[Part, Part], read: Mapping[Part, Part]) -> list[Part]:
    by_key = {_with_instants(key): value for key, value in read.items()}
    return [by_key[_with_instants(key)] for key in written]


def _are_same_instants(first: Part, second: Part) -> bool:
    """Compare datetimes, or sets that may contain them, by the instants that they denote.

    In the hour in which its clocks change, a datetime never equals one of another zone (PEP 495).
    """
    if not isinstance(first, datetime | Set) or not isinstance(second, datetime | Set):
        return False
    try:
        return are_equal(_with_instants(first), _with_instants(second))
    except TypeError:  # a member has a field that cannot be hashed
        return False


def _with_instants(part: Part) -> Part:
    """A hashable form of a set, a member or a key, in which zoned datetimes have fixed offsets."""
    if isinstance(part, datetime) and (offset := part.utcoffset()) is not None:
        return part.replace(tzinfo=timezone(offset))
    if isinstance(part, Set):
        return frozenset(map(_with_instants, part))
    if isinstance(part, tuple):
        return tuple(map(_with_instants, part))
    if layout_of(part):
        return type(part), *map(_with_instants, children(part).values())
    return part


def _have_same_state(first: Part, second: Part) -> bool:
    """Compare objects for which `==` is useless, such as NaN, arrays and plain instances."""
    with suppress(Exception):  # an application's `__reduce__` can raise anything
        if pickle.dumps(first) == pickle.dumps(second):
            return True
        if any("__eq__" in vars(base) for base in type(first).__mro__[:-1]):
            return False
    # Pickles also differ if equal attributes are one object in only one of the instances.
    return hasattr(first, "__dict__") and are_equal(vars(first), vars(second))


def are_equal(first: Part, second: Part) -> bool:
    """Like `==`, but False if the objects cannot be compared."""
    try:
        if hasattr(type(first), VALIDATOR) or type(first) is list:
            return _are_columns_equal([first], [second])
        return bool(first == second)
    except Exception:  # an application's `__eq__` can raise anything
        return False


def _are_columns_equal(ours: list[Part], theirs: list[Part]) -> bool:
    """Compare pydantic instances one field at a time, which is much faster than their `==`."""
    if not ours or type(ours[0]) in SCALARS:
        return ours == theirs
    kind, *other_kinds = {*map(type, ours), *map(type, theirs)}
    if other_kinds:
        return ours == theirs
    if kind is list:
        return list(map(len, ours)) == list(map(len, theirs)) and _are_columns_equal(
            list(chain.from_iterable(ours)), list(chain.from_iterable(theirs))
        )
    layout = class_layout(ours[0].__class__)
    if not layout or layout.excluded or not hasattr(kind, EXTRA_FIELDS):
        return ours == theirs
    names = list(layout.attributes.values())
    if all(type(getattr(ours[0], name)) in SCALARS for name in names):
        names = ["__dict__"]
    return all(
        _are_columns_equal(list(map(getter, ours)), list(map(getter, theirs)))
        for getter in map(attrgetter, [*names, EXTRA_FIELDS])
    )

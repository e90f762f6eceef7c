"""Relates decoded objects to their stored JSON, so that writing one back changes only the edit.

An `Origin` records what decoding loses: digits (`stored_numbers.py`) and undeclared fields
(`models/updates.py`). An update holds its own. A put finds it by the identity of its value or, if
the application has copied the value, in the context of the read.

A dict cannot carry an attribute or be referenced weakly, so a table holds the objects whose
decoding was lossy, and drops those to which the application no longer refers.
"""

import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Generic

from dynamo.client.codecs import (
    JSON,
    NO_CODEC,
    TEXT,
    UTF8_TEXT,
    Codec,
    ModelCodec,
    T,
    are_same_codec,
    as_utf8,
    decode_with,
    encode_with,
)
from dynamo.client.models.updates import UnknownFields
from dynamo.client.options import PutOptions
from dynamo.client.paths import Name
from dynamo.client.stored_numbers import StoredNumbers, has_unusual_number
from dynamo.core.values import Value
from dynamo.errors import BadRequest

_Resolve = Callable[[Sequence[T]], T] | None

_JSON_TYPE: Final = "application/json"

_SHARED_TYPES: Final = (str, int, type(None))
"""Unrelated values of these types can be the same object."""

_OBJECTS_MAX: Final = 100_000
"""Bounds the table if an application makes the parts of its objects refer back to them."""


class Origin(Generic[T]):
    """The stored form of the objects that one read has decoded.

    Attributes:
        codec: the bucket's codec, with functions that record and restore the stored JSON.
        content_type: that of the newest sibling, for a put.
    """

    def __init__(self, codec: Codec[T], *, drop_undeclared: bool = False) -> None:
        self.bucket_codec = codec
        self.numbers = StoredNumbers()
        self.unknown: UnknownFields[T] | None = None
        if isinstance(codec, ModelCodec):
            self.unknown = UnknownFields(codec, drop_undeclared=drop_undeclared)
            codec = replace(codec, encode=self.unknown.encode, decode=self.unknown.decode)
        elif codec is JSON:
            codec = Codec(self.numbers.encode, self.numbers.decode)
        self.codec = codec
        self.content_type = _JSON_TYPE


class CarriesOrigin:
    """The base of `Context`. Its slot is no field, so it is neither compared nor pickled."""

    __slots__ = ("_origin",)


@dataclass(slots=True)
class _Tracked:
    """A decoded object. `own_references` counts those that do not come from the application."""

    decoded: object
    origin: Origin[Any]
    own_references: int = 0

    def count_outside_references(self) -> int:
        return sys.getrefcount(self.decoded) - self.own_references


class _OriginTable:
    """The origins of decoded objects by `id`. Each step is atomic, so threads need no lock."""

    def __init__(self) -> None:
        self.by_id: dict[int, _Tracked] = {}
        self._sweep_size = 0

    def add(self, objects: tuple[object, ...], origin: Origin[Any]) -> None:
        """Track objects to which the caller refers only through the tuple."""
        if len(self.by_id) >= self._sweep_size:
            self._sweep()
        for tracked in [_Tracked(decoded, origin) for decoded in objects]:
            tracked.own_references = tracked.count_outside_references() - 1
            if not isinstance(tracked.decoded, _SHARED_TYPES):
                self.by_id[id(tracked.decoded)] = tracked

    def _sweep(self) -> None:
        for identity, tracked in self.by_id.copy().items():
            if tracked.count_outside_references() <= 0 or len(self.by_id) > _OBJECTS_MAX:
                self.by_id.pop(identity, None)
        self._sweep_size = 2 * len(self.by_id)


_TABLE: Final = _OriginTable()


def decode_siblings(
    siblings: Sequence[Value],
    codec: Codec[T],
    key: Name | None,
    resolve: _Resolve[T],
    unknown: UnknownFields[T] | None = None,
) -> tuple[T, ...]:
    """Decode live siblings. With `resolve`, several of them become one object."""
    objects = tuple([decode_with(sibling, codec, key) for sibling in siblings])
    if resolve is not None and len(objects) > 1:
        objects = (resolve(objects),)
        if codec is NO_CODEC and not isinstance(objects[0], Value):
            raise BadRequest(f"a resolver must return a Value, got {type(objects[0]).__name__}")
        if unknown is not None:
            unknown.record_resolved(objects[0])
    return objects


def decode_for_read(
    siblings: Sequence[Value],
    codec: Codec[T],
    key: Name | None,
    resolve: _Resolve[T],
    context: object,
) -> tuple[T, ...]:
    """Like `decode_siblings`, and record the origin if encoding would not restore the siblings."""
    if not siblings or not (codec is JSON or codec is TEXT or isinstance(codec, ModelCodec)):
        return decode_siblings(siblings, codec, key, resolve)
    usual_type = UTF8_TEXT if codec is TEXT else _JSON_TYPE
    is_lossy = False
    for sibling in siblings:
        is_lossy |= sibling.content_type != usual_type
        is_lossy |= codec is JSON and has_unusual_number(sibling.body)
    if not is_lossy and (codec is JSON or codec is TEXT):
        return decode_siblings(siblings, codec, key, resolve)
    origin = Origin(codec)
    objects = decode_siblings(siblings, origin.codec, key, resolve, origin.unknown)
    if is_lossy or (origin.unknown is not None and origin.unknown.is_lossy):
        newest = max(siblings, key=lambda sibling: sibling.modified_at_ms)
        origin.content_type = newest.content_type
        _TABLE.add(objects, origin)
        if isinstance(context, CarriesOrigin):
            object.__setattr__(context, "_origin", origin)
    return objects


def encode_for_put(
    given: T | Value | bytes,
    codec: Codec[T],
    context: object,
    options: PutOptions,
    content_type: str | None = None,
) -> Value:
    """Like `encode_with`, but a value that was read keeps its unchanged JSON and content type."""
    tracked = _TABLE.by_id.get(id(given))
    origin = tracked.origin if tracked else None
    if origin is None and context is not None:
        origin = getattr(context, "_origin", None)
    if (
        origin is None
        or options.get("rewrite")
        or isinstance(given, Value)
        or not are_same_codec(origin.bucket_codec, codec)
    ):
        return encode_with(given, codec, content_type)
    return encode_with(given, origin.codec, content_type or as_utf8(origin.content_type))

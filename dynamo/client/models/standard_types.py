"""Adds the standard library's paths and collections to the field types of msgspec. Pure."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterator
from pathlib import PurePath
from typing import Any, cast, get_args, get_origin

import msgspec

from dynamo.client.models.documents import Json, JsonPath, Part
from dynamo.client.models.parts import children, parts_by_path
from dynamo.client.models.round_trips import Cause, Difference

_DEFAULT_FACTORIES = (list, set, dict, int, float, str, bool, deque, Counter)
_SETTINGS: dict[type, str] = {deque: "maxlen", defaultdict: "default_factory"}
"""The attributes that JSON cannot hold, and that `==` ignores."""


def decode_standard_type(declared: Part, content: Json) -> object:
    """Convert parsed JSON to `declared`, or leave it for msgspec to reject."""
    origin: Part = get_origin(cast("object", declared)) or declared
    arguments = get_args(declared)
    if isinstance(content, str) and issubclass(origin, PurePath):
        return origin(content)
    if origin is deque:
        return deque(_convert(content, list, arguments))
    if origin is Counter:
        return Counter(_convert(content, dict, (*(arguments or [Any]), int)))
    if origin is OrderedDict:
        return OrderedDict(_convert(content, dict, arguments))
    if origin is defaultdict:
        item_type = arguments and (get_origin(arguments[1]) or arguments[1])
        factory: Part = item_type if item_type in _DEFAULT_FACTORIES else None
        return defaultdict(factory, _convert(content, dict, arguments))
    return content


def _convert(content: Json, container: Part, arguments: tuple[Part, ...]) -> Part:
    declared = container[arguments] if arguments else container
    return msgspec.convert(content, declared, str_keys=True, dec_hook=decode_standard_type)


def in_order_of(content: Json, part: Part) -> Json:
    """Restore the order of each `OrderedDict`, which msgspec encodes in insertion order."""
    inner = children(part)
    if isinstance(content, list):
        return [in_order_of(item, inner.get(at)) for at, item in enumerate(content)]
    if not isinstance(content, dict):
        return content
    is_ordered = isinstance(part, OrderedDict) and inner.keys() == content.keys()
    names = inner if is_ordered else content
    return {name: in_order_of(content[name], inner.get(name)) for name in names}


def lost_settings(written: Part, read: Part) -> Iterator[Difference]:
    """Yield the collections that would be read back with another limit, default or order."""
    read_parts: dict[JsonPath, Part] = parts_by_path(read)
    for path, ours in parts_by_path(written).items():
        theirs: Part = read_parts.get(path)
        if ours.__class__ is not theirs.__class__:
            continue
        name = _SETTINGS.get(type(ours))
        is_reordered = isinstance(ours, OrderedDict) and list(ours) != list(read_parts[path])
        if is_reordered or (name and getattr(ours, name) != getattr(theirs, name)):
            yield Difference(path, ours, theirs, Cause.NO_SETTING)

"""Preserves the stored JSON fields that a model class does not declare. Pure.

During a rolling deployment, an old version of an application updates values that a new version
wrote. Decoding and encoding with the old class would delete the new fields.

A field is unknown if it is in the stored document, but not in the *known* document, which is the
result of decoding and encoding the stored one. Comparing documents works for every model library.
If it is unclear where an unknown field belongs in the updated document, the update fails.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from functools import reduce
from operator import getitem
from typing import Any

import msgspec

from dynamo.client.codecs import Codec, T, decode_with, encode_with
from dynamo.client.errors import Undecodable
from dynamo.client.models import field_path, json_with_computed_fields
from dynamo.core.values import Value
from dynamo.errors import BadRequest

_Path = tuple[str | int, ...]

# Decimals keep every digit of a number that passes through.
_parse = msgspec.json.Decoder(float_hook=Decimal).decode
_serialize = msgspec.json.Encoder(decimal_format="number").encode


def with_unknown_fields(updated: Value, siblings: Sequence[Value], codec: Codec[T]) -> Value:
    """Return `updated` with the fields of the replaced `siblings` that `codec` ignores.

    Raises:
        BadRequest: an unknown field cannot be preserved.
    """
    document = _parse(updated.body)
    unknown: dict[_Path, Any] = {}
    for sibling in siblings:
        known = encode_with(decode_with(sibling, codec), codec)
        if known.body == sibling.body:
            continue
        try:
            found = list(_find(_parse(sibling.body), _parse(known.body), document, ()))
        except (msgspec.DecodeError, RecursionError) as error:
            raise _cannot_preserve((), f"the stored JSON cannot be parsed ({error})") from error
        for path, content in found:
            if unknown.setdefault(path, content) != content:
                raise _cannot_preserve(path, "it differs between siblings")
    if not unknown:
        return updated
    computed = _parse(json_with_computed_fields(decode_with(updated, codec)))
    for path in unknown:
        with suppress(LookupError, TypeError):  # the stored copy of a computed field is outdated
            unknown[path] = reduce(getitem, path, computed)
        reduce(getitem, path[:-1], document)[path[-1]] = unknown[path]
    merged = replace(updated, body=_serialize(document))
    try:
        is_harmless = _normalized(merged, codec) == _normalized(updated, codec)
    except Undecodable:
        is_harmless = False
    if not is_harmless:  # for example, the field is an old alias that would shadow the new value
        raise _cannot_preserve(next(iter(unknown)), "it would change the updated value")
    return merged


def _normalized(value: Value, codec: Codec[T]) -> bytes:
    return encode_with(decode_with(value, codec), codec).body


def _find(
    stored: object, known: object, updated: object, path: _Path
) -> Iterator[tuple[_Path, object]]:
    """Yield each unknown field that `updated` lacks, with its path in `updated`."""
    if isinstance(stored, dict) and isinstance(known, dict) and isinstance(updated, dict):
        for name, content in stored.items():
            if name in known:
                yield from _find(content, known[name], updated.get(name), (*path, name))
            elif name not in updated:
                yield (*path, name), content
    elif isinstance(stored, list) and isinstance(known, list) and isinstance(updated, list):
        yield from _find_in_list(stored, known, updated, path)


def _find_in_list(
    stored: list[object], known: list[object], updated: list[object], path: _Path
) -> Iterator[tuple[_Path, object]]:
    """List items have no identity, so only those that the update left unchanged are matched."""
    if len(stored) > len(known):
        raise _cannot_preserve((*path, len(known)), "the class ignores this list item")
    unclaimed: dict[bytes, list[int]] = {}
    for at, item in reversed(list(enumerate(updated))):
        unclaimed.setdefault(_serialize(item), []).append(at)
    orphaned = None
    for index, (stored_item, known_item) in enumerate(zip(stored, known, strict=False)):
        positions = unclaimed.get(_serialize(known_item))
        position = positions.pop() if positions else None
        fields = list(_find(stored_item, known_item, known_item, ()))
        if not fields:
            continue
        stored_path = (*path, index, *fields[0][0])
        if len(stored) > 1 and not _is_same_item(stored_item, known_item):
            raise _cannot_preserve(stored_path, "the class reorders or converts the list's items")
        if position is None:
            orphaned = stored_path
        else:
            yield from (((*path, position, *inner), content) for inner, content in fields)
    # If every updated item is accounted for, the orphaned item was removed and not modified.
    if orphaned and any(unclaimed.values()):
        raise _cannot_preserve(orphaned, "its list item was modified or replaced")


def _is_same_item(stored: object, known: object) -> bool:
    """Whether two items agree on their scalar fields. They may not, if the list is a set."""
    if not (isinstance(stored, dict) and isinstance(known, dict)):
        return True
    return all(
        stored.get(name, content) == content
        for name, content in known.items()
        if not isinstance(content, dict | list)
    )


def _cannot_preserve(path: _Path, reason: str) -> BadRequest:
    what = f"the stored field {field_path(path)!r:.200}" if path else "unknown stored fields"
    return BadRequest(
        f"update() cannot preserve {what}, which the codec's class does not declare: {reason}."
        " Nothing was written. Declare the field, or replace the whole value with put()"
    )

"""Preserves the stored JSON fields that a model class does not declare. Pure.

During a rolling deployment, an old version of an application updates values that a new version
wrote. Decoding and encoding with the old class would delete the new fields.

A field is unknown if it is in the stored document, but not in the *known* document, which is the
result of decoding and encoding the stored one. Comparing documents works for every model library.
If it is unclear where an unknown field belongs in the updated document, the update fails.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from decimal import Decimal
from functools import reduce
from operator import getitem
from typing import Any, Generic

import msgspec

from dynamo.client.codecs import Codec, ModelCodec, T, decode_with, encode_with
from dynamo.client.errors import Undecodable
from dynamo.client.model_parts import JsonPath, parts_by_path
from dynamo.client.models import field_path, json_with_computed_fields
from dynamo.client.values import Found
from dynamo.core.values import Value
from dynamo.errors import BadRequest

_Item = tuple[JsonPath, bytes]
"""The path of a list, and the stored JSON of one of its items."""

# Decimals keep every digit of a number that passes through.
_parse = msgspec.json.Decoder(float_hook=Decimal).decode
_serialize = msgspec.json.Encoder(decimal_format="number").encode


@dataclass(slots=True)
class _Sibling:
    """A stored value, as it was before the application could modify its instance.

    Attributes:
        sets: The paths of the lists that the class decodes to sets.
        kept: The list items with unknown fields that the update has left unchanged.
        changed: Those that it may have modified, each with the path of an unknown field.
    """

    stored: bytes
    known: bytes
    sets: frozenset[JsonPath]
    kept: set[_Item] = field(default_factory=set)
    changed: dict[_Item, JsonPath] = field(default_factory=dict)


class UnknownFields(Generic[T]):
    """Carries the unknown fields of one read over to the value that replaces it."""

    def __init__(self, codec: Codec[T]) -> None:
        self._codec = codec
        self._siblings: list[_Sibling] = []
        self._parts_read: dict[JsonPath, object] = {}
        self._failure: BadRequest | None = None

    def read(self, found: Found[T]) -> T | None:
        """Return `found.value`, and record what each sibling was decoded to.

        Decoding the siblings again later would not do, because a default may be random.
        """
        current = replace(found, codec=ModelCodec(self._codec.encode, self._decode)).value
        if self._siblings:
            self._parts_read = parts_by_path(current)
        return current

    def _decode(self, sibling: Value) -> T:
        instance = self._codec.decode(sibling)
        try:
            known = encode_with(instance, self._codec).body
        except BadRequest as error:  # matters only if the update writes an instance
            self._failure = error
            return instance
        if known != sibling.body:
            parts = parts_by_path(instance).items()
            sets = frozenset(path for path, part in parts if isinstance(part, set | frozenset))
            self._siblings.append(_Sibling(sibling.body, known, sets))
        return instance

    def add_to(self, updated: Value, instance: object) -> Value:
        """Return `updated`, which is the encoding of `instance`, with the unknown fields.

        Raises:
            BadRequest: an unknown field cannot be preserved.
        """
        if self._failure is not None:
            raise self._failure
        if not self._siblings:
            return updated
        document = _parse(updated.body)
        unknown, in_changed_objects = self._collect(document)
        if not unknown:
            return updated
        parts = parts_by_path(instance)
        computed = _parse(json_with_computed_fields(decode_with(updated, self._codec)))
        for path, content in unknown.items():
            try:
                content = _at(computed, path)  # the stored copy of a computed field is outdated
            except (LookupError, TypeError):
                owner = parts.get(path[:-1])
                is_same_owner = owner is not None and owner is self._parts_read.get(path[:-1])
                if path in in_changed_objects and not (is_same_owner or path in parts):
                    raise _cannot_preserve(
                        path, "its object was replaced instead of being modified in place"
                    ) from None
            _at(document, path[:-1])[path[-1]] = content
        merged = replace(updated, body=_serialize(document))
        self._check(merged, updated, list(unknown), parts)
        return merged

    def _collect(self, document: object) -> tuple[dict[JsonPath, object], set[JsonPath]]:
        """Return the unknown fields, and the paths of those whose nested object has changed."""
        unknown: dict[JsonPath, object] = {}
        in_changed_objects = set()
        for sibling in self._siblings:
            try:
                known = _parse(sibling.known)
                found = list(_find(_parse(sibling.stored), known, document, (), sibling))
            except (msgspec.DecodeError, RecursionError) as error:
                raise _cannot_preserve((), f"the stored JSON cannot be parsed ({error})") from error
            for path, content in found:
                if unknown.setdefault(path, content) != content:
                    raise _cannot_preserve(path, "it differs between siblings")
                owner = path[:-1]
                is_in_list = any(isinstance(step, int) for step in owner)  # so it is unchanged
                if owner and not is_in_list and _at(known, owner) != _at(document, owner):
                    in_changed_objects.add(path)
        # Siblings may generate different defaults for the same stored item; one copy suffices.
        kept = {item for one in self._siblings for item in one.kept - one.changed.keys()}
        for sibling in self._siblings:
            for item, path in sibling.changed.items():
                if item not in kept:
                    raise _cannot_preserve(path, "its list item was modified or replaced")
        return unknown, in_changed_objects

    def _check(
        self, merged: Value, updated: Value, added: list[JsonPath], parts: dict[JsonPath, object]
    ) -> None:
        """Raise `BadRequest` if the `added` fields would hide a change from the next read."""
        try:
            is_harmless = _normalized(merged, self._codec) == _normalized(updated, self._codec)
        except Undecodable:
            is_harmless = False
        if not is_harmless:  # for example, an old alias would shadow the new value
            raise _cannot_preserve(added[0], "it would change the updated value")
        if declared := [path for path in added if path in parts]:
            next_read = parts_by_path(decode_with(merged, self._codec))
            for path in declared:
                if next_read.get(path) != parts[path]:
                    raise BadRequest(
                        f"update() cannot change the stored field {field_path(path)!r:.200}, which"
                        " the codec's class excludes from its JSON. Nothing was written. Stop"
                        " excluding the field, or replace the whole value with put()"
                    )


def _at(document: Any, path: JsonPath) -> Any:  # noqa: ANN401 - parsed JSON
    return reduce(getitem, path, document)


def _normalized(value: Value, codec: Codec[T]) -> bytes:
    return encode_with(decode_with(value, codec), codec).body


def _find(
    stored: object, known: object, updated: object, path: JsonPath, sibling: _Sibling
) -> Iterator[tuple[JsonPath, object]]:
    """Yield each unknown field that `updated` lacks, with its path in `updated`."""
    if isinstance(stored, dict) and isinstance(known, dict) and isinstance(updated, dict):
        for name, content in stored.items():
            if name in known:
                yield from _find(content, known[name], updated.get(name), (*path, name), sibling)
            elif name not in updated:
                yield (*path, name), content
    elif isinstance(stored, list) and isinstance(known, list) and isinstance(updated, list):
        yield from _find_in_list(stored, known, updated, path, sibling)


def _find_in_list(
    stored: list[object],
    known: list[object],
    updated: list[object],
    path: JsonPath,
    sibling: _Sibling,
) -> Iterator[tuple[JsonPath, object]]:
    """List items have no identity, so only those that the update left unchanged are matched."""
    if path in sibling.sets:  # only its distinct objects and lists can contain unknown fields
        stored = [
            *{_serialize(one): one for one in stored if isinstance(one, dict | list)}.values()
        ]
        known = [one for one in known if isinstance(one, dict | list)]
    if len(stored) > len(known):
        raise _cannot_preserve((*path, len(known)), "the class ignores this list item")
    unclaimed: dict[bytes, list[int]] = {}
    for at, item in reversed(list(enumerate(updated))):
        unclaimed.setdefault(_serialize(item), []).append(at)
    orphaned: dict[_Item, JsonPath] = {}
    for index, (stored_item, known_item) in enumerate(zip(stored, known, strict=False)):
        positions = unclaimed.get(_serialize(known_item))
        position = positions.pop() if positions else None
        found = _find(stored_item, known_item, known_item, (*path, index), sibling)
        fields = [(inner[len(path) + 1 :], content) for inner, content in found]
        if not fields:
            continue
        stored_path = (*path, index, *fields[0][0])
        if len(known) > 1 and not _is_same_item(stored_item, known_item):
            raise _cannot_preserve(stored_path, "the class reorders or converts the list's items")
        if position is None:
            orphaned[path, _serialize(stored_item)] = stored_path
        else:
            sibling.kept.add((path, _serialize(stored_item)))
            yield from (((*path, position, *inner), content) for inner, content in fields)
    # If every updated item is accounted for, the orphaned items were removed and not modified.
    if any(unclaimed.values()):
        sibling.changed |= orphaned


def _is_same_item(stored: object, known: object) -> bool:
    """Whether two items agree on their scalar fields. They may not, if the list is a set."""
    if not (isinstance(stored, dict) and isinstance(known, dict)):
        return True
    return all(
        stored.get(name, content) == content
        for name, content in known.items()
        if not isinstance(content, dict | list)
    )


def _cannot_preserve(path: JsonPath, reason: str) -> BadRequest:
    what = f"the stored field {field_path(path)!r:.200}" if path else "unknown stored fields"
    return BadRequest(
        f"update() cannot preserve {what}, which the codec's class does not declare: {reason}."
        " Nothing was written. Declare the field, or replace the whole value with put()"
    )

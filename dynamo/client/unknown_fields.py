"""Preserves whatever a model class cannot reproduce when `update` rewrites a document. Pure.

Decoding and encoding would delete the fields of a newer class, mask secrets and round numbers.
`merging.py` restores them. A class can read a document in arbitrary ways, so every merged document
is decoded and compared with the application's instance before it is written.
"""

from dataclasses import dataclass, replace
from functools import partial, reduce
from typing import Generic

import msgspec

from dynamo.client.codecs import Codec, ModelCodec, T
from dynamo.client.merging import (
    REPLACED,
    Merge,
    Unchanged,
    ValidationMerge,
    cannot_preserve,
    combine,
)
from dynamo.client.model_parts import (
    JsonPath,
    content_at,
    field_path,
    parse,
    parts_by_path,
    serialize,
)
from dynamo.client.models import ModelFormat, json_value
from dynamo.client.round_trips import Cause, Difference, differences
from dynamo.client.usage_warnings import warn_at_caller
from dynamo.client.values import Found
from dynamo.core.values import Value
from dynamo.errors import BadRequest


@dataclass(frozen=True, slots=True)
class _Sibling:
    """A stored value, as it was before the application could modify its instance."""

    stored: bytes
    original: bytes
    parts: dict[JsonPath, object]


class UnknownFields(Generic[T]):
    """Carries the stored JSON of one read over to the value that replaces it."""

    def __init__(self, codec: Codec[T], *, drop_undeclared: bool = False) -> None:
        self._format: ModelFormat = codec.encode.__self__  # type: ignore[attr-defined]
        self._drop_undeclared = drop_undeclared
        self._siblings: list[_Sibling] = []
        self._resolved: dict[JsonPath, object] = {}
        self._failure: Exception | None = None

    def read(self, found: Found[T]) -> T | None:
        """Return `found.value`, and record what each sibling was decoded to.

        Decoding the siblings again later would not do, because a default may be random.
        """
        current = replace(found, codec=ModelCodec(self._format.encode, self._decode)).value
        if self._siblings and len(found.siblings) > 1:
            self._resolved = parts_by_path(current)
            self._siblings.sort(key=lambda sibling: sibling.parts[()] is not current)
        return current

    def _decode(self, sibling: Value) -> T:
        instance: T = self._format.decode(sibling)
        try:
            original = self._format.dump(instance)
        except (TypeError, ValueError, OverflowError) as error:
            self._failure = error  # matters only if the update writes an instance
            return instance
        if original != sibling.body:
            self._siblings.append(_Sibling(sibling.body, original, parts_by_path(instance)))
        return instance

    def encode(self, instance: T) -> Value:
        """Encode the result of the application's function.

        Raises:
            BadRequest: an undeclared field cannot be preserved.
            ValueError: the instance is invalid, or cannot be stored without loss.
        """
        if self._failure is not None and not self._drop_undeclared:
            raise cannot_preserve((), f"the stored value cannot be encoded ({self._failure})")
        if not self._siblings:
            return self._format.encode(instance)
        modified = self._format.dump(instance)
        errors: list[Exception] = []
        for unchanged in Unchanged:
            try:
                return self._merge_and_verify(instance, modified, unchanged)
            except msgspec.DecodeError as error:
                if self._drop_undeclared:
                    return self._format.encode(instance)
                raise cannot_preserve((), f"the JSON cannot be parsed ({error})") from error
            except (BadRequest, ValueError) as error:
                errors.append(error)
        raise errors[0]

    def _merge_and_verify(self, instance: T, modified: bytes, unchanged: Unchanged) -> Value:
        value, merges = self._merge(instance, modified, unchanged)
        read = self._format.decode(value)
        if found := list(differences(instance, read)):
            _reject_changes_to_excluded_fields(found, value)
            if overridden := self._caused_by_merge(found, read, json_value(modified)):
                for merge in merges:
                    if merge.undeclared:  # for example, an old alias shadows the new value
                        self._format.explain(overridden, modified, read)
                        reason = "it would change the updated value"
                        raise cannot_preserve(merge.undeclared[0], reason)
                name = field_path(overridden[0].path)
                raise ValueError(f"field {name!r:.200} {Cause.LOST.value}")
            if validated := self._format.review(found, modified, read):
                value = self._validated(value, modified, validated, read) or value
        for path in dict.fromkeys(path for merge in merges for path in merge.shortened):
            warn_at_caller(
                f"update() removes the stored items of {field_path(path)!r:.200} that the codec's"
                " class discards on reading"
            )
        return value

    def _validated(self, value: Value, modified: bytes, validated: bytes, read: T) -> Value | None:
        """Apply the validators' changes to `value`, unless that could lose an undeclared field."""
        merge = ValidationMerge({}, {})
        try:
            document = merge.merge(parse(value.body), parse(modified), parse(validated), read)
        except BadRequest:
            return None
        return None if merge.orphans else self._format.if_read_as(read, serialize(document))

    def _merge(self, instance: T, body: bytes, unchanged: Unchanged) -> tuple[Value, list[Merge]]:
        modified, merges, documents = parse(body), [], []
        for sibling in self._siblings:
            merge = Merge(sibling.parts, self._resolved, unchanged, self._drop_undeclared)
            stored, original = parse(sibling.stored), parse(sibling.original)
            documents.append(merge.merge(stored, original, modified, instance))
            merges.append(merge)
        # Several siblings may hold the same list item, and one copy of it suffices.
        for item, path in (orphan for merge in merges for orphan in merge.orphans.items()):
            if not any(item in merge.kept and item not in merge.orphans for merge in merges):
                raise cannot_preserve(path, REPLACED)
        return json_value(serialize(reduce(partial(combine, modified=modified), documents))), merges

    def _caused_by_merge(self, found: list[Difference], read: T, plain: Value) -> list[Difference]:
        """Return the differences that `plain`, which has no stored JSON in it, would not have."""
        try:
            expected, again = self._format.decode(plain), self._format.decode(plain)
        except ValueError:
            return found
        paths = {one.path for one in differences(expected, read)}
        paths -= {one.path for one in differences(expected, again)}  # such as the time of the read
        parents = {path[:length] for path in paths for length in range(len(path) + 1)}
        return [
            one
            for one in found
            if one.path in parents or any(one.path[:end] in paths for end in range(len(one.path)))
        ]


def _reject_changes_to_excluded_fields(found: list[Difference], merged: Value) -> None:
    document = parse(merged.body)
    for one in found:
        if one.is_excluded and content_at(document, one.path) is not msgspec.UNSET:
            raise BadRequest(
                f"update() cannot change the stored field {field_path(one.path)!r:.200}, which the"
                " codec's class excludes from its JSON. Nothing was written. Stop excluding the"
                " field, or replace the whole value with put()"
            )

"""Preserves whatever a model class cannot reproduce when a document is written back. Pure.

Decoding and encoding would delete the fields of a newer class, mask secrets and round numbers.
`merging.py` restores them. A class can read a document in arbitrary ways, so every merged document
is decoded and compared with the application's instance before it is written.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from itertools import product
from typing import Generic

import msgspec

from dynamo.client.codecs import ModelCodec, T
from dynamo.client.models import merging
from dynamo.client.models.documents import JsonPath, content_at, field_path, parse, serialize
from dynamo.client.models.formats import json_value
from dynamo.client.models.merging import Merge, Removal, Unchanged, ValidationMerge, cannot_preserve
from dynamo.client.models.parts import parts_by_path
from dynamo.client.models.round_trips import Cause, Difference, differences, overridden
from dynamo.client.usage_warnings import UsageWarning, warn_at_caller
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

    def __init__(self, codec: ModelCodec[T], *, drop_undeclared: bool = False) -> None:
        self._format = codec.format
        self._drop_undeclared = drop_undeclared
        self._siblings: list[_Sibling] = []
        self._resolved: dict[JsonPath, object] = {}
        self._failure: str | None = None

    @property
    def is_lossy(self) -> bool:
        """Whether encoding the decoded instances would not reproduce the stored JSON."""
        has_differences = any(sibling.stored != sibling.original for sibling in self._siblings)
        return has_differences or self._failure is not None

    def record_resolved(self, resolved: T) -> None:
        """Record the instance into which the siblings were merged."""
        self._resolved = parts_by_path(resolved)
        self._siblings = sorted(self._siblings, key=lambda one: one.parts[()] is not resolved)

    def decode(self, sibling: Value) -> T:
        """Decode a sibling, and record the result, since a default may differ the next time."""
        instance: T = self._format.decode(sibling)
        try:
            original = self._format.dump_decoded(instance, sibling)
        except Exception as error:  # a serializer can raise anything
            self._failure = str(error)  # matters only if the instance is written
            return instance
        parts: dict[JsonPath, object]
        parts = {(): instance} if original == sibling.body else parts_by_path(instance)
        self._siblings.append(_Sibling(sibling.body, original, parts))
        return instance

    def encode(self, instance: T) -> Value:
        """Encode the result of the application's function.

        Raises:
            BadRequest: stored data that the function has not changed cannot be preserved.
            ValueError: the instance is invalid, or cannot be stored without loss.
        """
        if self._failure is not None and not self._drop_undeclared:
            raise cannot_preserve((), f"the stored value cannot be encoded ({self._failure})")
        if not (self._siblings and self.is_lossy):
            return self._format.encode(instance)
        if len(self._siblings) > 1 and not self._resolved:  # merged without a resolver
            merged = copy(self)  # `origins.py` relies on this object gaining no references
            merged.record_resolved(instance)
            return merged.encode(instance)
        modified = self._format.dump(instance)
        errors: list[Exception] = []
        for removal, unchanged in product(Removal, Unchanged):
            try:
                value, merge = self._merge_and_verify(instance, modified, unchanged, removal)
            except msgspec.DecodeError as error:
                if self._drop_undeclared:
                    return self._format.encode(instance)
                raise cannot_preserve((), f"the JSON cannot be parsed ({error})") from error
            except UsageWarning:  # the application treats warnings as errors
                raise
            except Exception as error:  # a validator may fail on a part of an old format
                errors.append(error)
            else:
                if not self._drop_undeclared:
                    self._reject_losses(instance, merge)
                return value
        raise errors[0]

    def _reject_losses(self, instance: T, merge: Merge) -> None:
        """Raise `BadRequest` if `merge` lacks stored data that the function has not removed."""
        if merge.lost:
            raise _loss_error(merge.lost, "the class reads them differently than they are stored")
        if merge.shortened:
            raise _loss_error(merge.shortened, "the class discards some of their items on reading")
        new_paths = {id(part): path for path, part in parts_by_path(instance).items()}

        def has_moved(path: JsonPath, part: object) -> bool:
            return _names_in(new_paths.get(id(part), path)) != _names_in(path)

        self._reject_undeclared(has_moved, merging.MOVED)

    def reject_moves(self, kept: object, elsewhere: Sequence[object]) -> None:
        """Raise `BadRequest` for undeclared fields of objects that only other keys now contain."""
        if self._drop_undeclared or not self.is_lossy:
            return
        staying = {id(part) for part in parts_by_path(kept).values()}
        leaving = {id(part) for part in parts_by_path(elsewhere).values()} - staying
        self._reject_undeclared(lambda _, part: id(part) in leaving, merging.MOVED_TO_OTHER_KEY)

    def _reject_undeclared(
        self, has_moved: Callable[[JsonPath, object], bool], reason: str
    ) -> None:
        for sibling in self._siblings:
            moved = [path for path, part in sibling.parts.items() if has_moved(path, part)]
            if not moved:
                continue
            stored = parse(sibling.stored)
            original = parse(sibling.original)
            for path in moved:
                documents = content_at(stored, path), content_at(original, path)
                if msgspec.UNSET in documents:
                    continue
                if found := Merge(sibling.parts, {}).undeclared_in(*documents, path):
                    raise cannot_preserve(found[0], reason)

    def _merge_and_verify(
        self, instance: T, body: bytes, mode: Unchanged, old: Removal
    ) -> tuple[Value, Merge]:
        value, merge = self._merge(instance, body, mode, old)
        if old is Removal.OLD_NAME and len(merge.removed) != 1:
            raise ValueError("no single old name explains the failure")
        read = self._format.decode(value)
        if found := self._format.compare(instance, read):
            _reject_changes_to_excluded_fields(found, value)
            if wrong := self._caused_by_merge(instance, read, body):
                self._format.explain(wrong, body, read)
                if merge.undeclared:
                    raise cannot_preserve(merge.undeclared[0], "it would change the updated value")
                raise ValueError(f"field {field_path(wrong[0].path)!r:.200} {Cause.LOST.value}")
            if Cause.INEXACT in self._format.explain(found, body, read):  # possibly just a default
                with suppress(BadRequest):
                    sparse, _ = self._merge(instance, body, Unchanged.STORED_ONLY, old)
                    if self._format.if_read_as(instance, sparse.body):
                        value = sparse
                        found = []
            if validated := self._format.review(found, body, read):
                value = self._apply_validation(value, body, validated, read) or value
        if mode is Unchanged.REENCODED:
            merge.lost += merge.divergent
        elif [sibling.original for sibling in self._siblings] == [body]:
            _warn(merge.divergent, "changed nothing; pass rewrite=True to encode {} again")
        _warn(list(merge.removed.values()), "removes the old field {}, which would undo the change")
        return value, merge

    def _apply_validation(
        self, value: Value, modified: bytes, validated: bytes, read: T
    ) -> Value | None:
        """Apply the validators' changes to `value`, unless that could lose an undeclared field."""
        merge = ValidationMerge({}, {})
        try:
            document = merge.merge(parse(value.body), parse(modified), parse(validated), read)
        except BadRequest:
            return None
        return None if merge.orphans else self._format.if_read_as(read, serialize(document))

    def _merge(
        self, instance: T, body: bytes, mode: Unchanged, old: Removal
    ) -> tuple[Value, Merge]:
        modified = parse(body)
        merges = []
        documents = []
        total = Merge({}, self._resolved, mode, self._drop_undeclared, old)
        for sibling in self._siblings:
            merge = replace(total, parts=sibling.parts, orphans={}, kept=set())  # shares the lists
            stored = parse(sibling.stored)
            original = parse(sibling.original)
            documents.append(merge.merge(stored, original, modified, instance))
            merges.append(merge)
        # Several siblings may hold the same list item, and one copy of it suffices.
        for item, path in (orphan for merge in merges for orphan in merge.orphans.items()):
            if not any(item in merge.kept and item not in merge.orphans for merge in merges):
                raise cannot_preserve(path, merging.REPLACED)
        first = self._siblings[0]
        document = documents[0]
        chosen = parse(first.stored) if first.parts[()] is self._resolved.get(()) else msgspec.UNSET
        for other in documents[1:]:
            document = merging.combine(document, other, modified, chosen, total.lost, ())
        return json_value(serialize(document)), total

    def _caused_by_merge(self, instance: T, read: T, modified: bytes) -> list[Difference]:
        """Return the differences that `modified`, which has no stored JSON, would not have."""
        found = list(differences(instance, read, self._format.model))
        plain = json_value(modified)
        with suppress(ValueError):
            return overridden(found, read, self._format.decode(plain), self._format.decode(plain))
        return found


def _names_in(path: JsonPath) -> JsonPath:
    return tuple(step for step in path if isinstance(step, str))


def _listed(paths: list[JsonPath]) -> str:
    return ", ".join(sorted({repr(field_path(path) or "value") for path in paths}))[:200]


def _warn(paths: list[JsonPath], message: str) -> None:
    if paths:
        warn_at_caller(f"the write {message.format(_listed(paths))}")


def _loss_error(paths: list[JsonPath], reason: str) -> BadRequest:
    return BadRequest(
        f"cannot preserve the stored fields {_listed(paths)}: {reason}. Nothing was written. Pass"
        " rewrite=True to store exactly the new value"
    )


def _reject_changes_to_excluded_fields(found: list[Difference], merged: Value) -> None:
    document = parse(merged.body)
    for difference in found:
        if (
            difference.known_cause is Cause.EXCLUDED
            and content_at(document, difference.path) is not msgspec.UNSET
        ):
            raise BadRequest(
                f"cannot change the stored field {field_path(difference.path)!r:.200},"
                " which the codec's class excludes from its JSON. Nothing was written."
                " Stop excluding the field, or pass rewrite=True to replace the whole value"
            )

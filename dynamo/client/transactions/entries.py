"""Calls an application's function, and converts its results to a transaction's entries. Pure."""

import inspect
import pickle
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from enum import Enum
from typing import Any, Final, NamedTuple

from dynamo.client.codecs import JSON, Codec, ModelCodec, TransactionInstruction, decode_with
from dynamo.client.indexes import Indexes
from dynamo.client.inheritance import Inheritance
from dynamo.client.models.round_trips import are_equal, differences, overridden
from dynamo.client.revisions import Revision
from dynamo.client.values import Found
from dynamo.core.bulk.bulk import encode_text_or_binary, json_fields_of
from dynamo.core.bulk.transactions import Action, TransactionItem
from dynamo.core.expiry.ttl import lifetime_errors
from dynamo.core.ids import Key
from dynamo.errors import BadRequest

ChangeValues = Callable[..., Sequence[Any] | None]


class _Deletion(TransactionInstruction, Enum):
    DELETE = "delete"


DELETE: Final = _Deletion.DELETE
"""A result of the function of `Client.update` that deletes its key."""


@dataclass(frozen=True, slots=True)
class Write(TransactionInstruction):
    """A result of the function of `Client.update` that also sets index terms or a TTL.

    Attributes:
        value: The key's new value.
        indexes: New secondary index terms by field. Other fields keep their terms.
        ttl_s: The number of seconds until the value expires, or 0 for no expiry. By default, an
            existing value keeps its expiry time.
    """

    value: Any
    _: KW_ONLY
    indexes: Indexes | None = None
    ttl_s: float | None = None


class Plan(NamedTuple):
    """The entries of a transaction, and what the update returns if it commits."""

    entries: list[TransactionItem]
    values: tuple[Any, ...] | None


def plan_checks(reads: dict[Key, Found[Any]]) -> Plan:
    """A transaction that writes nothing, and succeeds only if the reads were one state."""
    return Plan([_entry(key, found, "check") for key, found in reads.items()], None)


def plan_change(
    reads: dict[Key, Found[Any]], change: ChangeValues, *, drop_undeclared: bool, rewrite: bool
) -> Plan:
    """Apply `change` to the values that were read. Raises whatever it raises.

    Raises:
        Undecodable: a codec cannot decode a value.
        BadRequest: the function's results are invalid, or leave out a value that it has modified.
    """
    arguments = [
        _Argument(key, found, drop_undeclared=drop_undeclared, rewrite=rewrite)
        for key, found in reads.items()
    ]
    returned = change(*(argument.value for argument in arguments))
    results = _one_result_per_key(returned, len(arguments))
    written = [result.value if isinstance(result, Write) else result for result in results]
    for argument, value in zip(arguments, written, strict=True):
        argument.reject_lossy_moves(value, written)
    entries = []
    values = []
    for argument, result in zip(arguments, results, strict=True):
        entry, value = argument.apply(result, arguments)
        entries.append(entry)
        values.append(value)
    return Plan(entries, None if returned is None else tuple(values))


def _one_result_per_key(returned: object, count: int) -> Sequence[Any]:
    if returned is None:
        return [None] * count
    if inspect.iscoroutine(returned):
        returned.close()
        raise BadRequest("the function of an update must not be async; define it with a plain def")
    if not isinstance(returned, tuple | list) or len(returned) != count:
        raise BadRequest(
            f"the function must return None, or a tuple with one result for each of the {count}"
            f" keys, got {returned!r:.80}; use None as the result for a key that does not change"
        )
    return returned


class _Argument:
    """One key's value, which the application's function may modify in place."""

    def __init__(
        self, key: Key, found: Found[Any], *, drop_undeclared: bool, rewrite: bool
    ) -> None:
        self._key = key
        self._found = found
        self._rewrites = rewrite
        self._inheritance = Inheritance(
            replace(found),  # a copy has no decoded objects in common with another call
            drop_undeclared=drop_undeclared and isinstance(found.codec, ModelCodec),
            rewrite=rewrite,
        )
        self.value = self._inheritance.current
        self._pickled = _pickled(self.value)

    def apply(
        self, result: object, arguments: Sequence["_Argument"]
    ) -> tuple[TransactionItem, Any]:
        """The entry for the function's `result`, and the key's value after the commit."""
        key = self._key
        found = self._found
        if result is DELETE:
            return _entry(key, found, "delete" if found else "check"), None
        if result is None:
            self._require_unmodified()
            return _entry(key, found, "check"), self.value
        if result is self.value and not self._rewrites and self._is_untouched():
            return _entry(key, found, "check"), self.value
        write = result if isinstance(result, Write) else Write(result)
        if write.value is None or write.value is DELETE:
            raise BadRequest(f"Write needs a value, got {write.value}; return that without Write")
        if write.ttl_s is not None and (wrong := lifetime_errors({"ttl_s": write.ttl_s})):
            raise BadRequest(f"ttl_s {wrong['ttl_s']}")
        revision = self._revise(write, arguments)
        value = decode_with(revision.value, found.codec, found.key)
        if write.ttl_s is None and self._is_stored(revision):
            return _entry(key, found, "check"), value
        return _put_entry(key, found, revision, write.ttl_s), value

    def reject_lossy_moves(self, own: object, written: Sequence[object]) -> None:
        """Only a whole value takes its unknown fields along to another key."""
        has_moved_whole = own is not self.value and any(value is self.value for value in written)
        if own is not None and not has_moved_whole:
            self._inheritance.reject_moves(own, written)

    def _revise(self, write: Write, arguments: Sequence["_Argument"]) -> Revision:
        """Encode a result. One that moves from another key keeps its digits and unknown fields."""
        for other in arguments:
            self._inheritance.learn_numbers_of(other._inheritance)
        revision = self._inheritance.revise(write.value, write.indexes)
        source = next((other for other in (self, *arguments) if other.value is write.value), self)
        if source is self or not _are_same_format(source._found.codec, self._found.codec):
            return revision
        body = source._inheritance.encode(write.value).body
        return revision._replace(value=replace(revision.value, body=body))

    def _is_stored(self, revision: Revision) -> bool:
        new = revision.value
        stored = [
            (old.body, old.content_type, old.content_encoding) for old in self._found.siblings
        ]
        is_same_body = stored == [(new.body, new.content_type, new.content_encoding)]
        return bool(self._found) and is_same_body and not revision.changed

    def _has_same_pickle(self) -> bool:
        """Unlike `==`, this distinguishes 1 from True, and works for classes without `__eq__`."""
        return self._pickled is not None and self._pickled == _pickled(self.value)

    def _is_untouched(self) -> bool:
        return self._has_same_pickle() and are_equal(self.value, replace(self._found).value)

    def _require_unmodified(self) -> None:
        """Refuse to guess whether the function forgot to return a change, or abandoned it."""
        if self._has_same_pickle():
            return
        # Decoding twice reveals the fields that differ anyway, such as a default timestamp.
        stored = replace(self._found).value
        again = replace(self._found).value
        if are_equal(stored, again):
            is_modified = not are_equal(self.value, stored)
        else:
            changes = list(differences(self.value, stored))
            is_modified = bool(overridden(changes, self.value, stored, again))
        if is_modified:
            raise BadRequest(
                f"the function modified the value of key {self._found.key!r:.200} but did not"
                " return it, so nothing was written; return the value to write it, or raise an"
                " exception to abandon the update"
            )


def _pickled(value: object) -> bytes | None:
    with suppress(Exception):  # an application's `__reduce__` can raise anything
        return pickle.dumps(value)
    return None


def _are_same_format(first: Codec[Any], second: Codec[Any]) -> bool:
    are_models = isinstance(first, ModelCodec) and isinstance(second, ModelCodec)
    return are_models or (first is JSON and second is JSON)


def _put_entry(
    key: Key, found: Found[Any], revision: Revision, ttl_s: float | None
) -> TransactionItem:
    value = revision.value
    keep = None
    if found:
        value, keep = revision.as_put(keep_ttl=ttl_s is None)
    entry = _entry(key, found, "put", *json_fields_of(value))
    entry.keep = keep.split(",") if keep else None
    entry.ttl_s = ttl_s
    return entry


def _entry(key: Key, found: Found[Any], action: Action, *value_fields: Any) -> TransactionItem:  # noqa: ANN401
    """An entry whose condition is that the key is still as `found`."""
    bucket_type, bucket, name = key
    entry = TransactionItem(
        *encode_text_or_binary(name),
        *value_fields,
        type=bucket_type.decode(errors="surrogateescape"),
        bucket=bucket.decode(errors="surrogateescape"),
        action=action,
    )
    if found and found.context:
        entry.context = found.context.token
    return entry

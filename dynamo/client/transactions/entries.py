"""Calls an application's function, and converts its results to a transaction's entries. Pure.

A result that is another key's value keeps its bytes and content type. If the other key no longer
holds it, the value has moved, and keeps its expiry and other attributes too. A string or number can
be another key's value by coincidence, as in a transfer between two balances, so it counts only if
that key is deleted, or if strings trade places.
"""

import inspect
import pickle
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

from dynamo.client.codecs import (
    ModelCodec,
    UpdateInstruction,
    are_same_codec,
    decode_with,
    encode_with,
)
from dynamo.client.indexes import with_index_entries
from dynamo.client.inheritance import Inheritance, merge_entries
from dynamo.client.models.round_trips import are_equal, differences, overridden
from dynamo.client.revisions import DELETE, Revision, Write, as_write
from dynamo.client.values import Found
from dynamo.core.bulk.bulk import encode_text_or_binary, json_fields_of
from dynamo.core.bulk.transactions import Action, TransactionItem
from dynamo.core.ids import Key
from dynamo.core.values import Value
from dynamo.errors import BadRequest

ChangeValues = Callable[..., Sequence[Any] | None]


class Plan(NamedTuple):
    """The entries of a transaction, and what the update returns if it commits.

    Attributes:
        moves: the entries that have the attributes of another key as they were read.
    """

    entries: list[TransactionItem]
    values: tuple[Any, ...] | None
    moves: Sequence[TransactionItem] = ()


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
    results = _one_result_per_key(returned, [argument.value for argument in arguments])
    for argument, result in zip(arguments, results, strict=True):
        argument.set_result(result)
    for argument in arguments:
        argument.follow_moves(arguments)
    entries, values = zip(*(argument.apply() for argument in arguments), strict=True)
    moves = [entry for entry, one in zip(entries, arguments, strict=True) if one.receives_move]
    return Plan(list(entries), None if returned is None else values, moves)


def _one_result_per_key(returned: object, values: Sequence[object]) -> Sequence[Any]:
    count = len(values)
    if returned is None:
        return [None] * count
    if inspect.iscoroutine(returned):
        returned.close()
        raise BadRequest("the function of an update must not be async; define it with a plain def")
    if (
        not isinstance(returned, tuple | list)
        or len(returned) != count
        or _may_be_value(returned, values)
    ):
        raise BadRequest(
            f"the function must return None, or a tuple with one result for each of the {count}"
            f" keys, got {returned!r:.80}; use None as the result for a key that does not change,"
            " and write (value,) for a single key"
        )
    return returned


def _may_be_value(returned: Sequence[object], values: Sequence[object]) -> bool:
    """Whether the function may have returned one key's new value in place of the results."""
    if any(returned is value for value in values):
        return True
    if len(values) > 1 or returned[0] is None or isinstance(returned[0], UpdateInstruction):
        return False
    if isinstance(returned, list):
        return values[0] is None or isinstance(values[0], list)
    return isinstance(values[0], tuple) and not isinstance(returned[0], tuple | list | Value)


class _Argument:
    """One key's value, which the application's function may modify in place."""

    def __init__(
        self, key: Key, found: Found[Any], *, drop_undeclared: bool, rewrite: bool
    ) -> None:
        self._key = key
        self._found = found
        self._rewrites = rewrite
        self._drops_undeclared = drop_undeclared and isinstance(found.codec, ModelCodec)
        self._inheritance = Inheritance(
            found, drop_undeclared=self._drops_undeclared, rewrite=rewrite
        )
        self.value = self._inheritance.current
        self._pickled = _pickled(self.value)
        self._write: Write | None = None
        self._outcome: object = self.value  # the value after the commit, or DELETE
        self._source: _Argument | None = None
        self.receives_move = False

    def set_result(self, result: object) -> None:
        """Record what the function has returned for this key."""
        if result is DELETE:
            self._outcome = DELETE
        elif result is None:
            self._require_unmodified()
        elif result is not self.value or self._rewrites or not self._is_untouched():
            self._write = as_write(result)
            self._outcome = self._write.value

    def follow_moves(self, arguments: Sequence["_Argument"]) -> None:
        """Find the other key whose value is this key's result, and reject lossy partial moves."""
        origin = self._inheritance.origin
        for other in arguments:
            origin.numbers.learn_texts_of(other._inheritance.origin.numbers)
        value = self._outcome
        outcomes = [other._outcome for other in arguments if other is not self]
        has_left = bool(self._found) and any(outcome is self.value for outcome in outcomes)
        if origin.unknown and (value is self.value or not has_left):
            origin.unknown.reject_moves(value, outcomes)  # they move only with a whole value
        if value is self.value:
            return
        is_text = isinstance(value, str | bytes)
        is_distinct = not (is_text or isinstance(value, int | float)) or (is_text and has_left)
        equal = [other for other in arguments if other.value is value]
        moving = [
            other
            for other in equal
            if other._outcome is DELETE or (is_distinct and other._outcome is not value)
        ]
        copied = equal if is_distinct or (is_text and not self._found) else []
        used = [other._source for other in arguments]
        self._source = min(moving or copied, key=used.count, default=None)  # pair up in order
        self.receives_move = bool(moving)

    def apply(self) -> tuple[TransactionItem, Any]:
        """The key's entry, and its value after the commit."""
        key = self._key
        found = self._found
        write = self._write
        if self._outcome is DELETE:
            return _entry(key, found, "delete" if found else "check"), None
        if write is None:
            return _entry(key, found, "check"), self.value
        if self._source and self.receives_move:
            moved = with_index_entries(self._encode_value_of(self._source), write.indexes)
            entry = _entry(key, found, "put", *json_fields_of(moved))
            entry.ttl_s = write.ttl_s
            if write.ttl_s is None:
                entry.ttl_s = self._source._found.ttl_s or 0
                entry.modified_at_ms = self._source._found.siblings[0].modified_at_ms  # no jitter
            return entry, decode_with(moved, found.codec, found.key)
        revision = self._inheritance.revise(write.value, write.indexes)
        if self._source:
            copied = self._encode_value_of(self._source)
            own = revision.value
            copied = replace(copied, meta=own.meta, indexes=own.indexes, links=own.links)
            revision = revision._replace(value=copied)
        value = decode_with(revision.value, found.codec, found.key)
        if write.ttl_s is None and self._is_stored(revision):
            return _entry(key, found, "check"), value
        keep_ttl = write.ttl_s is None
        sent, keep = revision.as_put(keep_ttl=keep_ttl) if found else (revision.value, "")
        entry = _entry(key, found, "put", *json_fields_of(sent))
        entry.keep = keep.split(",") if keep else None
        entry.ttl_s = write.ttl_s
        return entry, value

    def _encode_value_of(self, source: "_Argument") -> Value:
        """Encode another key's value with that key's attributes, and if possible with its bytes."""
        stored = source._found.siblings[0]
        codecs = self._found.codec, source._found.codec
        if not are_same_codec(*codecs) and not isinstance(source.value, Value):
            encoded = encode_with(source.value, self._found.codec)
            if not all(isinstance(codec, ModelCodec) for codec in codecs):
                meta = merge_entries(encoded.meta, stored.meta)
                indexes = merge_entries(encoded.indexes, stored.indexes)
                links = encoded.links or stored.links
                return replace(encoded, meta=meta, indexes=indexes, links=links)
        if source._is_untouched() and not self._rewrites and not self._drops_undeclared:
            return stored
        return source._inheritance.encode(source.value)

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

"""Validates the states in a dump."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.join import decoded_siblings_of
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.datatypes.versions import decode_version
from dynamo.core.encoding.codec import (
    decode_siblings,
    decode_value,
    ledger_of,
    single_value_header,
    split_single_value,
    stamps_in,
)
from dynamo.core.expiry import expiry_times
from dynamo.core.ids import TAG_START, check_encoded_key
from dynamo.core.retries.ledger import check_ledger
from dynamo.core.values import Value
from dynamo.core.versioning.stamps import is_plausible_stamp
from dynamo.errors import BadRequest, CodecError
from dynamo.features.dumps.rules.counts import (
    KEY_ITEMS_MAX,
    check_join_cost,
    check_msgpack_item_count,
    check_sibling_count,
)

_COUNTER_MAX: Final = 2**62
"""The highest clock counter in a dumped state.

It is far below the limit for stored states, so later writes cannot overflow.
"""

_FLAT_KINDS: Final = frozenset(
    {Kind.STRING, Kind.COUNTER, Kind.HASH, Kind.SET, Kind.GSET, Kind.LIST, Kind.ZSET}
)
"""The data types for which decoding is a full validation: reading decoded content cannot fail."""


class DumpedState(NamedTuple):
    """A key's state from a dump, after validation.

    Attributes:
        encoded: as in the dump.
        plain_until_ms: if the state is a single plain object or Redis string, its expiry time
            (`NEVER_MS` for none); otherwise 0.
    """

    encoded: bytes
    plain_until_ms: int

    @property
    def is_datatype(self) -> bool:
        """Whether every value of the state is a data type or a tombstone."""
        values = decoded_siblings_of(decode_siblings(self.encoded))
        return all(value.datatype_state or value.deleted for value in values)


def validate_states(keys: Sequence[bytes], states: Sequence[bytes]) -> list[DumpedState]:
    """The results of `iter_validated_states` as a list."""
    return list(iter_validated_states(keys, states))


def iter_validated_states(keys: Sequence[bytes], states: Sequence[bytes]) -> Iterator[DumpedState]:
    """Validate the untrusted states of a dump page, and yield each.

    Raises:
        BadRequest: reads or writes of one of the keys would fail if its state were stored.
    """
    if not len(states) == len(keys) == len(set(keys)):
        raise BadRequest("a page must contain unique keys, with one state per key")
    entries = 0
    for key, encoded in zip(keys, states, strict=True):
        try:
            if key.startswith(TAG_START, check_encoded_key(key)[1]):
                raise CodecError("key name starts with reserved bytes")
            entries = check_sibling_count(encoded, entries)
            if (until_ms := _check_simple_state(encoded)) is None:
                _check_state(encoded)
            yield DumpedState(encoded, until_ms or 0)
        except CodecError as error:
            raise BadRequest(f"cannot restore key {key!r:.100}: {error}") from error


def _check_simple_state(encoded: bytes) -> int | None:
    """Validate a single plain object or flat data type, and return its `plain_until_ms`.

    Returns None for any other state, which needs `_check_state`.
    """
    if (single := single_value_header(encoded)) is None:
        return None
    counter, (content_type, encoding, meta, _, indexes, _, at_ms, state_bytes, deleted) = single
    if counter > _COUNTER_MAX or deleted:
        return None
    if deleted is None:  # compressed
        decode_value(split_single_value(encoded)[1])
    kind = _flat_kind_of(encoded) if state_bytes and not content_type else None
    if state_bytes and kind is None:
        return None
    _check_headers(content_type + encoding, (*meta, *indexes))
    if kind not in (None, Kind.STRING):
        return 0
    return expiry_times.NEVER_MS if at_ms is None else at_ms


def _flat_kind_of(encoded: bytes) -> Kind | None:
    """The kind of a state's only value, if it is a valid flat data type with one lifetime."""
    if len(encoded) > KEY_ITEMS_MAX:
        return None
    if not (value := decode_value(split_single_value(encoded)[1])).datatype_state:
        return None
    version = decode_version(value)
    if version.stamp and not is_plausible_stamp(version.stamp):
        return None
    incarnation, *others = version.incarnations
    return incarnation.kind if incarnation.kind in _FLAT_KINDS and not others else None


def _check_state(encoded: bytes) -> None:
    state = decode_siblings(encoded)
    check_msgpack_item_count(state)
    if not all(map(is_plausible_stamp, filter(None, stamps_in(encoded)))):
        raise CodecError("a value has a malformed stamp")
    for counter, live in state.entries.values():
        if counter > _COUNTER_MAX:
            raise CodecError(f"vector clock contains the invalid counter {counter}")
        for stored in live:
            check_ledger(ledger_of(stored))
    if not (values := decoded_siblings_of(state)):
        raise CodecError("key has no value")
    check_join_cost(values)
    for value in values:
        _check_value(value)


def _check_headers(headers: str, entries: Sequence[tuple[str, str]]) -> None:
    if entries:
        headers += "".join(text for entry in entries for text in entry)
    if "\r" in headers or "\n" in headers:
        raise CodecError("metadata contains a line break")


def _check_value(value: Value) -> None:
    _check_headers(value.content_type + value.content_encoding, (*value.meta, *value.indexes))
    if not value.datatype_state:
        return
    for incarnation in decode_version(value).incarnations:
        if is_chunked(incarnation.root):
            continue
        try:
            incarnation.value  # noqa: B018  as a read would compute it
        except RecursionError as error:
            raise CodecError("data type is nested too deeply") from error

"""Rows: query results encoded as byte strings that sort in result order.

    among keys     the key's name
    in an index    term | 00 00 | the key's name

In a term 00 is written as 00 01, so a term sorts before all terms that have it as a prefix. An
integer is its sign and length in two bytes, and then its bytes. So every query is one range of
rows, and one row says where to resume.
"""

import re
from collections.abc import Callable, Iterable
from typing import Final

from dynamo.core.datatypes.join import (
    content_of,
    decoded_siblings_of,
    expiry_check_time_ms,
    holds_datatype,
)
from dynamo.core.encoding.codec import index_entries
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value, term_as_text
from dynamo.core.versioning.siblings import Siblings

KEYS: Final = b""
"""The field name of a query over key names, as opposed to a secondary index."""

_END: Final = b"\0\0"
_ZERO: Final = 0x8000
_INTEGER: Final = re.compile(rb"[+-]?[0-9]{1,1000}")


def encode_term_prefix(field: bytes, term: bytes) -> bytes | None:
    """The prefix of all index rows for a term; None if the term is invalid for the field."""
    if field.endswith(b"_int") and _INTEGER.fullmatch(term):
        number = int(term)
        size = (number.bit_length() + 7) // 8
        head = _ZERO - size if number < 0 else _ZERO + size
        term = head.to_bytes(2) + (number % (1 << 8 * size)).to_bytes(size)
    elif not field.endswith(b"_bin"):
        return None
    return escape_term(term) + _END


def escape_term(term: bytes) -> bytes:
    """The prefix of all index rows whose terms begin with these bytes."""
    return term.replace(b"\0", b"\0\1")


def in_other_encoding(term: bytes) -> bytes | None:
    """An encoded text term in Latin-1 if it is in UTF-8, and vice versa; None if there is no other.

    A row escapes and terminates its term with ASCII bytes, which both encodings leave unchanged.
    """
    text = term_as_text(term)
    other = text.encode("latin-1", "replace") if term == text.encode() else text.encode()
    return other if other != term and term_as_text(other) == text else None


def key_name_in_row(field: bytes, row: bytes) -> bytes:
    """The name of the key in a row."""
    return row if field == KEYS else row.partition(_END)[2]


def encoded_term_in_row(row: bytes) -> bytes:
    """The encoded term at the start of an index row; all of `row` if it ends inside the term."""
    return b"".join(row.partition(_END)[:2])


def decode_row_term(field: bytes, row: bytes) -> bytes:
    """Decode a row's index term, an integer as digits. For a key query, return the key's name."""
    if field == KEYS:
        return row
    term = row.partition(_END)[0].replace(b"\0\1", b"\0")
    if not field.endswith(b"_int"):
        return term
    number = int.from_bytes(term[2:])
    is_negative = int.from_bytes(term[:2]) < _ZERO
    return b"%d" % (number - (1 << 8 * len(term[2:])) if is_negative else number)


def stored_term_prefixes(field: bytes, state: bytes) -> set[bytes]:
    """The encoded terms that a state has for an index field, even in hidden or expired values."""
    return {b""} if field == KEYS else _row_starts(field, index_entries(state))


def visible_term_prefixes(
    field: bytes, state: Siblings, conflicts: Conflicts, now_ms: Callable[[], int]
) -> set[bytes]:
    """The encoded terms of an index field in the values that a read returns.

    Reads the clock only if a value has an expiry.

    Raises:
        CodecError: a stored value is malformed.
    """
    if field == KEYS and holds_datatype(state):
        every = decoded_siblings_of(state)
        return set() if content_of(every, expiry_check_time_ms(every, now_ms)) is None else {b""}
    shown = [
        value
        for _, value in visible_values(state, conflicts)
        if value.is_alive(0 if value.expires_at_ms is None else now_ms())
    ]
    if field == KEYS:
        return {b""} if shown else set()
    return term_prefixes_of(field, shown)


def term_prefixes_of(field: bytes, values: Iterable[Value]) -> set[bytes]:
    """The encoded terms that some values have in an index field."""
    return _row_starts(
        field, (map(_encode_text, entry) for value in values for entry in value.indexes)
    )


def _row_starts(field: bytes, entries: Iterable[Iterable[bytes]]) -> set[bytes]:
    return {
        start
        for its, term in entries
        if its == field and (start := encode_term_prefix(field, term))
    }


def _encode_text(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")

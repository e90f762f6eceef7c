"""Splits a value that is too long for one line into several records, and joins them again.

Escaping can make a value seven times as long, so even one collection member can exceed a line.
"""

import string
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from msgspec.structs import replace

from dynamo.core.bulk.bulk import value_from_bulk_item
from dynamo.errors import BadRequest
from dynamo.features.dumps.commands.transfer.lines import LINE_CHARS_MAX, BadLine
from dynamo.features.dumps.commands.transfer.records import Record

VALUE_CHARS_MAX: Final = LINE_CHARS_MAX - 2 * 2**20  # leaves room for the key and the metadata
FRAGMENT_BYTES: Final = 4 * 2**20
JOINED_BYTES_MAX: Final = 2**30
"""The size limit of a fragmented value, which an import holds in memory."""

_ESCAPE_CHARS: Final = len(r"\u0001")
_NEVER_ESCAPED: Final = f"{string.ascii_letters}{string.digits} .".encode()


def split_long_values(records: Iterable[Record]) -> Iterator[Record]:
    """Yield the records, replacing each that might not fit on a line with base64 fragments.

    Raises:
        BadRequest: a value is too large to be imported.
    """
    for record in records:
        body = record.value_base64 or (record.value or "").encode()
        if _fits_line(body, is_text=record.value is not None):
            yield record
            continue
        if len(body) > JOINED_BYTES_MAX:
            raise BadRequest(
                f"key {record.name()!r:.100} takes {len(body)} bytes when exported, but the limit"
                f" is {JOINED_BYTES_MAX}; use `dynamo dump` instead"
            )
        offsets = range(0, len(body), FRAGMENT_BYTES)
        for at in offsets:
            fragment = body[at : at + FRAGMENT_BYTES]
            yield replace(record, value=None, value_base64=fragment, fragments=len(offsets))


def _fits_line(body: bytes, *, is_text: bool) -> bool:
    if len(body) * _ESCAPE_CHARS <= VALUE_CHARS_MAX:
        return True
    if not is_text:
        return len(body) * 4 / 3 <= VALUE_CHARS_MAX
    escapes = len(body.translate(None, _NEVER_ESCAPED))
    return len(body) + escapes * (_ESCAPE_CHARS - 1) <= VALUE_CHARS_MAX


def join_fragments(records: Iterable[tuple[int, Record]]) -> Iterator[tuple[int, Record]]:
    """The inverse of `split_long_values`, for records with line numbers. Raises `BadLine`."""
    rest = iter(records)
    for line, record in rest:
        yield line, record if record.fragments == 1 else _join_value(line, record, rest)


def _join_value(line: int, first: Record, rest: Iterator[tuple[int, Record]]) -> Record:
    fields = replace(first, value=None, value_base64=None)
    body = bytearray()
    for count, (at, record) in enumerate(chain([(line, first)], rest), 1):
        if replace(record, value=None, value_base64=None) != fields:
            break
        try:
            value = value_from_bulk_item(record)
        except (BadRequest, ValueError) as error:
            raise BadLine(at, error) from None
        if len(body) + len(value.body) > JOINED_BYTES_MAX:
            raise BadLine(at, f"a value's fragments must not exceed {JOINED_BYTES_MAX} bytes")
        body += value.body
        if count == first.fragments:
            return replace(
                fields, value_base64=bytes(body), content_type=value.content_type, fragments=1
            )
    raise BadLine(
        line,
        f"expected {first.fragments} consecutive fragments that differ only in their value, but"
        " found fewer; export the key again",
    )

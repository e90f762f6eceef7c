"""Records as JSON Lines (https://jsonlines.org): one object on each line."""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from msgspec import Raw
from msgspec.json import Decoder

from dynamo.commands.transfer.lines import BadLine, Line
from dynamo.commands.transfer.records import JSON_TYPE, OTHER_LAYOUT, Layout, Record
from dynamo.core.bulk import from_json, to_json

_RECORD: Final = Decoder(Record)
_FIELDS: Final = Decoder(dict[str, Raw])
_TEXT: Final = Decoder(str)


def line_of(record: Record) -> bytes:
    """A record with its line end."""
    return to_json(record) + b"\n"


def read_json_lines(lines: Iterable[Line], layout: Layout | None) -> Iterator[tuple[int, Record]]:
    """The records with the numbers of their lines. Empty lines are skipped.

    Raises:
        BadLine: one is no such record.
    """
    for number, line in lines:
        if not (text := line.strip()):
            continue
        try:
            yield number, _record(text) if layout is None else _laid_out(text, layout)
        except ValueError as error:
            raise BadLine(number, error) from None


def _record(text: str) -> Record:
    try:
        record = from_json(text, _RECORD)
    except ValueError:  # most often, its value is no string
        record = None
    if record is not None and (record.value is not None or record.value_base64 or record.deleted):
        return record
    fields = _fields(text)
    if unknown := [name for name in fields if name not in Record.__struct_fields__]:
        raise ValueError(f"a record has key and value, but no {unknown[0]!r:.80}. {OTHER_LAYOUT}")
    key, value = fields.pop("key", None), fields.pop("value", None)
    record = from_json(msgspec.json.encode(fields), _RECORD)
    if key is not None:
        record.key = _key(key)
    if value is not None:
        _set_value(record, value)
    return record


def _laid_out(text: str, layout: Layout) -> Record:
    fields = _fields(text)
    for name in layout:
        if name is not None and name not in fields:
            raise ValueError(f"it has no field {name!r}, only {', '.join(map(repr, fields)):.200}")
    record = Record(_key(fields[layout.key]))
    _set_value(record, Raw(text) if layout.value is None else fields[layout.value])
    return record


def _fields(text: str) -> dict[str, Raw]:
    """The fields of an object as they are written, so that no number is rounded."""
    try:
        return _FIELDS.decode(text)
    except (msgspec.DecodeError, RecursionError) as error:
        said = f"it is not one whole JSON object ({error})"
        if text.startswith("[") or text == "{":
            each = "'.[]'" if text.startswith("[") else "."
            said += f". To get one on each line, use `jq -c {each} FILE`"
        raise ValueError(said) from None


def _key(field: Raw) -> str:
    written = bytes(field)
    if written.startswith(b'"'):
        return from_json(written, _TEXT)
    if not written.removeprefix(b"-").isdigit():
        raise ValueError(f"a key must be a string or a whole number, not {written.decode():.80}")
    return written.decode()


def _set_value(record: Record, field: Raw) -> None:
    """A string is stored as text, and anything else as JSON."""
    written = bytes(field)
    if written.startswith(b'"'):
        record.value = from_json(written, _TEXT)
    else:
        record.value = msgspec.json.format(written, indent=-1).decode()
        record.content_type = record.content_type or JSON_TYPE

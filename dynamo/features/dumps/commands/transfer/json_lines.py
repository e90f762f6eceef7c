"""Records as JSON Lines (https://jsonlines.org): one object on each line.

A line with many small JSON items would take many times its size as Python objects. So in a long
line only the fields that are needed are decoded, and the record's value is kept as JSON text.
"""

import functools
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec
from msgspec import Raw
from msgspec.json import Decoder

from dynamo.core.bulk.bulk import from_json, to_json
from dynamo.core.support.lines import escape_line_breaks
from dynamo.features.dumps.commands.transfer.lines import MARK, BadLine, Line
from dynamo.features.dumps.commands.transfer.records import (
    JSON_TYPE,
    OTHER_LAYOUT,
    KeyValueFields,
    Record,
)
from dynamo.shell import shell_command

SHORT_CHARS_MAX: Final = 2**20
"""The longest line that is decoded in full, and the size limit of a record without its value."""

_RECORD: Final = Decoder(Record)
_FIELDS: Final = Decoder(dict[str, Raw])
_TEXT: Final = Decoder(str)
_VALUES: Final = ("value", "value_base64", "json")
_LINE_FIELDS: Final = (*Record.__struct_fields__, "json")

_TYPE_TAGS: Final = frozenset({"$oid", "$uuid", "$numberInt", "$numberLong", "S", "N"})
"""mongoexport and DynamoDB wrap a key in an object with one of these fields: `{"S": "ann"}`."""


class _Null(str):
    """The text of JSON's null, as opposed to the string "null"."""

    __slots__ = ()


def encode_json_line(record: Record) -> bytes:
    """Encode a record as one line of JSON, with its line end."""
    return escape_line_breaks(to_json(record)) + b"\n"


def read_json_lines(
    lines: Iterable[Line], layout: KeyValueFields | None, note_null: Callable[[str], None] | None
) -> Iterator[tuple[int, Record]]:
    """The records with the numbers of their lines. Empty lines are skipped.

    `note_null` gets a warning about the first JSON null that would become the Redis string "null".

    Raises:
        BadLine: a line is not a valid record.
    """
    for number, line in lines:
        if not (text := line.lstrip(MARK).strip()):
            continue
        try:
            record = _record(text) if layout is None else _record_by_layout(text, layout)
        except (ValueError, msgspec.DecodeError, RecursionError) as error:
            raise BadLine(number, error) from None
        if note_null and isinstance(record.value, _Null) and not record.object:
            note_null(
                f"warning: the value in line {number} is null, which Redis clients will read as"
                ' the string "null". Later lines may also be affected. Remove these lines to skip'
                " their keys"
            )
            note_null = None
        yield number, record


def split_record_fields(
    text: str, names: tuple[str, ...] = Record.__struct_fields__
) -> dict[str, Raw]:
    """Split the JSON of a `Record` into its fields, which may have these `names`, undecoded.

    All fields except the value may together have at most `SHORT_CHARS_MAX` characters.

    Raises:
        ValueError: the text has unknown fields, or is not a JSON object.
    """
    if "\\ud" not in text:
        fields = _fields(text, names, forbids_others=True)
    else:
        # Metadata may contain lone surrogates, which msgspec rejects. Mask them during decoding
        # with the byte 0xff, which never occurs in UTF-8.
        hidden = Raw(text.encode().replace(b"\\ud", b"\\n\xff"))
        fields = {
            name: Raw(bytes(field).replace(b"\\n\xff", b"\\ud"))
            for name, field in _fields(hidden, names, forbids_others=True).items()
        }
    if unknown := [name for name in fields if name not in names]:
        raise ValueError(
            f"unknown field {unknown[0]!r:.80} in a key/value record. {OTHER_LAYOUT}, such as"
            f" --key {_quoted(_first_path(fields))}"
        )
    if sum(len(fields[name]) for name in fields.keys() - _VALUES) > SHORT_CHARS_MAX:
        raise ValueError(
            f"a record must not exceed {SHORT_CHARS_MAX} characters, excluding its value"
        )
    return fields


def _record(text: str) -> Record:
    try:
        record = from_json(text, _RECORD) if len(text) <= SHORT_CHARS_MAX else None
    except ValueError:  # usually because the value is not a string
        record = None
    if record is not None and (record.value is not None or record.value_base64 or record.deleted):
        return record
    fields = split_record_fields(text, _LINE_FIELDS)
    document = fields.pop("json", None)
    key = fields.pop("key", None)
    value = fields.pop("value", None)
    record = from_json(msgspec.json.encode(fields), _RECORD)
    if key is not None:
        record.key = _key(key)
    if value is not None:
        _set_value(record, value)
    if document is not None:  # as in a bulk put, a string keeps its quotes
        if record.value is not None or record.value_base64 is not None:
            raise ValueError("json replaces value and value_base64: specify only one of the three")
        _set_json(record, document)
    return record


def _record_by_layout(text: str, layout: KeyValueFields) -> Record:
    parts = [_key(_field_at(text, path, "--key")) for path in layout.keys]
    record = Record(layout.join_key(parts))
    _set_value(
        record, Raw(text) if layout.value is None else _field_at(text, layout.value, "--value")
    )
    return record


def _field_at(text: str, path: str, option: str) -> Raw:
    """The field of this name, or else the one that a path such as `Item.id` leads to."""
    within: str | Raw = text
    rest = path
    while True:
        first, _, deeper = rest.partition(".")
        fields = _fields(within, (rest, first))
        if rest in fields:
            return fields[rest]
        if not deeper or first not in fields or not _is_object(fields[first]):
            break
        within = fields[first]
        rest = deeper
    message = f"missing field {path!r}"
    fields = _fields(text, ())
    for name, field in fields.items():
        if _is_object(field) and path in _fields(field, ()):
            raise ValueError(f"{message}; try {option} {_quoted(f'{name}.{path}')}")
    raise ValueError(
        f"{message}; the record contains {', '.join(map(repr, fields)):.200}" if fields else message
    )


def _fields(
    text: str | Raw, names: tuple[str, ...], *, forbids_others: bool = False
) -> dict[str, Raw]:
    """An object's fields as raw JSON, so no number is rounded.

    Of an object longer than `SHORT_CHARS_MAX`, only the fields in `names` are returned.
    """
    try:
        if len(text) <= SHORT_CHARS_MAX:
            return _FIELDS.decode(text)
        fields: dict[str, Raw] = msgspec.structs.asdict(_only(names, forbids_others).decode(text))
        return {names[int(position[1:])]: field for position, field in fields.items() if len(field)}
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None
    except msgspec.DecodeError as error:
        message = f"expected one complete JSON object ({error!s:.200})"
        if isinstance(text, str) and (text.startswith("[") or text == "{"):
            each = "'.[]'" if text.startswith("[") else "."
            message += f". To convert the file to one object per line, use `jq -c {each} FILE`"
        elif "truncated" in message:
            message += "; the file may be truncated"
        elif "unknown field" in message:
            message = f"{error!s:.200}. {OTHER_LAYOUT}"
        raise ValueError(message) from None


@functools.cache
def _only(names: tuple[str, ...], forbids_others: bool) -> Decoder[Any]:
    """A JSON decoder that extracts only the fields `names`, as attributes f0, f1, ..."""
    named = {f"f{names.index(name)}": name for name in names}
    fields = [(position, Raw, Raw()) for position in named]
    return Decoder(
        msgspec.defstruct("Fields", fields, rename=named, forbid_unknown_fields=forbids_others)
    )


def _is_object(field: Raw) -> bool:
    return bytes(field).startswith(b"{")


def _first_path(fields: dict[str, Raw]) -> str:
    """A path to suggest for `--key`: the first field, or the first inside a lone wrapper object.

    DynamoDB's export has such a wrapper.
    """
    name, field = next(iter(fields.items()))
    inner = _fields(field, ()) if len(fields) == 1 and _is_object(field) else {}
    return f"{name}.{next(iter(inner))}" if inner else name


def _quoted(path: str) -> str:
    return shell_command(path[:80]) if path.isprintable() else "FIELD"


def _key(field: Raw) -> str:
    if _is_object(field) and len(inner := _fields(field, ())) == 1 and inner.keys() <= _TYPE_TAGS:
        [field] = inner.values()
    written = bytes(field)
    if written.startswith(b'"'):
        return from_json(written, _TEXT)
    if not written.removeprefix(b"-").isdigit():
        message = f"a key must be a string or an integer, got {written.decode()!r:.80}"
        raise ValueError(
            f"{message}. Use --key FIELD.INNER to select a nested field"
            if _is_object(field)
            else message
        )
    return written.decode()


def _set_value(record: Record, field: Raw) -> None:
    """Set the record's value from a JSON field: a string as its text, anything else as JSON."""
    written = bytes(field)
    if written.startswith(b'"'):
        record.value = from_json(written, _TEXT)
    else:
        _set_json(record, field)


def _set_json(record: Record, field: Raw) -> None:
    text = msgspec.json.format(bytes(field), indent=-1).decode()
    record.value = _Null(text) if text == "null" else text
    record.content_type = record.content_type or JSON_TYPE

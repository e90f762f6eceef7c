"""Records as CSV (RFC 4180), and tables as people, spreadsheets and databases save them.

Cells are always text: `007` and `1,5` stay as they are written. Skipped rows are reported.
"""

import itertools
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

import msgspec
from msgspec.json import Decoder

from dynamo.core.bulk.bulk import from_json, to_json
from dynamo.features.dumps.commands.transfer.headers import (
    SEPARATORS,
    HeaderRow,
    column_labels,
    find_header,
    header_from_column_names,
    normalize_column_name,
)
from dynamo.features.dumps.commands.transfer.json_lines import SHORT_CHARS_MAX, split_record_fields
from dynamo.features.dumps.commands.transfer.lines import BadLine, Line
from dynamo.features.dumps.commands.transfer.records import (
    JSON_TYPE,
    OTHER_LAYOUT,
    KeyValueFields,
    Record,
)
from dynamo.features.dumps.commands.transfer.rows import BadRow, TableRow, parse_row

COLUMNS: Final = ("key", "value", "content_type", "expires_at", "siblings", "more")
"""The columns of an export.

`more` is a JSON object with the other fields, and with any text that a cell would not preserve.
"""

_KNOWN: Final = (*COLUMNS, "ttl_s")
_TEXTS: Final = ("key", "value", "content_type")
_FORMS: Final = {
    "siblings": "a positive integer",
    "ttl_s": "a number of seconds, such as 90 or 1.5",
}

_UNSAFE_IN_CELL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f\ufeff\ud800-\udfff]")
# Quote any possible separator, since a spreadsheet may split at it.
_TO_QUOTE: Final = re.compile(f'["\n{SEPARATORS}]')
_TOTAL: Final = re.compile(r"\s*(grand )?(totals?|sum|summe|gesamt):?\s*", re.IGNORECASE)
_NUMBER: Final = re.compile(r"[\d\W]+")
_THOUSANDS: Final = re.compile(r"[1-9]\d{0,2}\.\d{3}")
_ROW_COUNT: Final = re.compile(r"\(\d+ rows?( affected)?\)")
_ANY: Final[Decoder[object]] = Decoder(object)
_TEXT: Final[Decoder[object]] = Decoder(str)
_REPEATS_NAMED_MAX: Final = 5

Note = Callable[[str], None]


def header_row(separator: str) -> bytes:
    """The first line of an export."""
    return f"{separator.join(COLUMNS)}\r\n".encode()


def encode_row(record: Record, separator: str) -> bytes:
    """Encode a record as one CSV row, with its line end."""
    more = msgspec.to_builtins(record)
    cells = [
        escape_formula(more.pop(name)) if _fits_cell(name, more, separator) else ""
        for name in _TEXTS
    ]
    cells += [more.pop("expires_at", ""), str(more.pop("siblings", ""))]
    cells.append(escape_embedded_formulas(to_json(more).decode()) if more else "")
    quoted = ['"' + c.replace('"', '""') + '"' if _TO_QUOTE.search(c) else c for c in cells]
    return f"{separator.join(quoted)}\r\n".encode()


def _fits_cell(name: str, fields: dict[str, str], separator: str) -> bool:
    text = fields.get(name)
    if text is None or (name == "key" and text != text.strip()):
        return False
    return _UNSAFE_IN_CELL.search(text) is None and not has_embedded_formula(text, separator)


def read_table(
    lines: Iterator[Line], layout: KeyValueFields | None, columns: Sequence[str] | None, note: Note
) -> Iterator[tuple[int, Record]]:
    """The records with the numbers of their lines.

    Args:
        lines: the file's lines.
        layout: None if the columns are those of an export.
        columns: the column names, if the file has no header.
        note: gets a message about text that is skipped, and if the file may be cut off.

    Raises:
        BadLine: there is no header, or a row does not fit it.
    """
    fields = layout or KeyValueFields(("key",), "value")
    wanted = [name for name in (*fields.keys, fields.value) if name is not None]
    if columns:
        header, lines = header_from_column_names(lines, columns)
    else:
        header, lines = find_header(lines, wanted, note, "" if layout else f". {OTHER_LAYOUT}")
    names = _column_names(header, layout, wanted)
    spellings = {normalize_column_name(name): name for name in names}
    used = [spellings[normalize_column_name(column)] for column in wanted]
    keys = used[: len(fields.keys)]
    unnamed = {name for name, written in zip(names, header.names, strict=False) if not written}
    if header.dialect.is_padded:
        note(
            "the header has spaces around its separators, so unquoted spaces around cells are"
            " trimmed"
        )
    for number, _, cells, _ in _without_totals(_data_rows(lines, header, len(names), note)):
        try:
            row = _by_column(cells, names, header.dialect.separator)
            for name in keys:
                row[name] = row[name].strip()  # invisible blanks would make the key hard to find
                if not row[name] and not row.get("more" if layout is None else name):
                    raise ValueError(f"missing key: the cell in column {name!r:.80} is empty")
            for name in unnamed.difference(used):
                if not row[name].strip() or (layout is None and name == names[0]):
                    del row[name]  # an empty column, or the row numbers of pandas and R
            if layout is None:
                yield number, _record(row, header.dialect.separator)
                continue
            key = layout.join_key([row[name] for name in keys])
            if layout.value is None:
                yield number, Record(key, None, to_json(row).decode(), None, JSON_TYPE)
            else:
                yield number, Record(key, None, row[used[-1]])
        except ValueError as error:
            raise BadLine(number, error) from None


def _column_names(
    header: HeaderRow, layout: KeyValueFields | None, wanted: Sequence[str]
) -> list[str]:
    seen: set[str] = set()
    for name, written in zip(
        map(normalize_column_name, column_labels(header.names)), header.names, strict=False
    ):
        if name in seen:
            raise BadLine(header.line, f"duplicate column {name!r:.80}")
        if layout is None and written and name not in _KNOWN:
            raise BadLine(
                header.line,
                f"unknown column {name!r:.80}; expected one of {', '.join(_KNOWN)}. {OTHER_LAYOUT}",
            )
        seen.add(name)
    if missing := [name for name in wanted if normalize_column_name(name) not in seen]:
        advice = "" if layout else f". {OTHER_LAYOUT}"
        raise BadLine(header.line, f"missing column {missing[0]!r:.80}{advice}")
    return (
        column_labels(header.names)
        if layout
        else list(map(normalize_column_name, column_labels(header.names)))
    )


def _data_rows(
    lines: Iterator[Line], header: HeaderRow, width: int, note: Note
) -> Iterator[TableRow]:
    """The data rows, without empty rows, repeated headers, dash lines and "(5 rows)" footers."""
    is_first = True
    has_rule = False
    repeats = 0
    for line in lines:
        try:
            row = parse_row(line, lines, header.dialect)
        except BadRow as error:
            raise BadLine(line[0], error) from None
        texts = [cell.strip() for cell in row.cells]
        if not any(texts):
            continue
        if is_first and len(header.names) > 1 and _is_rule(texts):
            has_rule = True
            note(f"skipping line {row.line}, which underlines the header")
        elif has_rule and len(texts) == 1 and _ROW_COUNT.fullmatch(texts[0]):
            note(f"skipping line {row.line}, which is a row count")
        elif texts == header.names:
            if (repeats := repeats + 1) <= _REPEATS_NAMED_MAX:
                more = (
                    "; further repeats are skipped silently"
                    if repeats == _REPEATS_NAMED_MAX
                    else ""
                )
                note(f"skipping line {row.line}, which repeats the header{more}")
        elif row.is_ended:
            yield row
        elif len(texts) < width:
            raise BadLine(
                row.line,
                f"the file appears to be truncated: the last row has {len(texts)} of {width} cells"
                " and no trailing newline. If the row is complete, add a newline",
            )
        else:
            note(f"line {row.line} has no trailing newline; check that the file is not truncated")
            yield row
        is_first = False


def _is_rule(texts: list[str]) -> bool:
    """Whether a row is dashes, as Markdown, psql and sqlcmd have them under a header."""
    filled = [text for text in texts if text]
    is_whole = len(texts) == 1 or len(filled) > 1
    return (
        is_whole
        and all(not text.strip("-+:=") for text in filled)
        and any("--" in t for t in filled)
    )


def _without_totals(rows: Iterable[TableRow]) -> Iterator[TableRow]:
    """Yield the rows, and raise `BadLine` if the last one looks like a row of totals.

    Such a row has a label like "Total", some empty cells, and otherwise only numbers.
    """
    held = None
    for row in rows:
        if held is not None:
            yield held
        filled = [cell for cell in row.cells if cell]
        is_totals = _TOTAL.fullmatch(filled[0]) and len(filled) < len(row.cells)
        held = row if is_totals and all(map(_NUMBER.fullmatch, filled[1:])) else None
        if held is None:
            yield row
    if held is not None:
        raise BadLine(
            held.line, "this looks like a row of totals; remove it, or move it up to import it"
        )


def _by_column(cells: list[str], names: Sequence[str], separator: str) -> dict[str, str]:
    """A row's cells by column name. Missing or extra empty cells at the end are tolerated."""
    row = {}
    for position, (name, cell) in enumerate(itertools.zip_longest(names, cells, fillvalue="")):
        if name:
            row[name] = cell
        elif cell.strip():
            raise ValueError(
                f"{cell!r:.80} is in column {position + 1}, which has no name in the header. Cells"
                f" that contain {separator!r} must be quoted"
            )
    if len(cells) == 1 < len(row):
        raise ValueError(
            f"{cells[0]!r:.80} is not a valid row: the separator {separator!r} is missing"
        )
    return row


def _record(row: dict[str, str], separator: str) -> Record:
    """The inverse of `encode_row`."""
    # Spreadsheets use semicolons in locales where "1.000" means one thousand.
    if separator == ";" and _THOUSANDS.fullmatch(ttl := row.get("ttl_s", "").strip()):
        raise ValueError(
            f"ttl_s is {ttl}, which is ambiguous because the dot may be a thousands separator;"
            f" write {ttl.replace('.', '')}, or {ttl}0 for a decimal fraction"
        )
    more = row.pop("more", "")
    try:
        encoded = split_record_fields(more) if more.strip() else {}
        fields = {
            name: from_json(bytes(field), _ANY if len(field) <= SHORT_CHARS_MAX else _TEXT)
            for name, field in encoded.items()
        }
    except ValueError as error:
        raise ValueError(f"column 'more' must contain a JSON object: {error}") from None
    for name, cell in row.items():
        if name not in _KNOWN:
            raise ValueError(f"{cell!r:.80} is in a column that has no name in the header")
        if cell and name in fields:
            raise ValueError(f"{name} is set both in its own column and in column 'more'")
        if cell:
            fields[name] = unescape_formula(cell) if name in _TEXTS else cell.strip()
    for name in ("key", "value"):
        if f"{name}_base64" not in fields:
            fields.setdefault(name, "")
    try:
        return msgspec.convert(fields, Record, strict=False)
    except msgspec.ValidationError as error:
        for name, form in _FORMS.items():
            if str(error).endswith(f"`$.{name}`"):
                raise ValueError(f"{name} is {fields[name]!r:.80}, but must be {form}") from None
        raise ValueError(str(error)) from None


# -- spreadsheets --------------------------------------------------------------------------------
# A cell that would become a formula, a number or a date is written with an apostrophe before it,
# as OWASP advises against CSV injection. If such a cell already begins with apostrophes, it gets
# one more, so that an import can always remove exactly one.

_MONTH: Final = r"(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]{0,6}"

_CONVERTED: Final = re.compile(
    rf"""'*+(?:
        [\s=+\-@\#\uff1d\uff0b\uff0d\uff20]                    # formulas, errors; full-width too
      | (?:true|false) \Z
      | (?! (?:0|[1-9]\d{{0,10}}) \Z )                         # these come back as they were
        (?= .{{1,40}} \Z ) (?= \D*\d )
        (?: [\d\s.,:/%+\-()$€£¥] | (?<=\d)[etz] | [ap]m | {_MONTH} )++ \Z
    )""",
    re.VERBOSE | re.IGNORECASE,
)

_FORMULA: Final = r"[=+\-@\uff1d\uff0b\uff0d\uff20]"
_HIDDEN: Final = re.compile(rf'([,;|\t\n][ "]*)({_FORMULA})')


def has_embedded_formula(text: str, separator: str) -> bool:
    """Whether a spreadsheet that splits at another separator would find a formula in the text.

    Quoting does not prevent this, because quotes count only at the start of a cell.
    """
    return any(found[1][0] != separator for found in _HIDDEN.finditer(text))


def escape_embedded_formulas(json: str) -> str:
    """Replace the first character of each embedded formula in a JSON text by its Unicode escape.

    Then a spreadsheet finds no formula (see `has_embedded_formula`), and the JSON means the same.
    The JSON must have no negative number, since an escaped minus sign is valid only in a string.
    """
    return _HIDDEN.sub(lambda found: f"{found[1]}\\u{ord(found[2]):04x}", json)


def escape_formula(text: str) -> str:
    """The text, prefixed with an apostrophe if a spreadsheet would evaluate or convert it."""
    return f"'{text}" if _CONVERTED.match(text) else text


def unescape_formula(cell: str) -> str:
    """The inverse of `escape_formula`."""
    return cell[1:] if cell.startswith("'") and _CONVERTED.match(cell[1:]) else cell

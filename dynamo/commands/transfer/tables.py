"""Records as CSV (RFC 4180), and tables as people and spreadsheets save them.

The header is the first row that has the wanted columns, and it shows which separator the file has.
So title rows need no guessing. Cells are always text: `007` and `1,5` stay as they are written.
"""

import csv
import itertools
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.json import Decoder

from dynamo.commands.transfer.cells import guarded, unguarded
from dynamo.commands.transfer.lines import LINE_CHARS_MAX, BadLine, Line
from dynamo.commands.transfer.records import JSON_TYPE, OTHER_LAYOUT, Layout, Record
from dynamo.core.bulk import from_json, to_json

SEPARATORS: Final = ",;\t|"
TITLE_LINES_MAX: Final = 50

COLUMNS: Final = ("key", "value", "content_type", "expires_at", "siblings", "more")
"""Of an export. `more` is a JSON object with the other fields, and texts that no cell keeps."""

_KNOWN: Final = (*COLUMNS, "ttl_s")
_TEXTS: Final = ("key", "value", "content_type")
_FORMS: Final = {
    "expires_at": "a time with its zone, such as 2030-01-31T18:00:00Z",
    "siblings": "a whole number from 1",
    "ttl_s": "a number of seconds, such as 90 or 1.5",
}

_NOT_KEPT: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f\ufeff\ud800-\udfff]")
_TO_QUOTE: Final = re.compile(f'["\n{SEPARATORS}]')  # a spreadsheet may split at any of them
_TOTAL: Final = re.compile(r"\s*(grand )?(totals?|sum|summe|gesamt):?\s*", re.IGNORECASE)
_NUMBER: Final = re.compile(r"[\d\W]+")
_MORE: Final = Decoder(dict[str, object])

_Row = tuple[int, list[str]]


class _Header(NamedTuple):
    """A header row. If a blank follows its separators, the other rows are padded too."""

    line: int
    names: list[str]
    separator: str
    is_padded: bool


def header_row(separator: str) -> bytes:
    """The first line of an export."""
    return f"{separator.join(COLUMNS)}\r\n".encode()


def row_of(record: Record, separator: str) -> bytes:
    """A record with its line end."""
    more = msgspec.to_builtins(record)
    cells = [guarded(more.pop(name)) if _fits_cell(name, more) else "" for name in _TEXTS]
    cells += [more.pop("expires_at", ""), str(more.pop("siblings", ""))]
    cells.append(to_json(more).decode() if more else "")
    quoted = ['"' + c.replace('"', '""') + '"' if _TO_QUOTE.search(c) else c for c in cells]
    return f"{separator.join(quoted)}\r\n".encode()


def _fits_cell(name: str, fields: dict[str, str]) -> bool:
    text = fields.get(name)
    if text is None or (name == "key" and text != text.strip()):
        return False
    return _NOT_KEPT.search(text) is None


def read_table(
    lines: Iterator[Line], layout: Layout | None, note: Callable[[str], None]
) -> Iterator[tuple[int, Record]]:
    """The records with the numbers of their lines. Empty rows and repeated headers are skipped.

    Args:
        lines: of the file.
        layout: None if the columns are those of an export.
        note: is told of text above the header, which is skipped.

    Raises:
        BadLine: there is no header, or a row does not fit it.
    """
    wanted = [name for name in layout or ("key", "value") if name is not None]
    header = _find_header(lines, wanted, note, advice="" if layout else f". {OTHER_LAYOUT}")
    names = _column_names(header, layout)
    key, value = (
        names[[*map(_plain, names)].index(_plain(name))] for name in (wanted[0], wanted[-1])
    )
    rows = (
        (number, cells)
        for number, cells in _rows(lines, header)
        if "".join(cells).strip() and [cell.strip() for cell in cells] != header.names
    )
    for number, cells in _without_totals(rows):
        try:
            row = _by_column(cells, names, header.separator)
            row[key] = row[key].strip()  # nobody sees such blanks, and nobody would find the key
            if layout is None:
                yield number, _record(row)
            elif layout.value is None:
                yield number, Record(row[key], None, to_json(row).decode(), None, JSON_TYPE)
            else:
                yield number, Record(row[key], None, row[value])
        except ValueError as error:
            raise BadLine(number, error) from None


def _plain(name: str) -> str:
    return name.strip().casefold().replace(" ", "_").replace("-", "_")


def _find_header(
    lines: Iterable[Line], wanted: Sequence[str], note: Callable[[str], None], advice: str
) -> _Header:
    csv.field_size_limit(LINE_CHARS_MAX)
    titles: list[Line] = []
    for number, line in itertools.islice(lines, TITLE_LINES_MAX + 1):
        fitting = []
        for separator in SEPARATORS:
            [cells] = csv.reader([line], delimiter=separator, skipinitialspace=True)
            if {*map(_plain, wanted)} <= {*map(_plain, cells)}:
                is_padded = f"{separator} " in line or f" {separator}" in line
                fitting.append(_Header(number, [c.strip() for c in cells], separator, is_padded))
        if fitting:
            if titles:
                note(f"the header is in line {number}; the text above it is skipped")
            return max(fitting, key=lambda header: len(header.names))
        if line.strip(f"{SEPARATORS} \n") and not line.startswith("sep="):
            titles.append((number, line.strip()[:80]))
    number, first = titles[0] if titles else (1, "")
    columns = " and ".join(map(repr, wanted))
    raise BadLine(number, f"no header with {columns} is here or below: {first!r}{advice}")


def _column_names(header: _Header, layout: Layout | None) -> list[str]:
    names = header.names if layout else [*map(_plain, header.names)]
    seen: set[str] = set()
    for name in filter(None, map(_plain, names)):
        if name in seen:
            raise BadLine(header.line, f"two columns are called {name!r:.80}")
        if layout is None and name not in _KNOWN:
            raise BadLine(
                header.line,
                f"the column {name!r:.80} is none of {', '.join(_KNOWN)}. {OTHER_LAYOUT}",
            )
        seen.add(name)
    return names


def _rows(lines: Iterable[Line], header: _Header) -> Iterator[_Row]:
    """The cells of each row, and the line on which it begins."""
    first = chars = 0

    def texts() -> Iterator[str]:
        nonlocal first, chars
        for number, line in lines:
            first, chars = first or number, chars + len(line)
            if chars > LINE_CHARS_MAX:
                raise csv.Error("the row does not end")
            yield line

    padded = header.is_padded
    try:
        for cells in csv.reader(
            texts(), delimiter=header.separator, skipinitialspace=padded, strict=True
        ):
            yield first, [cell.strip() for cell in cells] if padded else cells
            first = chars = 0
    except csv.Error as error:
        raise BadLine(
            first, f'a quote is not closed, or one within a cell is not doubled as "" ({error})'
        ) from None


def _without_totals(rows: Iterable[_Row]) -> Iterator[_Row]:
    """The rows, unless the last has a label such as "Total", empty cells, and else only numbers."""
    held = None
    for row in rows:
        if held is not None:
            yield held
        filled = [cell for cell in row[1] if cell]
        is_totals = _TOTAL.fullmatch(filled[0]) and len(filled) < len(row[1])
        held = row if is_totals and all(map(_NUMBER.fullmatch, filled[1:])) else None
        if held is None:
            yield row
    if held is not None:
        raise BadLine(
            held[0], "this looks like a row of totals: remove it, or move it up to keep it"
        )


def _by_column(cells: list[str], names: Sequence[str], separator: str) -> dict[str, str]:
    """Some programs leave out empty cells at the end of a row, and some add them."""
    row = {}
    for place, (name, cell) in enumerate(itertools.zip_longest(names, cells, fillvalue="")):
        if name:
            row[name] = cell
        elif cell.strip():
            raise ValueError(
                f"{cell!r:.80} is in column {place + 1}, which has no name in the header. A cell"
                f" that contains {separator!r} needs quotes"
            )
    if len(cells) == 1 < len(row):
        raise ValueError(f"{cells[0]!r:.80} is no row: it lacks the separator {separator!r}")
    return row


def _record(row: dict[str, str]) -> Record:
    """The inverse of `row_of`."""
    more = row.pop("more", "")
    try:
        fields = from_json(more, _MORE) if more.strip() else {}
    except ValueError as error:
        raise ValueError(f"the column more must hold a JSON object: {error}") from None
    for name, cell in row.items():
        if cell and name in fields:
            raise ValueError(f"{name} is in its column and also in the column more")
        if cell:
            fields[name] = unguarded(cell) if name in _TEXTS else cell.strip()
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

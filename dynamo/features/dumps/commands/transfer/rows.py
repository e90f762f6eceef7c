"""Splits the lines of a CSV file (RFC 4180) into rows of cells. What is in quotes is never changed.

The `csv` module does not tell which cells were quoted, and cannot bound the cells of a row.
"""

import io
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from dynamo.features.dumps.commands.transfer.lines import LINE_CHARS_MAX, MARK, Line

CELLS_MAX: Final = 16_384
"""As many columns as a sheet of Excel has."""

_QUOTES: Final = re.compile('"+')
_BLANKS: Final = re.compile(" *")
_QUOTING: Final = 'a quote is unclosed, or a quote inside a cell is not escaped as ""'


class BadRow(Exception):
    """The lines do not form a valid row with this separator."""


class Dialect(NamedTuple):
    """How the rows of a file are written.

    Attributes:
        is_padded: blanks outside of quotes are padding that aligns the columns, and are dropped.
    """

    separator: str
    is_padded: bool = False


class TableRow(NamedTuple):
    """The cells of a row, its first and last line, and whether a line end follows it."""

    line: int
    last_line: int
    cells: list[str]
    is_ended: bool


def parse_row(first: Line, more: Iterator[Line], dialect: Dialect) -> TableRow:
    """Parse the row that starts at line `first`. A multi-line quoted cell continues in `more`.

    Raises:
        BadRow: its quotes are wrong, or it is too large.
    """
    last = first[0]
    text = first[1].lstrip(MARK)
    separator, is_padded = dialect
    cells: list[str] = []
    at = 0
    left_chars = LINE_CHARS_MAX
    while len(cells) <= CELLS_MAX:
        at = _skip_blanks(text, at) if is_padded else at
        if text.startswith('"', at):
            cell, (last, text), at = _quoted((last, text), at + 1, more, left_chars)
            cells.append(cell)
            left_chars -= len(cell)
            at = _skip_blanks(text, at) if is_padded else at
            if text[at : at + 1] in "\r\n":
                break
            if text[at] != separator:
                raise BadRow(_QUOTING)
            at += 1
            continue
        # Fast path: split all unquoted cells up to the next cell that contains a quote. If the
        # current cell contains that quote, take only the current cell.
        quote = text.find('"', at)
        end = -1 if quote < 0 else text.rfind(separator, at, quote)
        if end < 0 <= quote:
            end = text.find(separator, quote)
        plain = (text[at:].rstrip("\r\n") if end < 0 else text[at:end]).split(separator, CELLS_MAX)
        cells += map(str.strip, plain) if is_padded else plain
        if end < 0:
            break
        at = end + 1
    if len(cells) > CELLS_MAX:
        raise BadRow(f"a row must not have more than {CELLS_MAX} cells")
    return TableRow(first[0], last, cells, text.endswith(("\n", "\r")))


def _quoted(line: Line, at: int, more: Iterator[Line], chars_max: int) -> tuple[str, Line, int]:
    """Parse a quoted cell. Returns its text, its last line, and the offset after the end quote."""
    earlier = None
    while True:
        text = line[1]
        for quotes in _QUOTES.finditer(text, at):
            if ((end := quotes.end()) - quotes.start()) % 2:
                cell = (
                    text[at : end - 1] if earlier is None else earlier.getvalue() + text[: end - 1]
                )
                return cell.replace('""', '"'), line, end
        earlier = earlier or io.StringIO(newline="")
        earlier.write(text[at:])
        if earlier.tell() > chars_max:
            raise BadRow(f"{_QUOTING}, or the row is longer than {LINE_CHARS_MAX} characters")
        if (following := next(more, None)) is None:
            raise BadRow(f"{_QUOTING}, or the file is truncated")
        line = following
        at = 0


def _skip_blanks(text: str, at: int) -> int:
    blanks = _BLANKS.match(text, at)
    return blanks.end() if blanks else at

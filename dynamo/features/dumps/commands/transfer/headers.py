"""Finds the header row of a CSV file, and with it the file's separator.

The header is the first row that some separator splits into the wanted columns. So neither the
separator nor the number of title rows above the header has to be guessed.
"""

import itertools
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from dynamo.features.dumps.commands.transfer.lines import BadLine, Line
from dynamo.features.dumps.commands.transfer.rows import (
    CELLS_MAX,
    BadRow,
    Dialect,
    TableRow,
    parse_row,
)

SEPARATORS: Final = ",;\t|"
TITLE_LINES_MAX: Final = 50

_AHEAD_LINES_MAX: Final = 200
_AHEAD_CHARS_MAX: Final = 4 * 2**20
"""The search for the header buffers its lines, so it stops after this many characters."""

_QUOTED: Final = re.compile('"[^"]*"')


class HeaderRow(NamedTuple):
    """A header row.

    Attributes:
        names: the column names; "" for an unnamed column.
    """

    line: int
    names: list[str]
    dialect: Dialect


def normalize_column_name(name: str) -> str:
    """Normalize a column name for comparison: lower case, with `_` for spaces and dashes."""
    return name.strip().casefold().replace(" ", "_").replace("-", "_")


def column_labels(names: Sequence[str]) -> list[str]:
    """The column names, with `column_N` for unnamed columns, which pandas and R write.

    Unnamed columns at the end are dropped.
    """
    last = max((position for position, name in enumerate(names) if name), default=0)
    return [name or f"column_{position + 1}" for position, name in enumerate(names[: last + 1])]


def find_header(
    lines: Iterator[Line], wanted: Sequence[str], note: Callable[[str], None], advice: str
) -> tuple[HeaderRow, Iterator[Line]]:
    """The header, and the lines below it.

    Raises:
        BadLine: no header is found.
    """
    ahead = _LookaheadBuffer(lines)
    titles = list[Line]()
    for position, (number, line) in enumerate(
        itertools.islice(ahead.lines(0), TITLE_LINES_MAX + 1)
    ):
        fitting = []
        for row, dialect, count in ahead.rows(position):
            names = [cell.strip() for cell in row.cells]
            if any(names) and set(map(normalize_column_name, wanted)) <= set(
                map(normalize_column_name, column_labels(names))
            ):
                fitting.append((HeaderRow(number, names, dialect), count))
        if fitting:
            if titles:
                note(f"using line {number} as the header and skipping the text above it")
            header, count = max(fitting, key=lambda candidate: len(candidate[0].names))
            return header, ahead.rest(position + count)
        if line.strip(f"{SEPARATORS} \r\n") and not line.startswith("sep="):
            titles.append((number, line.strip()[:80]))
    number, first = titles[0] if titles else (1, "")
    raise BadLine(
        number,
        f"no header with {' and '.join(map(repr, wanted))} found in or after this line:"
        f" {first!r}{advice}. If the file has no header, pass --columns NAME,NAME",
    )


def header_from_column_names(
    lines: Iterator[Line], names: Sequence[str]
) -> tuple[HeaderRow, Iterator[Line]]:
    """Make a header from `names` for a file that has none. Returns it with all the file's lines.

    The separator is the one that splits the first row into as many cells as there are names.

    Raises:
        BadLine: no separator splits the first row into one cell for each name, or several do.
    """
    ahead = _LookaheadBuffer(lines)
    number, _ = next(ahead.lines(0))
    fitting = [
        dialect.separator for row, dialect, _ in ahead.rows(0) if len(row.cells) == len(names)
    ]
    if not fitting or (len(fitting) > 1 and len(names) > 1):
        cause = f"both {fitting[0]!r} and {fitting[1]!r} yield" if fitting else "none yields"
        raise BadLine(
            number,
            f"cannot detect the separator: {cause} the {len(names)} cells listed in --columns",
        )
    return HeaderRow(number, list(names), Dialect(fitting[0])), ahead.rest(0)


class _LookaheadBuffer:
    """The first lines of a file, which can be read several times."""

    def __init__(self, lines: Iterator[Line]) -> None:
        self._lines = lines
        self._kept: list[Line] = []
        self._chars = 0

    def lines(self, start: int) -> Iterator[Line]:
        for position in range(start, _AHEAD_LINES_MAX):
            if position == len(self._kept):
                if self._chars > _AHEAD_CHARS_MAX or (line := next(self._lines, None)) is None:
                    return
                self._kept.append(line)
                self._chars += len(line[1])
            yield self._kept[position]

    def rows(self, start: int) -> Iterator[tuple[TableRow, Dialect, int]]:
        """Parse the row at `start` with each separator. Yields row, dialect and line count."""
        for separator in SEPARATORS:
            lines = self.lines(start)
            try:
                row = parse_row(next(lines), lines, Dialect(separator, is_padded=True))
            except BadRow:
                continue
            taken = self._kept[start : start + row.last_line - row.line + 1]
            bare = _QUOTED.sub("x", "".join(text for _, text in taken)).split(separator, CELLS_MAX)
            gaps = [left[-1:] + right[:1] for left, right in itertools.pairwise(bare)]
            is_padded = bool(gaps) and all(" " in gap for gap in gaps)
            yield row, Dialect(separator, is_padded), len(taken)

    def rest(self, start: int) -> Iterator[Line]:
        return itertools.chain(self._kept[start:], self._lines)

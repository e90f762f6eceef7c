"""The table that ends a terminal report, with the five effects of a trial's faults."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from rich.console import Console, ConsoleOptions, RenderableType, RenderResult
from rich.table import Table
from rich.text import Text

from chaos.checkers.findings import RunSummary, SummaryTable
from chaos.report.summary import COLUMNS
from chaos.report.words import is_nonzero_count

_MARK: Final = "*"
"""Highlights a count even where the output has no colour."""

_GROUPS: Final = {
    "failed requests": ("during", "after"),
    "stale reads": ("during", "after"),
    "lost": ("writes",),
    "conflicts": ("reads", "max"),
    "time to": ("converge",),
}
"""The headings of the columns that follow the mode and the side, in the order of a row's cells."""

_GAP: Final = "  "


def render_impact(summary: RunSummary) -> Iterator[RenderableType]:
    """A table for each trial, with a row for each mode and side, and a paragraph of notes."""
    footer = []
    for table in summary.tables:
        if len(summary.tables) > 1:
            yield Text(f"{table.trial}:", style="bold")
        is_standard = summary.columns == COLUMNS
        yield _ImpactTable(table) if is_standard else render_rows(summary.columns, table.rows)
        if table is summary.tables[-1]:
            footer.append(table.periods)
        else:
            yield Text(table.periods, style="dim")
    footer += summary.notes
    rows = (row for table in summary.tables for row in table.rows)
    if any(is_nonzero_count(cell) for row in rows for cell in row):
        footer.append(f"{_MARK} means nonzero.")
    yield Text(" ".join(footer), style="dim")


def render_rows(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> Table:
    """A plain table with any columns."""
    table = Table(*columns, box=None, pad_edge=False, header_style="dim")
    for row in rows:
        table.add_row(*map(Text, row))
    return table


@dataclass(frozen=True, slots=True)
class _ImpactTable:
    """One trial's results. If a row would not fit, each mode is named on a line of its own."""

    results: SummaryTable

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        rows = self.results.rows
        modes = [Text(name) for name in ("mode", *(row[0] for row in rows))]
        sides = _pad([Text(name) for name in ("side", *(row[1] for row in rows))])
        titles, lines = _render_figures([row[2:] for row in rows])
        lines = [Text(_GAP).join(parts) for parts in zip(sides, lines, strict=True)]
        width = max(mode.cell_len for mode in modes) + len(_GAP) + lines[0].cell_len
        is_stacked = width > options.max_width
        starts = [Text()] * len(modes) if is_stacked else _pad(modes)
        heading, *body = (Text(_GAP).join(parts) for parts in zip(starts, lines, strict=True))
        yield Text(titles.rjust(heading.cell_len), style="dim")
        yield Text(heading.plain, style="dim")
        for previous, mode, line in zip(modes, modes[1:], body, strict=False):
            if is_stacked and mode != previous:
                yield mode
            yield line


def _render_figures(rows: Sequence[Sequence[str]]) -> tuple[str, list[Text]]:
    """The titles of the column groups, and the aligned lines below them, headings first.

    The first title may be wider than its columns, since nothing is to its left.
    """
    columns = iter(zip(*rows, strict=True))
    titles: list[str] = []
    groups = []
    for title, headings in _GROUPS.items():
        cells = [
            _pad([Text(heading), *map(_render_count, next(columns))], is_number=True)
            for heading in headings
        ]
        lines = [Text(" ").join(parts) for parts in zip(*cells, strict=True)]
        titles.append(title.rjust(lines[0].cell_len))
        groups.append(lines)
    return _GAP.join(titles), [Text(_GAP).join(parts) for parts in zip(*groups, strict=True)]


def _pad(cells: Sequence[Text], *, is_number: bool = False) -> list[Text]:
    """The cells at equal width. Numbers are aligned to the right."""
    width = max(cell.cell_len for cell in cells)
    padded = [cell.copy() for cell in cells]
    for cell in padded:
        cell.align("right" if is_number else "left", width)
    return padded


def _render_count(count: str) -> Text:
    return Text(_MARK + count, style="bold red") if is_nonzero_count(count) else Text(count)

"""The table that ends a terminal report: failed requests, stale reads and lost writes."""

from collections.abc import Iterator
from typing import Final

from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from chaos.checkers.findings import RunSummary, SummaryTable
from chaos.report.words import is_nonzero_count

_MARK: Final = "*"
"""Highlights a count even where the output has no colour."""


def render_impact(summary: RunSummary, *, is_brief: bool = False) -> Iterator[RenderableType]:
    """A table for each trial, with a row for each mode and side, followed by the notes.

    With `is_brief`, all the text below the last table is one paragraph.
    """
    footer = []
    for table in summary.tables:
        if len(summary.tables) > 1:
            yield Text(f"{table.trial}:", style="bold")
        yield _render_table(table)
        if table is summary.tables[-1]:
            footer.append(table.periods)
        else:
            yield Text(table.periods, style="dim")
    footer += summary.notes
    rows = (row for table in summary.tables for row in table.displayed_rows)
    if any(is_nonzero_count(cell) for row in rows for cell in row):
        footer.append(f"{_MARK} means nonzero.")
    separator = " " if is_brief else "\n"
    yield Text(separator.join(footer), style="dim")


def _render_table(results: SummaryTable) -> Table:
    """Put both periods of a measure under one heading, so that the table fits in 80 columns."""
    columns = zip(*results.displayed_rows, strict=True)
    modes, sides, failed, failed_after, stale, stale_after, lost = columns
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="dim")
    table.add_column("mode", overflow="fold")
    table.add_column("side", no_wrap=True)
    paired_columns = []
    for measure, during, after in (
        ("failed requests", failed, failed_after),
        ("stale reads", stale, stale_after),
    ):
        after_cells = [_render_count(count) for count in after]
        width = max(len("after"), *map(len, after_cells))
        table.add_column(f"{measure}\nduring {'after':>{width}}", justify="right", no_wrap=True)
        paired_columns.append(
            [
                Text.assemble(_render_count(left), " " * (1 + width - len(right)), right)
                for left, right in zip(during, after_cells, strict=True)
            ]
        )
    table.add_column("lost\nwrites", justify="right", no_wrap=True)
    for mode, side, lost_count, *pairs in zip(modes, sides, lost, *paired_columns, strict=True):
        table.add_row(Text(mode), Text(side), *pairs, _render_count(lost_count))
    return table


def _render_count(count: str) -> Text:
    return Text(_MARK + count, style="bold red") if is_nonzero_count(count) else Text(count)

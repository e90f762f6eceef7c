"""The table that ends a terminal report: failed requests, stale reads and lost writes."""

from collections.abc import Iterator

from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from chaos.checkers.findings import RunSummary, SummaryTable


def render_impact(summary: RunSummary) -> Iterator[RenderableType]:
    """A table for each trial, with a row for each mode and side, followed by the notes."""
    for table in summary.tables:
        if len(summary.tables) > 1:
            yield Text(f"{table.trial}:", style="bold")
        yield _render_table(table)
        yield Text(table.periods, style="dim")
    for note in summary.notes:
        yield Text(note, style="dim")


def _render_table(results: SummaryTable) -> Table:
    """Put both periods of a measure under one heading, so that the table fits in 80 columns."""
    modes, sides, failed, failed_after, stale, stale_after, lost = zip(*results.rows, strict=True)
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="dim")
    table.add_column("mode", overflow="fold")
    table.add_column("side", no_wrap=True)
    paired_columns = []
    for measure, during, after in (
        ("failed requests", failed, failed_after),
        ("stale reads", stale, stale_after),
    ):
        pairs = [("during", "after"), *zip(during, after, strict=True)]
        width = max(len(right) for _, right in pairs)
        heading, *cells = (f"{left} {right:>{width}}" for left, right in pairs)
        table.add_column(f"{measure}\n{heading}", justify="right", no_wrap=True)
        paired_columns.append(cells)
    table.add_column("lost\nwrites", justify="right", no_wrap=True)
    for row in zip(modes, sides, *paired_columns, lost, strict=True):
        table.add_row(*map(Text, row))
    return table

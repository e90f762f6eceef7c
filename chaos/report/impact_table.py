"""The table that ends a terminal report: failed requests, stale reads and lost writes."""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import astuple
from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from chaos.checkers.findings import ClientImpact, PeriodImpact, Proportion
from chaos.checkers.recordings.recording import Trial
from chaos.report.words import NOTHING, make_printable

_MEASURES: Final = ("failed requests", "stale reads", "lost writes")


def render_impact(
    trials: Sequence[Trial], impact: Sequence[ClientImpact]
) -> Iterator[RenderableType]:
    """A table with a row for each trial, mode and side, followed by its legend."""
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="dim")
    table.add_column("mode", overflow="fold")
    table.add_column("side", no_wrap=True)
    for measure in _MEASURES:
        table.add_column(f"{measure}\n{_align('during', 'after')}", justify="right", no_wrap=True)
    for trial in trials:
        rows = [row for row in impact if row.trial == trial.name]
        if rows and len(trials) > 1:
            table.add_row(Text(f"{make_printable(trial.name)}:", style="bold"))
        for row in rows:
            cells = map(_align, _format_period(row.during), _format_period(row.after))
            table.add_row(Text(make_printable(row.mode)), Text(make_printable(row.side)), *cells)
    yield table
    for line in (*_describe_sides(trials), " ".join(_explain_cells(impact))):
        yield Text(make_printable(line), style="dim")


def _align(during: str, after: str) -> str:
    return f"{during:>6} {after:>5}"


def _format_period(period: PeriodImpact | None) -> list[str]:
    return [*map(_format_percent, astuple(period))] if period else [NOTHING for _ in _MEASURES]


def _format_percent(count: Proportion) -> str:
    """A percentage that is 0% or 100% only if that is exact."""
    if not count.checked:
        return NOTHING
    share = 100 * count.affected / count.checked
    if share in (0, 100):
        return f"{share:.0f}%"
    return "<0.1%" if share < 0.1 else f"{min(share, 99.9):.1f}%"


def _describe_sides(trials: Sequence[Trial]) -> Iterator[str]:
    """List the nodes of each side. Trials are named only if their sides differ."""
    trials_by_layout: dict[str, list[str]] = {}
    for trial in trials:
        if trial.head.faults and trial.head.sides:
            sides = (f"{side} = {', '.join(nodes)}" for side, nodes in trial.head.sides.items())
            trials_by_layout.setdefault("; ".join(sides), []).append(trial.name)
    for layout, names in trials_by_layout.items():
        where = f" in {', '.join(names)}" if len(trials_by_layout) > 1 else ""
        yield f"Sides{where}: {layout}."


def _explain_cells(impact: Sequence[ClientImpact]) -> Iterator[str]:
    if any(row.after for row in impact):
        yield "Lost writes under “during” include those sent before the fault."
    if not all(row.after for row in impact):
        yield "Without faults, “during” is the whole trial."
    yield "A dash means not measured."

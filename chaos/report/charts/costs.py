"""The chart that compares replicated stores by what each fault cost their clients."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from matplotlib.figure import Figure

from chaos.checkers.findings import FaultCost, JobCounts
from chaos.report import style
from chaos.report.style import Chart
from chaos.report.tables import format_table

_ROW_IN: Final = 0.27
_HEAD_IN: Final = 0.55
_GROUP_IN: Final = 0.36
_NAMES_IN: Final = 1.65
_GAP_IN: Final = 0.12
_NOTE_IN: Final = 0.2

_TERMS: Final = {
    "the node in use": "the node that all clients use: the Redis primary, or any dynamo node",
    "near / far": "the half of the clients on that node's side (dark bar) / the other half",
    "jobs": "pushed to a list and popped once; a job is lost if the reply to its pop never arrives",
}


class _Column(NamedTuple):
    """A column of the chart. `bars` returns the length and the label of each bar in one row."""

    title: str
    bars: Callable[[FaultCost], Sequence[tuple[float, str]]]


def _share(count: int, total: int) -> list[tuple[float, str]]:
    if not total:
        return [(0, "none checked")]
    return [(count / total, f"{count} of {total}" if count else "0")]


def _jobs(cost: FaultCost, count: Callable[[JobCounts], int]) -> list[tuple[float, str]]:
    return _share(count(cost.jobs), cost.jobs.pushed) if cost.jobs else [(0, "no lists")]


_COLUMNS: Final = (
    _Column(
        "no writes for\nnear / far, s",
        lambda cost: [(s, f"{s:.1f}") for s in (cost.near_outage_s, cost.far_outage_s)],
    ),
    _Column("acknowledged\nwrites lost", lambda cost: _share(cost.lost, cost.writes)),
    _Column("stale\nreads", lambda cost: _share(cost.stale, cost.reads)),
    _Column("locks with\ntwo holders", lambda cost: _share(cost.locks_shared, cost.locks)),
    _Column("jobs\nlost", lambda cost: _jobs(cost, lambda jobs: jobs.lost)),
    _Column("jobs\nrun twice", lambda cost: _jobs(cost, lambda jobs: jobs.run_twice)),
    _Column(
        "SET without\na fault, ms",
        lambda cost: [
            (0, "not known") if cost.set_ms is None else (cost.set_ms, f"{cost.set_ms:.1f}")
        ],
    ),
)


def draw_costs(found: Sequence[FaultCost]) -> Chart | None:
    """Draw a group of rows for each fault, with one scale per column. None without results."""
    if not found:
        return None
    faults = tuple(dict.fromkeys(cost.fault for cost in found))
    notes = {cost.store: cost.setup for cost in found if cost.setup} | _TERMS
    rows_in = _GROUP_IN * len(faults) + _ROW_IN * len(found)
    figure = style.make_figure(_HEAD_IN + rows_in + _NOTE_IN * (len(notes) + 1) + _GAP_IN)
    width_in = (style.WIDTH_IN - _NAMES_IN) / len(_COLUMNS)
    top_in = _HEAD_IN
    for fault in faults:
        rows = [cost for cost in found if cost.fault == fault]
        top_in += _GROUP_IN
        for place, column in enumerate(_COLUMNS):
            left_in = _NAMES_IN + place * width_in
            height_in = _ROW_IN * len(rows)
            axes = style.add_panel(
                figure, top_in=top_in, height_in=height_in, left_in=left_in, width_in=width_in
            )
            style.hide_axes(axes)
            longest = max(length for cost in found for length, _ in column.bars(cost))
            axes.set(xlim=(0, 3 * longest or 1), ylim=(len(rows) - 0.5, -0.5))
            axes.axvline(0, color=style.MUTED, linewidth=1.2)
            if fault == faults[0]:
                style.write_text(
                    axes, column.title, (0, 1), (0, 28), "xy", weight="bold", va="bottom"
                )
            if place == 0:
                at_pt = (-_NAMES_IN * 72 + 8, 6)
                style.write_text(
                    axes, f"The node in use is {fault}", (0, 1), at_pt, "xy", weight="bold"
                )
            for row, cost in enumerate(rows):
                bars = column.bars(cost)
                colour = style.OK if cost.store.startswith("dynamo") else style.FAIL
                thickness = 0.8 / len(bars)
                for number, (length, _) in enumerate(bars):
                    y = row + (number - (len(bars) - 1) / 2) * thickness
                    axes.barh(y, length, 0.9 * thickness, color=colour, alpha=1 - 0.5 * number)
                label = " / ".join(label for _, label in bars)
                style.write_text(axes, label, (max(bars)[0], row), (4, 0), va="center")
                if place == 0:
                    style.write_text(axes, cost.store, (0, row), (-6, 0), ha="right", va="center")
        top_in += height_in
    _explain(figure, top_in + _NOTE_IN, notes)
    rows_said = (
        {"store": cost.store, "the node in use is": cost.fault}
        | {
            column.title.replace("\n", " "): " / ".join(label for _, label in column.bars(cost))
            for column in _COLUMNS
        }
        for cost in found
    )
    return Chart(
        name="costs",
        heading="What each fault cost the clients",
        description="Shorter is better. The first column shows the longest period without a"
        " successful SET, and the last column shows the median latency.",
        figure=figure,
        data=format_table("Costs", "", rows_said),
    )


def _explain(figure: Figure, top_in: float, notes: Mapping[str, str]) -> None:
    """Write a footnote for each term in `notes`, so that the chart needs no other text."""
    height_in = _NOTE_IN * len(notes)
    width_in = style.WIDTH_IN - _NAMES_IN
    axes = style.add_panel(
        figure, top_in=top_in, height_in=height_in, left_in=_NAMES_IN, width_in=width_in
    )
    style.hide_axes(axes)
    axes.set(xlim=(0, 1), ylim=(len(notes) - 0.5, -0.5))
    for row, (name, meaning) in enumerate(notes.items()):
        style.write_text(axes, name, (0, row), (-6, 0), ha="right", va="center")
        style.write_text(axes, meaning, (0, row), (4, 0), va="center", color=style.MUTED)

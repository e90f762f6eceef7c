"""The CAP map: what each choice of quorum costs under a fault.

Each fault has a panel with a row for each quorum and a column for each cost (`cap_table.py`).
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D

from chaos.checkers.findings import CapMapPoint
from chaos.checkers.recordings.recording import TrialMetadata
from chaos.checkers.support.uncertainty import CONFIDENCE_PERCENT
from chaos.report import style
from chaos.report.cap_table import (
    COLUMNS,
    GUARANTEE_NOTE,
    QUIET,
    ROW_HEADING,
    WRITE_COLUMNS,
    CostColumn,
    describe_cap_map,
    describe_sample,
    format_cells,
    format_cost,
    is_consistent,
    keeps_newest_write,
    quorum_name_of,
    rank_quorums,
    results_under_faults,
)
from chaos.report.style import Chart, Tooltips
from chaos.report.tables import format_table
from chaos.report.words import make_printable, shorten_middle

_HEAD_IN = 0.78
_ROW_IN = 0.31
_AXIS_IN = 0.3
_NOTE_IN = 0.62
_LEFT_IN = 1.1
_COLUMN_IN = 2.98
_CHARACTER_IN = 0.075
_NAME_CHARACTERS_MAX = 36
_TITLE_CHARACTERS_MAX = 60
_GAP_IN = 0.2
_MARGIN_PT = 6.2
_PERCENT_MAX = 125
"""The end of the axis, which leaves room for the number beside a mark at 100%."""

_BAR_PT = 6.5
_BAR_ALPHA = 0.2


class _Mark(NamedTuple):
    """The plot marker for one way to handle conflicts.

    `shift` is its vertical offset from the middle of its row, in row heights.
    """

    description: str
    shape: str
    colour: str
    shift: float


_SIBLINGS: Final = _Mark("siblings", "o", style.OK, -0.21)
_LAST_WRITE: Final = _Mark("last write wins", "D", style.LOST, 0.21)
_ORDERED: Final = _Mark("consistent bucket", "s", style.INK, 0)


def draw_cap_map(
    dots: Sequence[CapMapPoint],
    head: TrialMetadata | None = None,
    costs: Sequence[CostColumn] = COLUMNS,
) -> Chart | None:
    """Draw the CAP map; None if there are no results. `head` describes one of the trials."""
    if not dots:
        return None
    quiet = {dot.mode: dot for dot in dots if dot.fault == QUIET}
    shown = results_under_faults(dots)
    faults = tuple(dict.fromkeys(dot.fault for dot in shown))
    rows = rank_quorums(shown)
    names = [shorten_middle(row, _NAME_CHARACTERS_MAX).replace(" PR=", "\nPR=") for row in rows]
    longest = max(len(line) for name in names for line in name.splitlines())
    left_in = max(_LEFT_IN, _CHARACTER_IN * (longest + 2))
    left_pt = _MARGIN_PT - 72 * left_in
    lww = [dot for dot in shown if quorum_name_of(dot, shown) != dot.mode]
    panel_in = _HEAD_IN + _ROW_IN * len(rows) + _AXIS_IN
    figure = style.make_figure(panel_in * len(faults) + _NOTE_IN)
    tips = Tooltips()
    for place, fault in enumerate(faults):
        columns = _columns(figure, panel_in * place + _HEAD_IN, left_in, names, costs)
        title = "no fault" if fault == QUIET else shorten_middle(fault, _TITLE_CHARACTERS_MAX)
        _name(columns[0], f"CAP map: {title}", left_pt)
        _explain_marks(columns[-1], len(rows), set(map(_mark, shown)), has_calm=bool(quiet))
        for dot in (dot for dot in shown if dot.fault == fault):
            for axes, column in zip(columns, costs, strict=True):
                has_two = any(column.percent_of(other) is not None for other in lww)
                y = rows.index(quorum_name_of(dot, shown)) + 0.5
                y += _mark(dot).shift if has_two else 0
                _draw(axes, y, column, dot, quiet.get(dot.mode), tips)
    note = _note(shown, head, costs, has_calm=bool(quiet))
    style.write_text(
        columns[0], note, (0, 0), (left_pt, -25), "xy", va="top", size=8.4, color=style.MUTED
    )
    return Chart(
        name="cap-map",
        heading="CAP map: the cost of each quorum setting during a fault",
        description=f"{describe_cap_map(dots, costs)} Lower is better. Rows are sorted by"
        " failed requests.",
        figure=figure,
        tips=tips,
        data=format_table("CAP map", "", map(_row, dots)),
    )


def _mark(dot: CapMapPoint) -> _Mark:
    if is_consistent(dot):
        return _ORDERED
    return _LAST_WRITE if keeps_newest_write(dot) else _SIBLINGS


def _note(
    dots: Sequence[CapMapPoint],
    head: TrialMetadata | None,
    costs: Sequence[CostColumn],
    *,
    has_calm: bool,
) -> str:
    layout = "three primaries among five nodes"
    sample = describe_sample(dots)
    if head and ({mode.n for mode in head.modes}, len(head.nodes)) != ({3}, 5):
        layout = f"N primaries among {len(head.nodes)} nodes"
    if costs is WRITE_COLUMNS:
        sample = "Lost writes are counted over the whole trial."
        shown = {dot.mode for dot in dots}
        if head and (missing := [mode.name for mode in head.modes if mode.name not in shown]):
            sample += f" Not measured: {make_printable(', '.join(missing))}."
    calm = " Results without faults are 0% unless a hollow marker is shown." if has_calm else ""
    return (
        f"Each key has {layout}. A strict quorum counts only primaries. A"
        " sloppy quorum counts any node, but must include PR or PW primaries.\n"
        f"Lower is better. Bars are {CONFIDENCE_PERCENT}% confidence intervals. {GUARANTEE_NOTE}\n"
        f"{sample}{calm}"
    )


def _columns(
    figure: Figure, top_in: float, names_in: float, rows: Sequence[str], costs: Sequence[CostColumn]
) -> list[Axes]:
    """Add and return the axes for each cost column. Only the first shows the row names."""
    columns = []
    width_in = _COLUMN_IN - (names_in - _LEFT_IN) / len(costs)
    for place, column in enumerate(costs):
        left_in = names_in + place * (width_in + _GAP_IN)
        height_in = _ROW_IN * len(rows)
        axes = style.add_panel(
            figure, top_in=top_in, height_in=height_in, left_in=left_in, width_in=width_in
        )
        axes.set_title(column.heading, pad=17)
        style.write_text(axes, column.subtitle, (0, 1), (0, 5), "xy", size=8.6, color=style.MUTED)
        axes.set_xlim(-2, _PERCENT_MAX)
        axes.set_xticks([0, 50, 100], ["0", "50", "100%"])
        axes.set_ylim(len(rows), 0)
        axes.set_yticks([row + 0.5 for row in range(len(rows))], [] if place else rows)
        axes.tick_params(axis="y", length=0, labelcolor=style.INK, labelsize=9)
        axes.hlines(range(1, len(rows)), -2, _PERCENT_MAX, color=style.LINE, linewidth=0.5)
        columns.append(axes)
    return columns


def _name(axes: Axes, fault: str, left_pt: float) -> None:
    style.write_text(axes, fault, (0, 1), (left_pt, 37), "xy", size=11.5, weight="bold")
    style.write_text(axes, ROW_HEADING, (0, 1), (-40, 5), "xy", size=8.6, color=style.MUTED)


def _explain_marks(axes: Axes, rows: int, used: set[_Mark], *, has_calm: bool) -> None:
    """Draw the legend of the marks right above the axes, beside the name of the fault."""
    marks = [
        (mark.description, mark.shape, mark.colour, mark.colour)
        for mark in (_SIBLINGS, _LAST_WRITE, _ORDERED)
        if mark in used
    ]
    marks += [("without faults", "D", style.MUTED, style.PAPER)] if has_calm else []
    axes.legend(
        handles=[
            Line2D([], [], ls="none", marker=shape, ms=5, color=edge, mfc=face, label=text)
            for text, shape, edge, face in marks
        ],
        loc="lower right",
        bbox_to_anchor=(1, 1 + 0.47 / (_ROW_IN * rows)),
        borderaxespad=0,
        borderpad=0,
        ncols=4,
        frameon=False,
        fontsize=8.6,
        handletextpad=0,
        columnspacing=1.2,
    )


def _draw(
    axes: Axes,
    y: float,
    column: CostColumn,
    dot: CapMapPoint,
    calm: CapMapPoint | None,
    tips: Tooltips,
) -> None:
    """Draw one measured percentage as a filled mark on a bar for its confidence interval.

    A hollow mark shows that percentage in the trial without a fault (`calm`), unless that is 0.
    """
    mark = _mark(dot)
    here = column.percent_of(dot)
    before = (calm and column.percent_of(calm)) or 0.0
    if here is None:
        return
    low, high = column.interval_of(dot) or (here, here)
    axes.hlines(y, low, high, color=mark.colour, linewidth=_BAR_PT, alpha=_BAR_ALPHA)
    if before:
        axes.plot(
            before, y, mark.shape, markersize=3.5, markerfacecolor=style.PAPER, color=mark.colour
        )
    tips.attach(axes.plot(here, y, mark.shape, markersize=5, color=mark.colour)[0], _row(dot))
    at = (max(high, before), y)
    ink = style.INK if here else style.MUTED
    style.write_text(
        axes, format_cost(dot, column), at, (6, 0), va="center_baseline", size=7.6, color=ink
    )


def _row(dot: CapMapPoint) -> dict[str, str]:
    return {
        "fault": dot.fault,
        "mode": dot.mode,
        **format_cells(dot),
        "requests": f"{dot.requests:,}",
    }

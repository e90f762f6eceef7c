"""The CAP map: what each choice of quorum costs under a fault.

Each fault has a panel with a row for each quorum and a column for each cost. Stale and lost are
columns of their own: the next read may show what this one missed, but a lost write never returns.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D

from chaos.model.findings import CapDot, Table
from chaos.model.modes import LINEARIZABLE_NAME
from chaos.report.style import INK, LINE, LOST, MUTED, OK, PAPER, Chart, Tips, panel, sheet, write
from chaos.report.words import clean, number

QUIET: Final = "none"
"""The fault of the trial in which nothing was broken."""

_LWW: Final = " lww"
_HEAD_IN = 0.78
_ROW_IN = 0.29
_FOOT_IN = 0.38
_LEFT_IN = 0.95
_COLUMN_IN = 3.0
_GAP_IN = 0.2
_PERCENT_MAX = 115
"""Leaves room for the figure beside a mark at 100 %."""


class _Cost(NamedTuple):
    """A column; `of` gives the percent."""

    of: Callable[[CapDot], float]
    heading: str
    meaning: str
    said: str


_COSTS: Final = (
    _Cost(
        lambda dot: dot.unavailable,
        "Requests without an answer",
        "once the fault was detected",
        "left the most requests without an answer",
    ),
    _Cost(
        lambda dot: dot.stale,
        "Stale reads",
        "an acknowledged write was missing",
        "had the most stale reads",
    ),
    _Cost(
        lambda dot: dot.lost,
        "Acknowledged additions lost",
        "missing from a set or counter in the end",
        "lost the most acknowledged additions",
    ),
)


class _Mark(NamedTuple):
    """Stands for what a bucket does with conflicts; `shift` from the middle, in rows."""

    said: str
    shape: str
    colour: str
    shift: float


_SIBLINGS: Final = _Mark("keeps both writes (siblings)", "o", OK, -0.2)
_LAST_WRITE: Final = _Mark("keeps the last one (lww)", "D", LOST, 0.2)
_ORDERED: Final = _Mark("orders them (Redis keys)", "s", INK, 0)


def cap_map(dots: Sequence[CapDot]) -> Chart | None:
    """None without dots."""
    if not dots:
        return None
    quiet = {dot.mode: dot for dot in dots if dot.fault == QUIET}
    shown = [dot for dot in dots if dot.fault != QUIET] or list(dots)
    faults, quorums = tuple(dict.fromkeys(dot.fault for dot in shown)), _quorums(shown)
    panel_in = _HEAD_IN + _ROW_IN * len(quorums) + _FOOT_IN
    figure, tips = sheet(panel_in * len(faults)), Tips()
    for place, fault in enumerate(faults):
        columns = _columns(figure, panel_in * place + _HEAD_IN, quorums)
        _name(columns[0], "without a fault" if fault == QUIET else clean(fault))
        _explain_marks(columns[-1], len(quorums))
        for dot in (dot for dot in shown if dot.fault == fault):
            for axes, cost in zip(columns, _COSTS, strict=True):
                before = cost.of(quiet.get(dot.mode, dot))
                _draw(axes, dot, quorums.index(_quorum(dot)), cost.of(dot), before, tips)
    return Chart(
        name="cap-map",
        heading="The CAP map: what each choice of R and W costs under a fault",
        said=f"{in_words(dots)} In each column, less is better. Choices that leave more requests"
        " without an answer stand higher.",
        figure=figure,
        tips=tips,
        data=Table.of("The CAP map", "", map(_row, dots)),
    )


def _quorum(dot: CapDot) -> str:
    return dot.mode.removesuffix(_LWW)


def _mark(dot: CapDot) -> _Mark:
    if dot.mode == LINEARIZABLE_NAME:
        return _ORDERED
    return _LAST_WRITE if dot.mode.endswith(_LWW) else _SIBLINGS


def _percent(value: float) -> str:
    return number(value if value < 1 else round(value), "%")


def _quorums(dots: Sequence[CapDot]) -> list[str]:
    """The least available first, over all faults; of equals, the least stale."""

    def costs(quorum: str) -> tuple[int, float]:
        own = [dot for dot in dots if _quorum(dot) == quorum]
        unavailable = sum(dot.unavailable for dot in own) / len(own)
        return -round(unavailable), sum(dot.stale for dot in own)

    return sorted(dict.fromkeys(map(_quorum, dots)), key=costs)


def in_words(dots: Sequence[CapDot]) -> str:
    """The worst of each column, and whether siblings lost anything."""
    said = []
    for cost in _COSTS:
        worst = max(dots, key=cost.of, default=None)
        if worst and cost.of(worst):
            share = _percent(cost.of(worst))
            said.append(f"{worst.mode} {cost.said}: {share} (fault: {worst.fault}).")
    if not any(dot.lost for dot in dots if _mark(dot) is _SIBLINGS):
        said.append("Choices that keep siblings lost nothing.")
    return " ".join(said)


def _columns(figure: Figure, top_in: float, quorums: Sequence[str]) -> list[Axes]:
    """A column for each cost; the first has the names of the rows."""
    columns = []
    for place, cost in enumerate(_COSTS):
        left_in = _LEFT_IN + place * (_COLUMN_IN + _GAP_IN)
        height_in = _ROW_IN * len(quorums)
        axes = panel(
            figure, top_in=top_in, height_in=height_in, left_in=left_in, width_in=_COLUMN_IN
        )
        axes.set_title(cost.heading, pad=17)
        write(axes, cost.meaning, (0, 1), (0, 5), "xy", size=8.6, color=MUTED)
        axes.set_xlabel("← less is better", loc="left", labelpad=3)
        axes.set_xlim(-2, _PERCENT_MAX)
        axes.set_xticks([])
        axes.set_ylim(len(quorums), 0)
        axes.set_yticks([row + 0.5 for row in range(len(quorums))], [] if place else quorums)
        axes.tick_params(axis="y", length=0, labelcolor=INK, labelsize=9.2)
        axes.hlines(range(1, len(quorums)), -2, _PERCENT_MAX, color=LINE, linewidth=0.5)
        columns.append(axes)
    return columns


def _name(axes: Axes, fault: str) -> None:
    write(axes, fault, (0, 1), (-62, 37), "xy", size=11.5, weight="bold")
    write(axes, "R/W", (0, 1), (-38, 5), "xy", size=8.6, color=MUTED)


def _explain_marks(axes: Axes, rows: int) -> None:
    """A key right above the axes, beside the name of the fault."""
    marks = [
        (one.said, one.shape, one.colour, one.colour) for one in (_SIBLINGS, _LAST_WRITE, _ORDERED)
    ]
    axes.legend(
        handles=[
            Line2D([], [], ls="none", marker=shape, ms=5, color=edge, mfc=face, label=said)
            for said, shape, edge, face in (*marks, ("without the fault", "o", MUTED, PAPER))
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


def _draw(axes: Axes, dot: CapDot, row: int, here: float, before: float, tips: Tips) -> None:
    """A filled mark, and a line to it from where it was without the fault."""
    mark = _mark(dot)
    y = row + 0.5 + mark.shift
    axes.plot([before, here], [y, y], color=mark.colour, linewidth=1.2, alpha=0.6)
    axes.plot(before, y, mark.shape, markersize=3.5, markerfacecolor=PAPER, color=mark.colour)
    tips.on(axes.plot(here, y, mark.shape, markersize=5, color=mark.colour)[0], _row(dot))
    at, ink = (max(here, before), y), INK if here else MUTED
    write(axes, _percent(here), at, (6, 0), va="center_baseline", size=7.6, color=ink)


def _row(dot: CapDot) -> dict[str, str]:
    return {
        "fault": dot.fault,
        "mode": dot.mode,
        "unanswered %": f"{dot.unavailable:.1f}",
        "stale reads %": f"{dot.stale:.2f}",
        "lost additions %": f"{dot.lost:.2f}",
        "requests": f"{dot.requests:,}",
    }

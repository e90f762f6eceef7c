"""Stale reads and pending hints around the end of a partition, with trials side by side."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from matplotlib.axes import Axes
from matplotlib.ticker import MaxNLocator

from chaos.checkers.findings import HealingCurve
from chaos.report import style
from chaos.report.style import Chart
from chaos.report.words import make_printable
from dynamo.core.reports.wording import pluralize

_LEFT_IN: Final = 0.85
_GAP_IN: Final = 0.25
_PANEL_IN: Final = 1.4
_HEADROOM: Final = 1.25
_TITLE: Final = "Stale reads and pending hints after a partition"


def draw_healing(curves: Sequence[HealingCurve]) -> Chart | None:
    """Draw one column for each curve; None if there are none."""
    if not curves:
        return None
    figure = style.make_figure(4.7)
    figure.suptitle(_TITLE, x=_LEFT_IN / style.WIDTH_IN, ha="left", size=13, weight="bold")
    column_in = (style.WIDTH_IN - _LEFT_IN) / len(curves)
    columns = []
    for column, curve in enumerate(curves):
        box = {"left_in": _LEFT_IN + column * column_in, "width_in": column_in - _GAP_IN}
        stale = style.add_panel(figure, top_in=1.05, height_in=_PANEL_IN, **box)
        hints = style.add_panel(figure, top_in=2.7, height_in=_PANEL_IN, **box)
        _draw_curve(stale, hints, curve)
        columns.append((stale, hints))
    for label, *row in zip(("Stale reads\nper second", "Pending hints"), *columns, strict=True):
        top = _HEADROOM * max(1, *(axes.dataLim.y1 for axes in row))
        for axes in row:
            axes.set_ylim(0, top)
            axes.yaxis.set_major_locator(MaxNLocator(4, integer=True))
            axes.tick_params(labelleft=axes is row[0])
        row[0].set_ylabel(label)
    return Chart(
        name="after-healing",
        heading=_TITLE,
        description="The partition is shaded. A read is stale if it misses a write that was"
        " acknowledged before the read was sent. By default, no read may be stale to the right of"
        " the dashed line, however many hints are pending.",
        figure=figure,
    )


def _draw_curve(stale: Axes, hints: Axes, curve: HealingCurve) -> None:
    counts = Counter(at_s // 1 for at_s in curve.stale_at_s)
    stale.bar(list(counts), list(counts.values()), 0.9, align="edge", color=style.FAIL)
    stale.set_title(make_printable(curve.title).capitalize(), pad=22, size=10)
    late = sum(at_s >= curve.fresh_from_s for at_s in curve.stale_at_s)
    summary = f"{pluralize(late, 'stale read')} from {curve.fresh_from_s:g} s after healing"
    style.write_text(stale, summary, (0, 1), (0, 7), "xy", color=style.MUTED, size=8.6)
    middle = (curve.fault_from_s / 2, 1)
    style.write_text(stale, "partition", middle, (0, -3), "y", ha="center", va="top", size=8)
    stale.tick_params(labelbottom=False)

    sampled_s = [at_s for at_s, _ in curve.pending_hints]
    pending = [count for _, count in curve.pending_hints]
    hints.fill_between(sampled_s, pending, color=style.OK, alpha=0.18, linewidth=0)
    hints.plot(sampled_s, pending, color=style.OK)
    hints.set_xlabel("Seconds since the partition healed")

    for axes in (stale, hints):
        axes.axvspan(curve.fault_from_s, 0, facecolor=style.SHADE, zorder=-10)
        axes.axvline(curve.fresh_from_s, color=style.INK, linewidth=0.8, linestyle="--")
        axes.set_xlim(curve.fault_from_s - 1, max(curve.until_s, curve.fresh_from_s))

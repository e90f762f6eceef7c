"""Charts how soon reads see a write, against the Probabilistically Bounded Staleness (PBS) model.

The model is from VLDB 2012.
"""

from collections.abc import Sequence
from itertools import cycle

from matplotlib.axes import Axes
from matplotlib.ticker import FuncFormatter, NullLocator

from chaos.checkers.findings import StalenessCurve, StalenessPoint
from chaos.checkers.support.uncertainty import wilson_interval
from chaos.report import style
from chaos.report.style import Chart, LegendLine, Tooltips
from chaos.report.tables import format_table
from chaos.report.words import format_number, format_sample

_HEIGHT_IN = 3.0


def draw_staleness(curves: Sequence[StalenessCurve]) -> Chart | None:
    """Draw the measured and the predicted curves; None if no curve has points."""
    curves = [curve for curve in curves if curve.points]
    if not curves:
        return None
    figure = style.make_figure(_HEIGHT_IN + 0.75)
    tips = Tooltips()
    axes = style.add_panel(figure, top_in=0.2, height_in=_HEIGHT_IN)
    key = []
    for curve, colour in zip(curves, cycle((style.OK, style.FAIL, style.STALE, style.INFO))):
        _draw(axes, curve, colour, tips)
        key.append(LegendLine(curve.mode, "●", colour))
    _axes(axes, curves)
    key += [LegendLine(text, ink=style.MUTED) for text in ("", "dots: measured", "line: predicted")]
    style.add_legend(axes, key)
    return Chart(
        name="staleness",
        heading="How soon reads see a write: measured and predicted",
        description=f"{_in_words(curves)} Dots are measured, with their 95% confidence"
        " interval; lines are predicted from the delays measured between the nodes (PBS)."
        " A strict mode with R + W > N is expected to start at 100%.",
        figure=figure,
        tips=tips,
        data=format_table(
            "Staleness", "", (_row(curve, at) for curve in curves for at in curve.points)
        ),
    )


def confidence_interval(point: StalenessPoint) -> tuple[float, float]:
    """Wilson's confidence interval, in percent."""
    low, high = wilson_interval(point.measured / 100, max(point.reads, 1))
    return 100 * low, 100 * high


def _in_words(curves: Sequence[StalenessCurve]) -> str:
    points = [point for curve in curves for point in curve.points]
    widest = max(points, key=lambda point: point.error)
    return (
        f"The largest difference from the prediction is {format_number(widest.error)} percentage"
        f" points, {format_number(widest.after_ms, 'ms')} after the acknowledgement."
    )


def _draw(axes: Axes, curve: StalenessCurve, colour: str, tips: Tooltips) -> None:
    after_ms = [point.after_ms for point in curve.points]
    axes.plot(after_ms, [point.predicted for point in curve.points], color=colour)
    for point in curve.points:
        low, high = confidence_interval(point)
        axes.plot([point.after_ms] * 2, [low, high], color=colour, linewidth=0.9, alpha=0.7)
        [dot] = axes.plot(point.after_ms, point.measured, "o", color=colour, ms=5, clip_on=False)
        tips.attach(dot, _row(curve, point))


def _axes(axes: Axes, curves: Sequence[StalenessCurve]) -> None:
    points = [point for curve in curves for point in curve.points]
    positive = [point.after_ms for point in points if point.after_ms > 0]
    if positive:
        axes.set_xscale("symlog", linthresh=min(positive), linscale=0.35)
    axes.set_xlim(0, 1.15 * max([1.0, *positive]))
    ticks = sorted({point.after_ms for point in points})
    axes.set_xticks(ticks)
    axes.xaxis.set_minor_locator(NullLocator())
    axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
    lowest = min(min(point.measured, point.predicted) for point in points)
    axes.set_ylim(max(0.0, 10 * (lowest // 10)), 101)
    axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}%"))
    axes.grid(axis="y")
    axes.set_xlabel("milliseconds from the acknowledgement to the read", loc="left")
    axes.set_ylabel("reads that saw the write", loc="top")


def _row(curve: StalenessCurve, point: StalenessPoint) -> dict[str, str]:
    return {
        "mode": curve.mode,
        "ms after": f"{point.after_ms:g}",
        "measured %": f"{point.measured:.2f}{format_sample(point.measured)}",
        "predicted %": f"{point.predicted:.2f}",
        "reads": f"{point.reads:,}",
    }

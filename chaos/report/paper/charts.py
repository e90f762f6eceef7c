"""Draws the chart of a section. Requires matplotlib."""

from collections.abc import Sequence
from math import nan
from pathlib import Path
from typing import Final

from markupsafe import Markup
from matplotlib.axes import Axes
from matplotlib.ticker import LogLocator

from chaos.checkers.recordings.recording import write_file
from chaos.report import style
from chaos.report.paper.content import Panel
from chaos.report.svg import render_png, render_svg
from chaos.report.words import format_number

_COLOURS: Final = (style.OK, style.INFO, style.STALE, style.MUTED)
_ROW_IN: Final = 3.3
_HEADING_IN: Final = 0.4


def write_chart(
    directory: Path, name: str, heading: str, rows: Sequence[Sequence[Panel]]
) -> Markup:
    """Write a chart as a PNG file, and return it as SVG for the page."""
    chart = _draw_chart(name, heading, rows)
    write_file(directory / "charts" / f"{name}.png", render_png(chart))
    return Markup(render_svg(chart))


@style.chart_style()
def _draw_chart(name: str, heading: str, rows: Sequence[Sequence[Panel]]) -> style.Chart:
    height_in = _HEADING_IN + _ROW_IN * len(rows)
    figure = style.make_figure(height_in)
    figure.text(0.012, 1 - 0.28 / height_in, heading, size=11.5, weight="bold")
    for row, panels in enumerate(rows):
        width_in = style.WIDTH_IN / len(panels)
        for column, panel in enumerate(panels):
            axes = style.add_panel(
                figure,
                top_in=_HEADING_IN + row * _ROW_IN + 0.75,
                height_in=_ROW_IN - 1.35,
                left_in=column * width_in + 0.55,
                width_in=width_in - 0.75,
            )
            _draw_panel(axes, panel)
    return style.Chart(name=name, heading=heading, description="", figure=figure)


def _draw_panel(axes: Axes, panel: Panel) -> None:
    width = 0.84 / len(panel.series)
    highest = max((value or 0 for values in panel.series.values() for value in values), default=0)
    ranges = panel.ranges if highest else None  # a logarithmic scale needs a positive value
    for index, (label, values) in enumerate(panel.series.items()):
        offset = (index - (len(panel.series) - 1) / 2) * width
        colour = _COLOURS[index]
        positions = [group + offset for group in range(len(values))]
        if ranges:
            axes.plot(positions, [value or nan for value in values], "o", color=colour, label=label)
            for x, extremes in zip(positions, ranges[label], strict=True):
                if extremes:
                    axes.plot((x, x), extremes, marker="_", color=colour)
        else:
            heights = [value or 0 for value in values]
            axes.bar(positions, heights, 0.92 * width, color=colour, label=label)
        for x, value in zip(positions, values, strict=True):
            _label_value(axes, x, value, is_point=bool(ranges))
    caption = panel.source.capitalize()
    if ranges:
        caption += ". Lines span the rounds; the scale is logarithmic."
        _use_logarithmic_scale(axes)
        axes.set_xlim(-0.5, len(panel.groups) - 0.5)
    else:
        axes.set_ylim(0, 1.12 * highest or 1)
    axes.set_xticks(range(len(panel.groups)), panel.groups)
    axes.set_xlabel(panel.x_label)
    axes.set_title(panel.title, pad=34)
    style.write_text(axes, caption, (0, 1), (0, 21), "xy", size=8.6, color=style.MUTED)
    if len(panel.series) > 1:
        axes.legend(
            loc=(0, 1.03),
            ncols=len(panel.series),
            frameon=False,
            fontsize=8.6,
            borderpad=0,
            handlelength=0.9,
            handletextpad=0.4,
            columnspacing=1.1,
        )


def _label_value(axes: Axes, x: float, value: float | None, *, is_point: bool) -> None:
    if value is None:
        options = {"ha": "center", "va": "bottom", "size": 8, "rotation": 90, "color": style.MUTED}
        style.write_text(axes, "too few samples", (x, 0), (0, 4), "y", **options)
    elif is_point:
        style.write_text(axes, format_number(value), (x, value), (6, 0), va="center", size=7.6)
    else:
        style.write_text(axes, format_number(value), (x, value), (0, 3), ha="center", size=7.6)


def _use_logarithmic_scale(axes: Axes) -> None:
    axes.set_yscale("log")
    axes.minorticks_off()
    axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
    axes.yaxis.set_major_formatter("{x:g}")

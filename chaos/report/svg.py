"""Renders charts as PNG files, and as SVG for the page."""

import io
import re
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from html import escape
from typing import Final

from matplotlib.transforms import Bbox

from chaos.checkers.outcomes import LabVerdict
from chaos.report.style import INK, THEMED, WIDTH_IN, Chart, chart_style
from chaos.report.words import SIMULATED_RUN_NOTE

_RASTER_DPI = 150
_PNG_DPI = 130

_NO_METADATA: Final[dict[str, None]] = dict.fromkeys(("Creator", "Date", "Format", "Type"))

_MARKS: Final = {
    LabVerdict.PASS: ("PASS", INK),
    LabVerdict.FAIL: ("FAIL: an invariant was violated in this run", "firebrick"),
    LabVerdict.INVALID: (
        "INVALID: this run did not go as planned and is inconclusive",
        "firebrick",
    ),
}

_NAMED = re.compile(r'(\bid="|url\(#|href="#)')
_UNPRINTABLE = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")
_SIZE = re.compile(r'<svg\b[^>]*?viewBox="([^"]+)"[^>]*>', re.DOTALL)


def render_svg(chart: Chart) -> str:
    """An inline `<svg>`: its ids are unique in the page, and the page sets its size and colours."""
    drawn = io.StringIO()
    with _quietly():
        chart.figure.savefig(
            drawn,
            format="svg",
            dpi=_RASTER_DPI,
            facecolor="none",  # the page shows through, with its shadows at the edges
            metadata=_NO_METADATA,
        )
    _, opening, rest = drawn.getvalue().partition("<svg")
    named = _NAMED.sub(rf"\g<1>{chart.name}-", opening + rest)
    return _UNPRINTABLE.sub("·", _themed(_titled(_sized(named, chart), chart)))


def render_png(
    chart: Chart, verdict: LabVerdict | None = None, *, simulated: bool = False
) -> bytes:
    """Render a chart as a standalone PNG, with the run's verdict at the top if one is given."""
    drawn = io.BytesIO()
    with _quietly():
        figure = chart.figure
        width_in, height_in = figure.get_size_inches()
        text, colour = _MARKS[verdict] if verdict else ("", INK)
        if simulated:
            note = SIMULATED_RUN_NOTE if width_in >= WIDTH_IN else "Simulated"
            text = f"{text.partition(':')[0]} · {note}"
        elif verdict is LabVerdict.PASS:
            text += " · Measured on real nodes"
        mark = figure.text(
            0.1,
            height_in + 0.08,
            text,
            color=colour,
            size=11,
            weight="bold",
            transform=figure.dpi_scale_trans,
            in_layout=False,
        )
        whole = Bbox.from_bounds(0, 0, width_in, height_in + (0.3 if text else 0.0))
        figure.savefig(
            drawn, format="png", dpi=_PNG_DPI, bbox_inches=whole, metadata={"Software": None}
        )
        mark.remove()
    return drawn.getvalue()


@contextmanager
def _quietly() -> Iterator[None]:
    with chart_style(), warnings.catch_warnings():
        # A key or an error may contain any character. Those that the font lacks are drawn as boxes.
        warnings.filterwarnings("ignore", message="Glyph .* missing from")
        yield


def _sized(drawn: str, chart: Chart) -> str:
    label = escape(chart.heading, quote=True)
    share = chart.figure.get_figwidth() / WIDTH_IN  # scaled so that all charts' fonts match
    looks = f'style="--share: {share:.3f}" role="img" aria-label="{label}"'
    return _SIZE.sub(rf'<svg viewBox="\1" {looks}>', drawn, count=1)


def _titled(drawn: str, chart: Chart) -> str:
    for gid, text in chart.tips.by_gid.items():
        opening = f'<g id="{chart.name}-{gid}">'
        drawn = drawn.replace(opening, f"{opening}<title>{escape(text)}</title>", 1)
    return drawn


def _themed(drawn: str) -> str:
    for colour, variable in THEMED.items():
        drawn = drawn.replace(colour, f"var({variable})")
    return drawn

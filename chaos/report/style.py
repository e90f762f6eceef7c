"""The common style of all charts.

The palette is Okabe and Ito's, which is safe for colour blindness, and every colour is accompanied
by a word or shape. In the SVG some colours become CSS variables, for the dark theme (`svg.py`).
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import matplotlib as mpl
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.colors import LinearSegmentedColormap
from matplotlib.figure import Figure

from chaos.checkers.recordings.recording import RequestOutcome
from chaos.report.tables import TextTable
from chaos.report.words import make_printable

INK = "#1f2933"
MUTED = "#66707c"
LINE = "#d5dae0"
PAPER = "#fefefe"
SHADE = "#f4ece6"
EDGE = "#cfb5a3"

OK = "#0072b2"
INFO = "#e69f00"
FAIL = "#d55e00"
STALE = "#cc79a7"
LOST = "#7a0177"

THEMED: Final[dict[str, str]] = {
    INK: "--ink",
    MUTED: "--muted",
    LINE: "--line",
    PAPER: "--card",
    SHADE: "--shade",
    EDGE: "--edge",
    OK: "--ok",
    LOST: "--lost",
}
"""The colours that change with the page's theme, each with the name of its CSS variable."""

OUTCOME_COLOURS: Final[dict[RequestOutcome, str]] = {
    RequestOutcome.OK: OK,
    RequestOutcome.INFO: INFO,
    RequestOutcome.FAIL: FAIL,
}

FAULT_COLOURS: Final[dict[str, str]] = {
    "cut": FAIL,
    "latency": INFO,
    "loss": INFO,
    "slow-disk": INFO,
    "bandwidth": INFO,
    "torn": STALE,
    "reset": STALE,
    "kill": LOST,
    "pause": "#5b8db8",
    "wipe": LOST,
    "full": LOST,
    "clock": "#009e73",
}

ANSWERED = LinearSegmentedColormap.from_list(
    "answered", ["#a84500", "#d27d3c", "#e6aa7c", "#e9cfba", "#d9eaf6"]
)
"""The colour map for 0 to 100 percent of requests answered, from dark to light."""


Point = tuple[float, float]

WIDTH_IN = 10.6
LEFT_IN = 1.15
RIGHT_IN = 2.05
_LETTER_IN = 0.08
_TITLE_IN = 0.30
_FOOT_IN = 0.48
_KEY_LINE_PT = 12.8

_RULES: Final[dict[str, object]] = {
    "axes.edgecolor": LINE,
    "axes.facecolor": "none",
    "axes.labelcolor": MUTED,
    "axes.labelsize": 9,
    "axes.linewidth": 0.8,
    "axes.titlelocation": "left",
    "axes.titlepad": 5,
    "axes.titlesize": 9.8,
    "axes.titleweight": "bold",
    "axes.spines.right": False,
    "axes.spines.top": False,
    "figure.facecolor": PAPER,
    "font.family": "DejaVu Sans",
    "font.size": 9.2,
    "grid.color": LINE,
    "grid.linewidth": 0.5,
    "lines.linewidth": 1.4,
    "savefig.facecolor": PAPER,
    "svg.fonttype": "none",
    "svg.hashsalt": "chaos",
    "text.color": INK,
    "text.parse_math": False,
    "xtick.color": LINE,
    "xtick.labelcolor": MUTED,
    "xtick.labelsize": 8.6,
    "xtick.major.size": 3,
    "ytick.color": LINE,
    "ytick.labelcolor": MUTED,
    "ytick.labelsize": 8.6,
    "ytick.major.size": 3,
}


@contextmanager
def chart_style() -> Iterator[None]:
    """Apply the lab's Matplotlib settings. Draw and save every chart inside this block."""
    with mpl.rc_context(mpl.RcParams(_RULES)):
        yield


@dataclass(frozen=True, slots=True)
class Tooltips:
    """The tooltips of a chart's parts."""

    by_gid: dict[str, str] = field(default_factory=dict)

    def attach(self, artist: Artist, text: str | Mapping[str, str]) -> None:
        """Give a part of a chart a tooltip: a sentence, or its row of the chart's table."""
        if not isinstance(text, str):
            text = ", ".join(f"{column}: {cell}" for column, cell in text.items())
        gid = f"tip{len(self.by_gid)}"
        artist.set_gid(gid)
        self.by_gid[gid] = make_printable(text)


@dataclass(frozen=True, slots=True, kw_only=True)
class Chart:
    """A chart with its caption.

    `name` is used for its PNG file and its HTML anchor. `data` has its numbers as a table.
    """

    name: str
    heading: str
    description: str
    figure: Figure
    tips: Tooltips = field(default_factory=Tooltips)
    data: TextTable | None = None


class LegendLine(NamedTuple):
    """A line of a legend: the symbol `sign` in `colour`, and then `text` in the colour `ink`."""

    text: str
    sign: str = ""
    colour: str = INK
    ink: str = INK


@dataclass(frozen=True, slots=True)
class TimeAxisPanel:
    """One of several panels that share a time axis."""

    title: str
    height_in: float
    draw: Callable[[Axes], None]


def stack_panels(
    rows: Sequence[TimeAxisPanel],
    *,
    from_s: float,
    until_s: float,
    label: str = "seconds since the trial began",
    names: Sequence[str] = (),
) -> Figure:
    """Stack the rows over one shared time axis, with a left margin wide enough for `names`."""
    left_in = max(LEFT_IN, _LETTER_IN * max(map(len, names), default=0))
    height_in = sum(row.height_in + _TITLE_IN for row in rows) + _FOOT_IN
    figure = make_figure(height_in)
    top_in = 0.0
    for number, row in enumerate(rows, start=1):
        top_in += _TITLE_IN
        axes = add_panel(figure, top_in=top_in, height_in=row.height_in, left_in=left_in)
        axes.set_xlim(from_s, until_s)
        axes.set_title(row.title)
        row.draw(axes)
        axes.set_xlim(from_s, until_s)
        axes.tick_params(labelbottom=number == len(rows))
        top_in += row.height_in
    if rows:
        axes.set_xlabel(label, loc="left")
    return figure


def make_figure(height_in: float, width_in: float = WIDTH_IN) -> Figure:
    """Create an empty figure, without using pyplot's global state."""
    return Figure(figsize=(width_in, height_in), facecolor=PAPER)


def add_panel(
    figure: Figure,
    *,
    top_in: float,
    height_in: float,
    left_in: float = LEFT_IN,
    width_in: float | None = None,
) -> Axes:
    """Add axes at a position in inches, measured from the top left corner."""
    across_in, down_in = (float(side) for side in figure.get_size_inches())
    width_in = across_in - left_in - RIGHT_IN if width_in is None else width_in
    bottom_in = down_in - top_in - height_in
    box = (left_in / across_in, bottom_in / down_in, width_in / across_in, height_in / down_in)
    return figure.add_axes(box)


def write_text(
    axes: Axes, text: str, at: Point, offset_pt: Point, relative: str = "", **looks: object
) -> None:
    """Write text at `offset_pt` from the point `at`.

    `at` is in data coordinates. For each axis named in `relative` ("x", "y" or "xy"), it is a
    fraction of the panel instead, from 0 to 1.
    """
    x, y = ("axes fraction" if axis in relative else "data" for axis in "xy")
    note = axes.annotate(text, at, xycoords=(x, y), xytext=offset_pt, textcoords="offset points")
    note.set(**looks)


def add_legend(axes: Axes, lines: Sequence[LegendLine]) -> None:
    """Add a legend to the right of the axes."""
    for number, line in enumerate(lines):
        for text, colour, left_pt in ((line.sign, line.colour, 8), (line.text, line.ink, 19)):
            offset_pt = (left_pt if line.sign else 8, -_KEY_LINE_PT * number)
            if text:
                write_text(axes, text, (1, 1), offset_pt, "xy", va="top", size=8.6, color=colour)


def hide_axes(axes: Axes) -> None:
    """Remove spines and ticks."""
    axes.set_xticks([])
    axes.set_yticks([])
    for spine in axes.spines.values():
        spine.set_visible(False)

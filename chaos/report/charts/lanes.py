"""A diagram of a few selected operations: a lane for each client, a bar for each operation.

What matters is which operations ended before others began. The time axis is therefore stretched in
busy periods and compressed in idle ones, so that the order is exact and every label has room.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise

import numpy as np
from matplotlib.axes import Axes

from chaos.checkers.findings import RequestDiagram
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome, Trial
from chaos.checkers.recordings.values import parse_value_name
from chaos.report import style
from chaos.report.style import Chart, Tooltips
from chaos.report.times import fault_spans
from chaos.report.words import make_printable, shorten

_OPERATIONS_MAX = 60
_LEFT_IN = 1.1
_RIGHT_IN = 0.35
_LEVEL_IN = 0.40
_FONT_PT = 8
_LETTER_IN = 0.071
_VALUE_LETTERS_MAX = 16
_VALUES_MAX = 3
_GAP_SHARES = (0.4, 3.0)
"""The least and greatest width of a gap between instants, relative to the median gap."""


@dataclass(frozen=True, slots=True)
class _Clock:
    """Maps times to positions on the x axis, from 0 to 1, keeping their order."""

    instants_s: tuple[float, ...]
    places: tuple[float, ...]

    def place(self, at_s: float) -> float:
        return float(np.interp(at_s, self.instants_s, self.places, left=0.0, right=1.0))


@dataclass(frozen=True, slots=True)
class _Bar:
    """An operation's bar: its client's lane, and its row (`level`) within that lane."""

    operation: Operation
    label: str
    lane: int
    level: int


def draw_request_diagram(trial: Trial, shown: RequestDiagram, number: int) -> Chart | None:
    """Draw the operations that `shown` selects; None if they are not in the trial."""
    wanted = set(shown.operations) | set(shown.highlight)
    operations = sorted(
        (operation for operation in trial.operations if operation.index in wanted),
        key=lambda operation: operation.invoked_s,
    )[:_OPERATIONS_MAX]
    if not operations:
        return None
    clock = _clock_of(operations)
    width_in = style.WIDTH_IN - _LEFT_IN - _RIGHT_IN
    bars, levels = _placed(operations, clock, width_in)
    height_in = _LEVEL_IN * sum(levels.values()) + 0.06
    figure = style.make_figure(height_in + 0.75)
    tips = Tooltips()
    axes = style.add_panel(
        figure, top_in=0.2, height_in=height_in, left_in=_LEFT_IN, width_in=width_in
    )
    _draw(axes, trial, bars, levels, clock, highlight=frozenset(shown.highlight), tips=tips)
    return Chart(
        name=f"{trial.name}-lanes-{number}",
        heading=shown.title,
        description=f"{shown.description} Each bar is a request, from when it was sent until its"
        " outcome was known. Outlined bars are the evidence. Time runs from left to right, and"
        " idle periods are compressed.",
        figure=figure,
        tips=tips,
    )


def _clock_of(operations: Sequence[Operation]) -> _Clock:
    instants_s = sorted(
        {at for operation in operations for at in (operation.invoked_s, operation.returned_s)}
    )
    gaps_s = [after - before for before, after in pairwise(instants_s)]
    if not gaps_s:
        return _Clock(tuple(instants_s), (0.0,) * len(instants_s))
    middle_s = sorted(gaps_s)[len(gaps_s) // 2]
    least, most = _GAP_SHARES
    steps = [min(most, max(least, gap_s / middle_s)) for gap_s in gaps_s]
    places = accumulate((step / sum(steps) for step in steps), initial=0.0)
    return _Clock(tuple(instants_s), tuple(places))


def _placed(
    operations: Sequence[Operation], clock: _Clock, width_in: float
) -> tuple[list[_Bar], dict[int, int]]:
    """Lay out the bars. Also returns how many rows each lane needs for its bars and labels."""
    clients = sorted({(operation.side, operation.client) for operation in operations})
    lane_of = {client: lane for lane, (_, client) in enumerate(clients)}
    used_in: dict[int, list[float]] = {lane: [] for lane in range(len(clients))}
    bars: list[_Bar] = []
    for operation in operations:
        lane = lane_of[operation.client]
        label = label_request(operation)
        begin_in = width_in * clock.place(operation.invoked_s)
        end_in = width_in * clock.place(operation.returned_s)
        label_in = min(begin_in, width_in - _LETTER_IN * len(label))
        needed_in = max(end_in, label_in + _LETTER_IN * len(label))
        ends = used_in[lane]
        free = (level for level, end in enumerate(ends) if end <= min(begin_in, label_in))
        level = next(free, len(ends))
        if level == len(ends):
            ends.append(0.0)
        ends[level] = needed_in
        bars.append(_Bar(operation, label, lane, level))
    return bars, {lane: max(1, len(ends)) for lane, ends in used_in.items()}


def label_request(operation: Operation) -> str:
    """A short label: the request and its outcome."""
    if operation.action is Action.GET:
        text = f"read {_values(operation.shown)}"
    elif operation.action is Action.DELETE:
        text = "delete"
    else:
        text = f"write {short_value_name(operation.written or '')}"
    if operation.is_write:
        text += " blind" if operation.based_on is None else f" after #{operation.based_on}"
    if operation.outcome is not RequestOutcome.OK:
        text += " ?" if operation.outcome is RequestOutcome.INFO else " ✘"
    return f"#{operation.index} {text}"


def short_value_name(text: str) -> str:
    """A short name for a value: its client and the number of the write."""
    value = parse_value_name(text)
    if value is None:
        return shorten(make_printable(text), _VALUE_LETTERS_MAX)
    return shorten(make_printable(f"{value.client}.{value.number}"), _VALUE_LETTERS_MAX)


def _values(shown: Sequence[str] | None) -> str:
    if shown is None:
        return ""
    names = [short_value_name(text) for text in shown[:_VALUES_MAX]]
    if len(shown) > _VALUES_MAX:
        names.append(f"{len(shown) - _VALUES_MAX} more")
    return f"{{{', '.join(names)}}}" if names else "nothing"


def _draw(
    axes: Axes,
    trial: Trial,
    bars: Sequence[_Bar],
    levels: dict[int, int],
    clock: _Clock,
    highlight: frozenset[int],
    tips: Tooltips,
) -> None:
    tops = [sum(levels[below] for below in range(lane)) for lane in range(len(levels))]
    style.hide_axes(axes)
    axes.set_xlim(-0.005, 1.005)
    axes.set_ylim(sum(levels.values()), 0)
    _shade(axes, trial, clock)
    for top in (*tops, sum(levels.values())):
        axes.axhline(top, color=style.LINE, linewidth=0.8)
    for bar in bars:
        _draw_bar(
            axes, bar, tops[bar.lane] + bar.level, clock, bar.operation.index in highlight, tips
        )
    _draw_contexts(axes, bars, tops, clock)
    _name_lanes(axes, bars, tops, levels)
    _tell_times(axes, clock)


def _shade(axes: Axes, trial: Trial, clock: _Clock) -> None:
    begin_s = clock.instants_s[0]
    end_s = clock.instants_s[-1]
    for span in fault_spans(trial):
        if span.until_s >= begin_s and span.from_s <= end_s:
            left, right = clock.place(span.from_s), clock.place(span.until_s)
            axes.axvspan(left, right, facecolor=style.SHADE, zorder=-10)


def _draw_bar(
    axes: Axes, bar: _Bar, top: float, clock: _Clock, proves: bool, tips: Tooltips
) -> None:
    operation = bar.operation
    left, right = clock.place(operation.invoked_s), clock.place(operation.returned_s)
    [box] = axes.barh(
        top + 0.69,
        max(right - left, 0.002),
        height=0.26,
        left=left,
        facecolor=style.OUTCOME_COLOURS[operation.outcome],
        alpha=None if proves else 0.45,
        edgecolor=style.INK if proves else "none",
        linewidth=1.6 if proves else 0,
    )
    tips.attach(box, _in_full(operation))
    room = 1 - _LETTER_IN * len(bar.label) / (style.WIDTH_IN - _LEFT_IN - _RIGHT_IN)
    axes.text(
        min(left, max(0.0, room)),
        top + 0.48,
        bar.label,
        fontsize=_FONT_PT,
        va="bottom",
        color=style.INK,
        fontweight="bold" if proves else "normal",
    )


def _in_full(operation: Operation) -> str:
    text = (
        f"#{operation.index} {operation.client} at {operation.node}: {operation.action}"
        f" {operation.key} in {operation.bucket}, {operation.mode}, {operation.invoked_s:.3f} to"
        f" {operation.returned_s:.3f} s, {operation.outcome}"
    )
    if operation.error:
        text += f": {operation.error}"
    if operation.written is not None:
        text += f"; wrote {operation.written}"
    if operation.shown is not None:
        text += f"; returned {', '.join(operation.shown) or 'nothing'}"
    return text


def _draw_contexts(axes: Axes, bars: Sequence[_Bar], tops: Sequence[int], clock: _Clock) -> None:
    """Draw an arrow to each write from the operation whose context it sent."""
    places = {bar.operation.index: bar for bar in bars}
    for bar in bars:
        source = places.get(bar.operation.based_on if bar.operation.based_on is not None else -1)
        if source is None:
            continue
        axes.annotate(
            "",
            xy=(clock.place(bar.operation.invoked_s), tops[bar.lane] + bar.level + 0.69),
            xytext=(
                clock.place(source.operation.returned_s),
                tops[source.lane] + source.level + 0.69,
            ),
            arrowprops={
                "arrowstyle": "->",
                "color": style.MUTED,
                "linewidth": 0.8,
                "connectionstyle": "arc3,rad=-0.15",
            },
            zorder=-5,
        )


def _name_lanes(
    axes: Axes, bars: Sequence[_Bar], tops: Sequence[int], levels: dict[int, int]
) -> None:
    names = {bar.lane: bar.operation for bar in bars}
    for lane, operation in names.items():
        name = f"{make_printable(operation.client)}\n{make_printable(operation.side)}".strip()
        style.write_text(
            axes, name, (0, tops[lane] + levels[lane] / 2), (-8, 0), "x", ha="right", va="center"
        )


def _tell_times(axes: Axes, clock: _Clock) -> None:
    """Label the time axis with as many start and end times of requests as fit."""
    last = -1.0
    ticks: list[tuple[float, str]] = []
    for at_s, place in zip(clock.instants_s, clock.places, strict=True):
        if place - last >= 0.06:
            ticks.append((place, f"{at_s:.3f}"))
            last = place
    axes.set_xticks([place for place, _ in ticks], [text for _, text in ticks])
    axes.tick_params(axis="x", length=3)
    axes.set_xlabel("seconds since the trial began (idle periods are compressed)", loc="left")

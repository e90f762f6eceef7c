"""Draws a trial's faults and events on a time axis, in the same way for every chart."""

from matplotlib.axes import Axes

from chaos.checkers.recordings.recording import RecordedFault, TimeBounds, Trial
from chaos.checkers.support.spans import possible_fault_span
from chaos.report import style
from chaos.report.recovery import converged_at_s
from chaos.report.style import TimeAxisPanel, Tooltips
from chaos.report.times import fault_spans, trial_end_s
from chaos.report.words import format_number, make_printable, shorten
from dynamo.core.reports.wording import pluralize

_LANES_MAX = 7
_LANE_IN = 0.23
_LETTERS_MAX = 80
_NEAR_SHARE = 0.09
_MOMENT_PT = 11.0


def find_moments(trial: Trial) -> dict[str, float]:
    """The times of the events that get a vertical line, by their labels."""
    moments = {name: trial.head.event_time_s(name) for name in ("detected", "healed")}
    moments["converged"] = converged_at_s(trial)
    known = {name: at_s for name, at_s in moments.items() if at_s is not None}
    return dict(sorted(known.items(), key=lambda moment: moment[1]))


def shade_faults(axes: Axes, trial: Trial) -> None:
    """Shade the periods with a fault, and draw a vertical line at each of `find_moments`."""
    tint_faults(axes, trial)
    for at_s in find_moments(trial).values():
        axes.axvline(at_s, color=style.MUTED, linewidth=0.8, linestyle=(0, (3, 2)), zorder=-8)


def tint_faults(axes: Axes, trial: Trial) -> None:
    """Shade the periods with a fault, darker while the lab was starting or ending it."""
    for span in fault_spans(trial):
        axes.axvspan(span.from_s, span.until_s, facecolor=style.SHADE, edgecolor="none", zorder=-10)
    for fault in trial.head.faults:
        for edge in (fault.began, fault.ended):
            if edge is not None:
                axes.axvspan(edge.from_s, edge.until_s, color=style.EDGE, linewidth=0.8, zorder=-9)


def make_fault_row(trial: Trial, tips: Tooltips) -> TimeAxisPanel | None:
    """A panel with a lane for each fault, below the labels of the events. None without faults."""
    lanes = _lanes(trial.head.faults)
    if not lanes:
        return None

    def draw(axes: Axes) -> None:
        axes.set_ylim(len(lanes), 0)
        axes.set_yticks([len(lanes) / 2], ["faults"])
        axes.spines["left"].set_visible(False)
        axes.tick_params(bottom=False, left=False, labelcolor=style.INK)
        tint_faults(axes, trial)
        for number_, faults in enumerate(lanes.values()):
            _draw_lane(axes, faults, number_, trial_end_s(trial), tips)
        _name_moments(axes, trial)

    return TimeAxisPanel("", _LANE_IN * len(lanes) + 0.04, draw)


def _lanes(faults: tuple[RecordedFault, ...]) -> dict[str, list[RecordedFault]]:
    by_words: dict[str, list[RecordedFault]] = {}
    by_kind: dict[str, list[RecordedFault]] = {}
    for fault in faults:
        by_words.setdefault(f"{fault.kind} {fault.description}", []).append(fault)
        by_kind.setdefault(fault.kind, []).append(fault)
    return by_words if len(by_words) <= _LANES_MAX else by_kind


def _draw_lane(
    axes: Axes, faults: list[RecordedFault], lane: int, end_s: float, tips: Tooltips
) -> None:
    colour = style.FAULT_COLOURS.get(faults[0].kind, style.MUTED)
    for fault in faults:
        span = possible_fault_span(fault, end_s)
        length_s = max(span.until_s - span.from_s, 0.002 * end_s)
        bar = axes.barh(lane + 0.5, length_s, left=span.from_s, height=0.66, color=colour)[0]
        bar.set_alpha(0.35)
        tips.attach(bar, f"{fault.kind}: {fault.description}, {_lasting(fault)}")
    _name_lane(axes, faults, lane, end_s)


def _name_lane(axes: Axes, faults: list[RecordedFault], lane: int, end_s: float) -> None:
    words = {fault.description for fault in faults}
    text = f"{faults[0].kind}: {faults[0].description}" if len(words) == 1 else faults[0].kind
    if len(faults) > 1:
        text += f" ({pluralize(len(faults), 'time')})"
    first = possible_fault_span(faults[0], end_s)
    right = first.from_s > 0.5 * end_s
    at = (possible_fault_span(faults[-1], end_s).until_s if right else first.from_s, lane + 0.5)
    ha, right_pt = ("right", -4) if right else ("left", 4)
    style.write_text(
        axes,
        shorten(make_printable(text), _LETTERS_MAX),
        at,
        (right_pt, 0),
        ha=ha,
        va="center",
        size=8,
    )


def _lasting(fault: RecordedFault) -> str:
    began = f"from {_instant(fault.began)}"
    if fault.ended is None:
        return f"{began} to the end"
    return f"{began} to {_instant(fault.ended)}"


def _instant(span: TimeBounds) -> str:
    width_ms = 1000 * (span.until_s - span.from_s)
    return f"{span.until_s:.2f} s (this step took {format_number(width_ms, 'ms')})"


def _name_moments(axes: Axes, trial: Trial) -> None:
    last_s = -1.0
    raised = False
    for words, at_s in find_moments(trial).items():
        near = last_s >= 0 and at_s - last_s < _NEAR_SHARE * trial_end_s(trial)
        raised = near and not raised
        last_s = at_s
        is_late = at_s > trial_end_s(trial) / 2
        text, ha = (f"{words} ↓", "right") if is_late else (f"↓ {words}", "left")
        offset_pt = (3 if is_late else -3, _MOMENT_PT if raised else 2)
        style.write_text(
            axes, text, (at_s, 1), offset_pt, "y", ha=ha, va="bottom", size=8, color=style.MUTED
        )

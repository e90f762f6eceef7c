"""Latency and errors over time against a latency target, with trials side by side."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from matplotlib.axes import Axes
from matplotlib.ticker import MaxNLocator

from chaos.checkers.findings import LatencyTarget
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.support.spans import possible_fault_span
from chaos.report import style
from chaos.report.style import Chart
from chaos.report.times import requests_under_load
from chaos.report.words import make_printable

_LEFT_IN: Final = 0.85
_GAP_IN: Final = 0.25
_BIN_S: Final = 0.5
_HEADROOM: Final = 1.15
_FAULT_NAMES: Final = {"pause": "paused node", "latency": "slow links", "cut": "partition"}


def draw_sla(targets: Sequence[LatencyTarget], trials: Sequence[Trial]) -> Chart | None:
    """Draw one column for each trial that has a target; None if there are none."""
    by_name = {trial.name: trial for trial in trials if requests_under_load(trial)}
    targets = [target for target in targets if target.trial in by_name]
    if not targets:
        return None
    figure, column_in = style.make_figure(4.8), (style.WIDTH_IN - _LEFT_IN) / len(targets)
    latency_row, error_row = [], []
    for column, target in enumerate(targets):
        box = {"left_in": _LEFT_IN + column * column_in, "width_in": column_in - _GAP_IN}
        latency_row.append(style.add_panel(figure, top_in=0.65, height_in=2.5, **box))
        error_row.append(style.add_panel(figure, top_in=3.35, height_in=0.9, **box))
        _draw_trial(latency_row[-1], error_row[-1], by_name[target.trial], target.limit_ms)
    _share_scale(latency_row, "Latency (ms)")
    _share_scale(error_row, f"Errors\nper {_BIN_S:g} s")
    return Chart(
        name="sla",
        heading="Latency and errors from the start of each fault",
        description="Each dot is a successful request and each cross is a failed request, plotted"
        " at the time it was sent. Faults are shaded, and the dashed line is the latency target.",
        figure=figure,
    )


def _draw_trial(latency: Axes, errors: Axes, trial: Trial, limit_ms: float) -> None:
    requests = requests_under_load(trial)
    start_s = min(request.invoked_s for request in requests)
    end_s = max(request.invoked_s for request in requests) + _BIN_S
    succeeded = [request for request in requests if request.is_answered]
    failed = [request for request in requests if not request.is_answered]
    for group, marker, colour in ((succeeded, ".", style.OK), (failed, "x", style.FAIL)):
        sent_s = [request.invoked_s - start_s for request in group]
        took_ms = [1000 * request.latency_s for request in group]
        latency.plot(sent_s, took_ms, marker, color=colour, ms=3.5, alpha=0.6, rasterized=True)
    latency.axhline(limit_ms, color=style.INK, linewidth=0.8, linestyle="--")
    style.write_text(latency, f"{limit_ms:g} ms", (1, limit_ms), (0, 3), "x", ha="right", size=8.6)
    latency.tick_params(labelbottom=False)

    late = sum(1000 * request.latency_s > limit_ms for request in succeeded)
    summary = f"{len(requests):,} requests: {len(failed):,} failed (✕), {late:,} succeeded late"
    latency.set_title(make_printable(trial.head.title).capitalize(), pad=20)
    style.write_text(latency, summary, (0, 1), (0, 7), "xy", color=style.MUTED)

    counts = Counter((request.invoked_s - start_s) // _BIN_S * _BIN_S for request in failed)
    errors.bar([*counts], [*counts.values()], _BIN_S, align="edge", color=style.FAIL)
    errors.yaxis.set_major_locator(MaxNLocator(3, integer=True))
    errors.set_xlabel("Seconds since the load began")

    for fault in trial.head.faults:
        from_s, until_s = (at_s - start_s for at_s in possible_fault_span(fault, end_s))
        for axes in (latency, errors):
            axes.axvspan(from_s, until_s, facecolor=style.SHADE, zorder=-10)
        name = make_printable(_FAULT_NAMES.get(fault.kind, fault.kind))
        middle = ((from_s + until_s) / 2, 1)
        style.write_text(latency, name, middle, (0, -11), "y", ha="center", size=8)
    for axes in (latency, errors):
        axes.set_xlim(0, end_s - start_s)


def _share_scale(row: Sequence[Axes], label: str) -> None:
    top = _HEADROOM * max(1, *(axes.dataLim.y1 for axes in row))
    for axes in row:
        axes.set_ylim(0, top)
        axes.tick_params(labelleft=axes is row[0])
    row[0].set_ylabel(label)

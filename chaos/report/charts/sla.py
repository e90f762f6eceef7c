"""Latency, errors and wrong results over time, with trials side by side."""

from collections import Counter
from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

from matplotlib.axes import Axes
from matplotlib.ticker import MaxNLocator

from chaos.checkers.findings import LatencyTarget
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.rules.last_write_wins import find_anomalies
from chaos.checkers.support.spans import possible_fault_span
from chaos.report import style
from chaos.report.style import Chart
from chaos.report.times import requests_under_load
from chaos.report.words import make_printable

_LEFT_IN: Final = 0.85
_GAP_IN: Final = 0.25
_BIN_S: Final = 0.5
_HEADROOM: Final = 1.25
_TITLE: Final = "Latency, errors and wrong results during faults"
_FAULT_NAMES: Final = {
    "pause": "paused\nnode",
    "latency": "slow\nlinks",
    "slow-disk": "stalled\ndisk",
    "cut": "partition",
}


def draw_sla(targets: Sequence[LatencyTarget], trials: Sequence[Trial]) -> Chart | None:
    """Draw one column for each trial that has a target; None if there are none."""
    by_name = {trial.name: trial for trial in trials if requests_under_load(trial)}
    targets = [target for target in targets if target.trial in by_name]
    if not targets:
        return None
    figure = style.make_figure(6.3)
    column_in = (style.WIDTH_IN - _LEFT_IN) / len(targets)
    figure.suptitle(_TITLE, x=_LEFT_IN / style.WIDTH_IN, ha="left", size=13, weight="bold")
    columns = []
    for column, target in enumerate(targets):
        box = {"left_in": _LEFT_IN + column * column_in, "width_in": column_in - _GAP_IN}
        panels = [
            style.add_panel(figure, top_in=top_in, height_in=height_in, **box)
            for top_in, height_in in ((1.15, 2.2), (3.55, 0.6), (4.35, 0.6), (5.15, 0.6))
        ]
        _draw_trial(panels, by_name[target.trial], target.limit_ms)
        columns.append(panels)
    labels = "Latency (ms)", "Errors", "Stale\nreads", "Lost\nupdates"
    for label, *row in zip(labels, *columns, strict=True):
        _share_scale(row, label)
    return Chart(
        name="sla",
        heading=_TITLE,
        description="Each dot is a successful request and each cross is a failed request, plotted"
        " at the time it was sent. Faults are shaded, and the dashed line is the latency target."
        f" Each bar covers {_BIN_S:g} s. Stale reads and lost updates are counted in buckets"
        " without siblings.",
        figure=figure,
    )


def _draw_trial(panels: Sequence[Axes], trial: Trial, limit_ms: float) -> None:
    latency, *count_panels = panels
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
    style.write_text(latency, f"{limit_ms:g} ms", (0, limit_ms), (2, 3), "x", size=8.6)

    late = sum(1000 * request.latency_s > limit_ms for request in succeeded)
    stale, lost = (
        [request for request in requests if request.index in indexes]
        for indexes in find_anomalies(trial)
    )
    summary = (
        f"{len(requests):,} requests: {len(failed):,} failed (✕), {late:,} late\n"
        f"Stale reads: {len(stale):,}, lost updates: {len(lost):,}"
    )
    latency.set_title(make_printable(trial.head.title).capitalize(), pad=33, size=10)
    style.write_text(latency, summary, (0, 1), (0, 7), "xy", color=style.MUTED, size=8.6)

    for axes, group in zip(count_panels, (failed, stale, lost), strict=True):
        counts = Counter((request.invoked_s - start_s) // _BIN_S * _BIN_S for request in group)
        axes.bar(list(counts), list(counts.values()), _BIN_S, align="edge", color=style.FAIL)
        axes.yaxis.set_major_locator(MaxNLocator(3, integer=True))
    panels[-1].set_xlabel("Seconds since the load began")
    _shade_faults(panels, trial, start_s, end_s)
    for axes in panels:
        axes.set_xlim(0, end_s - start_s)
        axes.tick_params(labelbottom=axes is panels[-1])


def _shade_faults(panels: Sequence[Axes], trial: Trial, start_s: float, end_s: float) -> None:
    """Shade each fault. Consecutive repetitions of a fault share one label."""
    for (kind, _), faults in groupby(trial.head.faults, attrgetter("kind", "description")):
        spans = [possible_fault_span(fault, end_s) for fault in faults]
        for from_s, until_s in spans:
            for axes in panels:
                axes.axvspan(from_s - start_s, until_s - start_s, facecolor=style.SHADE, zorder=-10)
        name = "brief\nstalls" if len(spans) > 1 else _FAULT_NAMES.get(kind, make_printable(kind))
        middle = ((spans[0].from_s + spans[-1].until_s) / 2 - start_s, 1)
        style.write_text(panels[0], name, middle, (0, -3), "y", ha="center", va="top", size=7.5)


def _share_scale(row: Sequence[Axes], label: str) -> None:
    top = _HEADROOM * max(1, *(axes.dataLim.y1 for axes in row))
    for axes in row:
        axes.set_ylim(0, top)
        axes.tick_params(labelleft=axes is row[0])
    row[0].set_ylabel(label)

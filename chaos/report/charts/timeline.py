"""The timeline chart of a trial: faults, latencies, availability and repair, on one time axis."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import pairwise, permutations

import numpy as np
from matplotlib.axes import Axes
from matplotlib.colors import to_hex
from matplotlib.ticker import FuncFormatter, LogLocator, NullLocator

from chaos.checkers.findings import Anomalies, Unknown
from chaos.checkers.recordings.recording import ClusterSample, Operation, RequestOutcome, Trial
from chaos.checkers.support.counters import hints_held
from chaos.checkers.support.objects import select_plain_objects
from chaos.report import style, times
from chaos.report.charts.shading import make_fault_row, shade_faults
from chaos.report.recovery import describe_recovery
from chaos.report.style import Chart, LegendLine, TimeAxisPanel, Tooltips
from chaos.report.times import TimeBins
from chaos.report.words import count_failures, format_count, format_number, shorten_middle

_MARKERS = {RequestOutcome.OK: ".", RequestOutcome.INFO: "^", RequestOutcome.FAIL: "x"}
_SIGNS = {RequestOutcome.OK: "●", RequestOutcome.INFO: "▲", RequestOutcome.FAIL: "✕"}
_SIZES = {RequestOutcome.OK: 2.6, RequestOutcome.INFO: 3.6, RequestOutcome.FAIL: 3.6}
_NAME_CHARACTERS_MAX = 36
_MEANINGS = {
    RequestOutcome.OK: "succeeded",
    RequestOutcome.INFO: "unknown",
    RequestOutcome.FAIL: "rejected",
}
_LATENCY_S_MIN = 0.0002
_WHOLE_MS_S = 0.01
"""Latencies above this are rounded to whole milliseconds."""
_LATENCY_IN = 1.3
_STRIP_IN = 0.21
_LINK_IN = 0.15
_CURVE_IN = 0.62


def draw_timeline(trial: Trial, notes: Anomalies) -> Chart | None:
    """Draw a trial's timeline; None if it has neither requests nor samples."""
    tips = Tooltips()
    sides = times.sides_of(trial) if times.requests_under_load(trial) else ()
    measured = [
        *(_latency_row(trial, side) for side in sides),
        *(_answered_row(trial, side) for side in sides),
        *_curve_rows(trial, notes),
        *filter(None, [_silence_row(trial)]),
    ]
    if not measured:
        return None
    lanes = make_fault_row(trial, tips)
    rows = [*([lanes] if lanes else []), *measured]
    return Chart(
        name=f"{trial.name}-timeline",
        heading="Timeline",
        description=f"{_in_words(trial)}{_repair_in_words(trial)}{_how_to_read(trial)}",
        figure=style.stack_panels(
            rows,
            from_s=times.chart_start_s(trial),
            until_s=times.trial_end_s(trial),
            names=_shorten_names(times.modes_of(trial)),
        ),
        tips=tips,
    )


def _how_to_read(trial: Trial) -> str:
    text = ""
    if times.requests_under_load(trial):
        text = (
            " Each dot shows when a request was sent, and its latency from its scheduled time."
            " The strips below count each mode's failures, and are darker where more failed."
        )
    if trial.head.faults:
        text += " Faults are shaded, more darkly while they were being injected or healed."
    if any(sample.silent_nodes for sample in trial.samples):
        text += " A curve has a gap where a running node did not respond to the lab."
    return text


def _in_words(trial: Trial) -> str:
    operations = times.requests_under_load(trial)
    counted_in = times.choose_availability_windows(trial)
    if not operations:
        return "Clients sent no requests; the curves show the nodes' metrics."
    shares = []
    for side in times.sides_of(trial):
        answered = times.count_answered(times.requests_of_side(operations, side), counted_in)
        if answered.checked:
            shares.append(
                f"{times.side_name(trial, side)} {format_count(count_failures(answered))}"
            )
    if not shares:
        return f"Clients sent no requests {counted_in.description}."
    when = f" ({counted_in.spans[0].description})" if len(times.fault_spans(trial)) == 1 else ""
    return f"Failed requests {counted_in.description}{when}, across all modes: {', '.join(shares)}."


def _repair_in_words(trial: Trial) -> str:
    text = describe_recovery(trial)
    if trial.head.recoveries:
        text += " Converged means that every primary has caught up with the writes made until then."
    return text and f" {text}"


def _latency_row(trial: Trial, side: str) -> TimeAxisPanel:
    operations = times.requests_of_side(times.requests_under_load(trial), side)

    def draw(axes: Axes) -> None:
        axes.set_yscale("log")
        shade_faults(axes, trial)
        axes.grid(axis="y")
        for outcome in RequestOutcome:
            _scatter(
                axes,
                [operation for operation in operations if operation.outcome is outcome],
                outcome,
            )
        _latency_axis(axes, [operation.latency_s for operation in operations])
        style.add_legend(axes, _key_of_outcomes(operations))

    return TimeAxisPanel(f"Latency, {times.side_name(trial, side)}", _LATENCY_IN, draw)


def _scatter(axes: Axes, operations: Sequence[Operation], outcome: RequestOutcome) -> None:
    axes.plot(
        [operation.invoked_s for operation in operations],
        [max(operation.latency_s, _LATENCY_S_MIN) for operation in operations],
        linestyle="none",
        marker=_MARKERS[outcome],
        markersize=_SIZES[outcome],
        markeredgewidth=0.8 if outcome is RequestOutcome.FAIL else 0,
        color=style.OUTCOME_COLOURS[outcome],
        alpha=0.45 if outcome is RequestOutcome.OK else 0.7,
        rasterized=True,  # thousands of shapes would make the page slow and large
    )


def _latency_axis(axes: Axes, latencies_s: Iterable[float]) -> None:
    highest_s = max(latencies_s, default=1.0)
    axes.set_ylim(_LATENCY_S_MIN, max(1.5, 1.6 * highest_s))
    axes.yaxis.set_major_locator(LogLocator(base=10))
    axes.yaxis.set_minor_locator(NullLocator())
    axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: _duration(value)))


def _duration(value_s: float) -> str:
    return f"{value_s:g} s" if value_s >= 1 else f"{1000 * value_s:g} ms"


def _key_of_outcomes(operations: Sequence[Operation]) -> list[LegendLine]:
    key: list[LegendLine] = []
    for outcome in RequestOutcome:
        latencies_s = [
            operation.latency_s for operation in operations if operation.outcome is outcome
        ]
        if latencies_s:
            text = f"{_MEANINGS[outcome]}: {len(latencies_s):,}"
            key.append(LegendLine(text, _SIGNS[outcome], style.OUTCOME_COLOURS[outcome]))
            key.append(LegendLine(_quantiles(latencies_s), " ", ink=style.MUTED))
    return key


def _quantiles(latencies_s: Sequence[float]) -> str:
    p50_s = times.quantile(latencies_s, 0.5)
    p99_s = times.quantile(latencies_s, 0.99)
    return f"p50 {_rounded(p50_s or 0.0)}, p99 {_rounded(p99_s or 0.0)}"


def _rounded(value_s: float) -> str:
    if value_s >= 1:
        return format_number(value_s, "s")
    return format_number(1000 * value_s if value_s < _WHOLE_MS_S else round(1000 * value_s), "ms")


def _answered_row(trial: Trial, side: str) -> TimeAxisPanel:
    operations = times.requests_of_side(times.requests_under_load(trial), side)
    modes = times.modes_of(trial)
    bins = times.make_bins(times.trial_end_s(trial))
    counted_in = times.choose_availability_windows(trial)

    def draw(axes: Axes) -> None:
        by_mode = {
            mode: [operation for operation in operations if operation.mode == mode]
            for mode in modes
        }
        shares = {
            mode: times.percent_answered_by_bin(asked, bins) for mode, asked in by_mode.items()
        }
        _strips(axes, [bin_ * bins.step_s for bin_ in range(bins.count + 1)], shares)
        shade_faults(axes, trial)
        for place, asked in enumerate(by_mode.values()):
            share = format_count(count_failures(times.count_answered(asked, counted_in)))
            style.write_text(axes, share, (1, place + 0.5), (8, 0), "x", va="center", size=8.6)
        style.write_text(
            axes, counted_in.description, (1, 1), (8, 5), "xy", size=8, color=style.MUTED
        )

    return TimeAxisPanel(
        f"Failed requests, {times.side_name(trial, side)}", _STRIP_IN * len(modes), draw
    )


def _silence_row(trial: Trial) -> TimeAxisPanel | None:
    """A panel of the links that carried no reply between two samples; None if there are none."""
    samples = [
        sample
        for sample in trial.samples
        if sample.link_bytes and sample.at_s >= times.chart_start_s(trial)
    ]
    carried = {
        link: [
            100 if after.link_bytes.get(link) != before.link_bytes.get(link) else 0
            for before, after in pairwise(samples)
        ]
        for link in map(">".join, permutations(trial.head.nodes, 2))
        if samples and link in samples[0].link_bytes
    }
    silent = {link: shares for link, shares in carried.items() if not all(shares)}
    if not silent:
        return None

    def draw(axes: Axes) -> None:
        _strips(axes, [sample.at_s for sample in samples], silent)
        shade_faults(axes, trial)
        key = (("no reply", 0.0), ("replies", 1.0))
        style.add_legend(
            axes, [LegendLine(text, "■", to_hex(style.ANSWERED(share))) for text, share in key]
        )

    return TimeAxisPanel(
        "Links without replies (n1>n2: requests from n1 to n2)",
        _LINK_IN * max(len(silent), 2),
        draw,
    )


def _shorten_names(names: Iterable[str]) -> list[str]:
    return [shorten_middle(name, _NAME_CHARACTERS_MAX) for name in names]


def _strips(
    axes: Axes, edges_s: Sequence[float], shares: Mapping[str, Sequence[float | None]]
) -> None:
    """Draw a labelled colour strip for each series of percentages, in cells between `edges_s`."""
    cells = np.array(list(shares.values()), dtype=float)
    rows = np.arange(len(shares) + 1)
    axes.pcolormesh(
        edges_s, rows, cells, cmap=style.ANSWERED, clim=(0, 100), zorder=-7, rasterized=True
    )
    for place in rows[1:-1]:
        axes.axhline(place, color=style.PAPER, linewidth=1.5)
    axes.set_ylim(len(shares), 0)
    axes.set_yticks(rows[:-1] + 0.5, _shorten_names(shares))
    axes.tick_params(axis="y", length=0, labelcolor=style.INK)
    axes.spines["left"].set_visible(False)


def _curve_rows(trial: Trial, notes: Anomalies) -> list[TimeAxisPanel]:
    rows = [
        _rate_row(trial, "Stale reads per second", notes.stale, style.STALE),
        _rate_row(trial, "Acknowledged writes lost per second", notes.lost or None, style.LOST),
        _sampled_row(trial, "Hints stored on running nodes", _hints, style.OK),
        _sampled_row(trial, _divergent_title(trial), _divergent, style.LOST),
        _siblings_row(trial),
    ]
    return [row for row in rows if row is not None]


def _divergent_title(trial: Trial) -> str:
    watched = max((sample.watched for sample in trial.samples), default=0)
    return f"Keys with divergent replicas, of {watched:,} sampled"


def _hints(sample: ClusterSample) -> float | None:
    is_counted = any("hints_held" in metrics for metrics in sample.nodes.values())
    return hints_held(sample) if is_counted and not sample.silent_nodes else None


def _divergent(sample: ClusterSample) -> float | None:
    return None if sample.silent_nodes else sample.divergent


def _sampled_row(
    trial: Trial, title: str, value_of: Callable[[ClusterSample], float | None], colour: str
) -> TimeAxisPanel | None:
    points = [(sample.at_s, value_of(sample)) for sample in trial.samples]
    if all(value is None for _, value in points):
        return None
    return TimeAxisPanel(title, _CURVE_IN, lambda axes: _curve(axes, trial, points, colour))


def _rate_row(
    trial: Trial, title: str, indexes: frozenset[int] | Unknown | None, colour: str
) -> TimeAxisPanel | None:
    """A panel of how many of the requests in `indexes` were sent per second.

    None if `indexes` is None, or if the trial had no load.
    """
    if indexes is None or not times.requests_under_load(trial):
        return None
    if isinstance(indexes, Unknown):
        return TimeAxisPanel(title, _CURVE_IN, lambda axes: _no_curve(axes, trial, indexes))
    bins = times.make_bins(times.trial_end_s(trial))
    counts = [0] * bins.count
    for operation in times.requests_under_load(trial):
        if operation.index in indexes:
            counts[bins.index(operation.invoked_s)] += 1
    rates = [count / bins.step_s for count in counts]
    return _binned_row(trial, title, bins, rates, colour)


def _siblings_row(trial: Trial) -> TimeAxisPanel | None:
    bins = times.make_bins(times.trial_end_s(trial))
    most: list[int] = [0] * bins.count
    for operation in times.requests_under_load(select_plain_objects(trial)):
        index = bins.index(operation.returned_s)
        most[index] = max(most[index], len(operation.shown or ()))
    if max(most) < 2:
        return None
    return _binned_row(trial, "Maximum siblings per response", bins, most, style.INK)


def _binned_row(
    trial: Trial, title: str, bins: TimeBins, values: Sequence[float], colour: str
) -> TimeAxisPanel:
    points = [(bin_ * bins.step_s, value) for bin_, value in enumerate([*values, values[-1]])]
    return TimeAxisPanel(title, _CURVE_IN, lambda axes: _curve(axes, trial, points, colour))


def _no_curve(axes: Axes, trial: Trial, unknown: Unknown) -> None:
    axes.set_yticks([])
    shade_faults(axes, trial)
    texts = (f"{unknown}:", unknown.reason)
    style.add_legend(axes, [LegendLine(text, ink=style.MUTED) for text in texts])


def _curve(
    axes: Axes, trial: Trial, points: Sequence[tuple[float, float | None]], colour: str
) -> None:
    """Draw a step curve, with a gap wherever a value is not known."""
    at_s = [at for at, _ in points]
    values = np.array([value for _, value in points], dtype=float)
    known = [value for _, value in points if value is not None]
    highest = max(known)
    axes.set_ylim(0, 1.12 * highest or 1)
    axes.set_yticks([0, highest] if highest else [0])
    axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: format_number(value)))
    shade_faults(axes, trial)
    axes.fill_between(at_s, values, step="post", color=colour, alpha=0.18, linewidth=0)
    axes.step(at_s, values, where="post", color=colour)
    axes.axhline(0, color=style.LINE, linewidth=0.8)
    words = (
        (f"max {format_number(highest)}", f"last {format_number(known[-1])}")
        if highest
        else ("none seen",)
    )
    style.add_legend(axes, [LegendLine(text, ink=style.MUTED) for text in words])

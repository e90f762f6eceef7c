"""What clients and cluster went through, from the first second to the last, on one axis of time."""

from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter

from matplotlib.axes import Axes
from matplotlib.ticker import FuncFormatter, LogLocator, NullLocator

from chaos.checkers.support.counters import hints_held
from chaos.model.recording import Operation, Outcome, Sample, Trial
from chaos.model.windows import Window
from chaos.report.charts.shading import lanes_row, shade
from chaos.report.notes import Notes
from chaos.report.style import (
    ANSWERED,
    INK,
    LINE,
    LOST,
    MUTED,
    OK,
    OUTCOME_COLOURS,
    PAPER,
    STALE,
    Chart,
    KeyLine,
    Row,
    Tips,
    beside,
    stacked,
    write,
)
from chaos.report.times import (
    Bins,
    During,
    answered_by_bin,
    answered_percent,
    bins_of,
    during,
    fault_spans,
    from_s,
    load_of,
    modes_of,
    of_side,
    quantile,
    side_name,
    sides_of,
    until_s,
)
from chaos.report.words import number

_MARKERS = {Outcome.OK: ".", Outcome.INFO: "^", Outcome.FAIL: "x"}
_SIGNS = {Outcome.OK: "●", Outcome.INFO: "▲", Outcome.FAIL: "✕"}
_SIZES = {Outcome.OK: 2.6, Outcome.INFO: 3.6, Outcome.FAIL: 3.6}
_MEANINGS = {Outcome.OK: "answered", Outcome.INFO: "unknown", Outcome.FAIL: "refused"}
_LATENCY_S_MIN = 0.0002
_WHOLE_MS_S = 0.01
"""Latencies above this are rounded to whole milliseconds."""
_LATENCY_IN = 1.3
_STRIP_IN = 0.21
_CURVE_IN = 0.62


def timeline(trial: Trial, notes: Notes) -> Chart | None:
    """None if the trial has neither requests nor samples."""
    tips = Tips()
    sides = sides_of(trial) if load_of(trial) else ()
    measured = [
        *(_latency_row(trial, side) for side in sides),
        *(_answered_row(trial, side, tips) for side in sides),
        *_curve_rows(trial, notes),
    ]
    if not measured:
        return None
    lanes = lanes_row(trial, tips)
    rows = [*([lanes] if lanes else []), *measured]
    return Chart(
        name=f"{trial.name}-timeline",
        heading="What happened, second by second",
        said=f"{_in_words(trial)}{_how_to_read(trial)}",
        figure=stacked(rows, from_s=from_s(trial), until_s=until_s(trial)),
        tips=tips,
    )


def _how_to_read(trial: Trial) -> str:
    text = ""
    if load_of(trial):
        text = (
            " Each dot is a request: when it was sent, and its latency, counted from when it was"
            " due. Below is the share of requests that were answered, mode by mode."
        )
    if trial.head.faults:
        text += " Faults are tinted, and darker while the lab was starting or ending them."
    return text


def _in_words(trial: Trial) -> str:
    operations, counted_in = load_of(trial), during(trial)
    if not operations:
        return "Clients sent no request; the curves are what the nodes reported."
    shares = [
        f"{side_name(trial, side)} {number(answered, '%')}"
        for side in sides_of(trial)
        if (answered := answered_percent(of_side(operations, side), counted_in)) is not None
    ]
    if not shares:
        return f"Clients sent no request {counted_in.said}."
    when = f" ({counted_in.spans[0].said})" if len(fault_spans(trial)) == 1 else ""
    return f"Requests answered {counted_in.said}{when}, in all modes: {', '.join(shares)}."


def _latency_row(trial: Trial, side: str) -> Row:
    operations = of_side(load_of(trial), side)

    def draw(axes: Axes) -> None:
        axes.set_yscale("log")
        shade(axes, trial)
        axes.grid(axis="y")
        for outcome in Outcome:
            _scatter(axes, [one for one in operations if one.outcome is outcome], outcome)
        _latency_axis(axes, [one.latency_s for one in operations])
        beside(axes, _key_of_outcomes(operations))

    return Row(f"Latency, {side_name(trial, side)}", _LATENCY_IN, draw)


def _scatter(axes: Axes, operations: Sequence[Operation], outcome: Outcome) -> None:
    axes.plot(
        [operation.invoked_s for operation in operations],
        [max(operation.latency_s, _LATENCY_S_MIN) for operation in operations],
        linestyle="none",
        marker=_MARKERS[outcome],
        markersize=_SIZES[outcome],
        markeredgewidth=0.8 if outcome is Outcome.FAIL else 0,
        color=OUTCOME_COLOURS[outcome],
        alpha=0.45 if outcome is Outcome.OK else 0.7,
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


def _key_of_outcomes(operations: Sequence[Operation]) -> list[KeyLine]:
    key: list[KeyLine] = []
    for outcome in Outcome:
        latencies_s = [one.latency_s for one in operations if one.outcome is outcome]
        if latencies_s:
            text = f"{_MEANINGS[outcome]}: {len(latencies_s):,}"
            key.append(KeyLine(text, _SIGNS[outcome], OUTCOME_COLOURS[outcome]))
            key.append(KeyLine(_quantiles(latencies_s), " ", ink=MUTED))
    return key


def _quantiles(latencies_s: Sequence[float]) -> str:
    p50_s, p99_s = quantile(latencies_s, 0.5), quantile(latencies_s, 0.99)
    return f"p50 {_rounded(p50_s or 0.0)}, p99 {_rounded(p99_s or 0.0)}"


def _rounded(value_s: float) -> str:
    if value_s >= 1:
        return number(value_s, "s")
    return number(1000 * value_s if value_s < _WHOLE_MS_S else round(1000 * value_s), "ms")


def _answered_row(trial: Trial, side: str, tips: Tips) -> Row:
    operations, modes = of_side(load_of(trial), side), modes_of(trial)
    bins, counted_in = bins_of(until_s(trial)), during(trial)

    def draw(axes: Axes) -> None:
        axes.set_ylim(len(modes), 0)
        axes.set_yticks([place + 0.5 for place in range(len(modes))], modes)
        axes.tick_params(axis="y", length=0, labelcolor=INK)
        axes.spines["left"].set_visible(False)
        shares = [
            answered_by_bin([one for one in operations if one.mode == mode], bins) for mode in modes
        ]
        _strips(axes, shares, bins)
        shade(axes, trial)
        for place, mode in enumerate(modes):
            asked = [one for one in operations if one.mode == mode]
            share = number(answered_percent(asked, counted_in), "%")
            write(axes, share, (1, place + 0.5), (8, 0), "x", va="center", size=8.6)
            _say_phases(axes, trial, place, mode, asked, tips)
        write(axes, counted_in.said, (1, 1), (8, 5), "xy", size=8, color=MUTED)

    return Row(f"Answered, {side_name(trial, side)}", _STRIP_IN * len(modes), draw)


def _strips(axes: Axes, shares: list[list[float | None]], bins: Bins) -> None:
    image = axes.imshow(
        [[float("nan") if share is None else share for share in row] for row in shares],
        cmap=ANSWERED,
        vmin=0,
        vmax=100,
        aspect="auto",
        interpolation="nearest",
        extent=(0, bins.until_s, len(shares), 0),
        zorder=-7,
    )
    image.set_rasterized(True)
    for place in range(1, len(shares)):
        axes.axhline(place, color=PAPER, linewidth=1.5)


def _say_phases(
    axes: Axes, trial: Trial, place: int, mode: str, operations: Sequence[Operation], tips: Tips
) -> None:
    """An invisible bar whose tooltip gives the percentage answered in each phase."""
    end_s, counted_in = until_s(trial), during(trial)
    faults = fault_spans(trial) or counted_in.spans
    phases: dict[str, Window | During] = {
        "before": Window(0, faults[0].from_s),
        counted_in.said: counted_in,
        "after": Window(faults[-1].until_s, end_s),
    }
    shares = {name: answered_percent(operations, phase) for name, phase in phases.items()}
    said = [f"{name} {number(share, '%')}" for name, share in shares.items() if share is not None]
    bar = axes.barh(place + 0.5, end_s, height=1, alpha=0)[0]
    tips.on(bar, f"{mode}, answered: {', '.join(said)}")


def _curve_rows(trial: Trial, notes: Notes) -> list[Row]:
    rows = [
        _stale_row(trial, notes.stale) if notes.stale is not None and load_of(trial) else None,
        _sampled_row(trial, "Hints held, all nodes together", _hints, OK),
        _sampled_row(trial, _divergent_title(trial), attrgetter("divergent"), LOST),
        _siblings_row(trial),
    ]
    return [row for row in rows if row is not None]


def _divergent_title(trial: Trial) -> str:
    watched = max((sample.watched for sample in trial.samples), default=0)
    return f"Keys whose replicas differ, of {watched:,} watched"


def _hints(sample: Sample) -> float | None:
    return hints_held(sample) if any("hints_held" in one for one in sample.nodes.values()) else None


def _sampled_row(
    trial: Trial, title: str, value_of: Callable[[Sample], float | None], colour: str
) -> Row | None:
    points = [(sample.at_s, value_of(sample)) for sample in trial.samples]
    known = [(at_s, value) for at_s, value in points if value is not None]
    if not known:
        return None
    return Row(title, _CURVE_IN, lambda axes: _curve(axes, trial, known, colour))


def _stale_row(trial: Trial, stale: frozenset[int]) -> Row:
    bins = bins_of(until_s(trial))
    counts = [0] * bins.count
    for operation in load_of(trial):
        counts[bins.index(operation.invoked_s)] += operation.index in stale
    rates = [count / bins.step_s for count in counts]
    return _binned_row(trial, "Stale reads a second", bins, rates, STALE)


def _siblings_row(trial: Trial) -> Row | None:
    bins = bins_of(until_s(trial))
    most: list[int] = [0] * bins.count
    for operation in load_of(trial):
        index = bins.index(operation.returned_s)
        most[index] = max(most[index], len(operation.shown or ()))
    if max(most) < 2:
        return None
    return _binned_row(trial, "Siblings: most values in one answer", bins, most, INK)


def _binned_row(trial: Trial, title: str, bins: Bins, values: Sequence[float], colour: str) -> Row:
    points = [(bin_ * bins.step_s, value) for bin_, value in enumerate([*values, values[-1]])]
    return Row(title, _CURVE_IN, lambda axes: _curve(axes, trial, points, colour))


def _curve(axes: Axes, trial: Trial, points: Sequence[tuple[float, float]], colour: str) -> None:
    at_s, values = [at for at, _ in points], [value for _, value in points]
    highest = max(values)
    axes.set_ylim(0, 1.12 * highest or 1)
    axes.set_yticks([0, highest] if highest else [0])
    axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: number(value)))
    shade(axes, trial)
    axes.fill_between(at_s, values, step="post", color=colour, alpha=0.18, linewidth=0)
    axes.step(at_s, values, where="post", color=colour)
    axes.axhline(0, color=LINE, linewidth=0.8)
    said = (f"at most {number(highest)}", f"last {number(values[-1])}") if highest else ("none",)
    beside(axes, [KeyLine(text, ink=MUTED) for text in said])

"""How replicas became equal again after the last fault."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from matplotlib.axes import Axes

from chaos.checkers.support.counters import hints_held
from chaos.model.findings import Table
from chaos.model.recording import Sample, Trial
from chaos.report.style import LOST, MUTED, OK, Chart, KeyLine, Tips, beside, panel, sheet, write
from chaos.report.times import load_of, until_s
from chaos.report.words import number

_EQUAL: Final = "all equal"
_ASKED: Final = "last request"

_HEIGHT_IN = 2.1
_BEFORE_S = 2.0
_AFTER_SHARE = 1.3
_SAME_S = 0.1
"""A last request so soon after the fault is no moment of its own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Curve:
    """Something that must fall to zero, by seconds since the last fault was over."""

    name: str
    meaning: str
    colour: str
    points: Sequence[tuple[float, float]]


def convergence(trial: Trial) -> Chart | None:
    """None if there was nothing to repair after the faults, or no sample."""
    over_s = trial.head.mark_s("healed")
    looks = [sample for sample in trial.samples if sample.divergent is not None]
    if over_s is None or not any(sample.at_s >= over_s for sample in looks):
        return None
    curves = [curve for curve in _curves(trial, over_s, looks) if any(n for _, n in curve.points)]
    if not curves:
        return None
    figure, tips = sheet(_HEIGHT_IN + 0.9), Tips()
    axes = panel(figure, top_in=0.38, height_in=_HEIGHT_IN)
    _draw(axes, trial, over_s, curves, tips)
    return Chart(
        name=f"{trial.name}-convergence",
        heading="Repair after the fault: what was left to do",
        said=" ".join([_in_words(trial, over_s), *(curve.meaning for curve in curves)]),
        figure=figure,
        tips=tips,
        data=_table(looks, over_s),
    )


def _curves(trial: Trial, over_s: float, looks: Sequence[Sample]) -> tuple[_Curve, ...]:
    """From shortly before the last fault was over."""
    equal_s = trial.head.mark_s("converged")
    # The lab saw that both were zero, between two samples.
    known = [] if equal_s is None else [(equal_s - over_s, 0.0)]

    def since(points: Iterable[tuple[float, float]]) -> list[tuple[float, float]]:
        shifted = [(at_s - over_s, value) for at_s, value in points]
        return sorted([point for point in shifted if point[0] >= -_BEFORE_S] + known)

    return (
        _Curve(
            name="keys that differ",
            meaning="The curve of keys whose primaries differ is from a small sample of keys.",
            colour=LOST,
            points=since((one.at_s, one.divergent or 0) for one in looks),
        ),
        _Curve(
            name="hints held",
            meaning="A hint is a write that a stand-in keeps for a node until it is back.",
            colour=OK,
            points=since((one.at_s, hints_held(one)) for one in trial.samples),
        ),
    )


def _moments(trial: Trial, over_s: float) -> dict[str, float]:
    """What happened after the last fault was over, in seconds since."""
    equal_s = trial.head.mark_s("converged")
    moments = {} if equal_s is None else {_EQUAL: equal_s - over_s}
    asked_s = max((one.returned_s for one in load_of(trial)), default=0.0) - over_s
    if _SAME_S < asked_s <= moments.get(_EQUAL, asked_s):
        moments[_ASKED] = asked_s
    return moments


def _in_words(trial: Trial, over_s: float) -> str:
    moments, most_s = _moments(trial, over_s), number(trial.head.convergence_s_max, "s")
    if _EQUAL not in moments:
        return f"The lab never found all replicas equal and all hints gone; the limit is {most_s}."
    equal_s = moments[_EQUAL]
    after = f"{number(equal_s, 's')} after the fault was over"
    if _ASKED in moments:
        after += f" and {number(equal_s - moments[_ASKED], 's')} after the last request"
    return (
        f"The replicas' hash trees were equal and no hint was left {after}. The lab compares them"
        f" only once faults and load have ended, and then allows {most_s}."
    )


def _draw(axes: Axes, trial: Trial, over_s: float, curves: Sequence[_Curve], tips: Tips) -> None:
    moments = _moments(trial, over_s)
    end_s = until_s(trial) - over_s
    if _EQUAL in moments:
        end_s = min(end_s, _AFTER_SHARE * moments[_EQUAL] + 0.5)
    axes.set_xlim(min(0.0, *(curve.points[0][0] for curve in curves)), end_s)
    axes.set_ylim(0, 1.12 * max(value for curve in curves for _, value in curve.points))
    axes.grid(axis="y")
    for curve in curves:
        at_s, values = zip(*curve.points, strict=True)
        line = axes.step(at_s, values, "-", where="post", color=curve.colour)[0]
        tips.on(line, f"{curve.name}, at most {number(max(values))}")
    _mark(axes, 0, "fault over ↓", ha="right")
    for said, moment_s in moments.items():
        _mark(axes, moment_s, f"↓ {said}", up_pt=13 if said == _ASKED else 2)
    axes.set_xlabel("seconds after the fault", loc="left")
    beside(axes, [KeyLine(curve.name, "■", curve.colour) for curve in curves])


def _mark(axes: Axes, at_s: float, said: str, *, ha: str = "left", up_pt: float = 2) -> None:
    """A line at a moment; its name begins or ends there."""
    axes.axvline(at_s, color=MUTED, linewidth=0.8, linestyle=(0, (3, 2)))
    offset_pt = (3 if ha == "right" else -3, up_pt)
    write(axes, said, (at_s, 1), offset_pt, "y", ha=ha, color=MUTED, size=8)


def _table(looks: Sequence[Sample], over_s: float) -> Table:
    rows = (
        {
            "seconds after the fault": f"{one.at_s - over_s:.2f}",
            "keys that differ": one.divergent,
            "of watched": one.watched,
            "hints held": number(hints_held(one)),
        }
        for one in looks
        if one.at_s >= over_s - _BEFORE_S
    )
    return Table.of("Keys that differ", "", rows)

"""The time axis of a trial for the charts: windows, bins, sides and modes."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from chaos.checkers.recordings.recording import Operation, Trial
from chaos.checkers.recordings.windows import Window, noticed
from chaos.checkers.support.spans import extent, merged
from chaos.report.words import clean, percent

ROAMING = "roaming"
Span, span_of = Window, extent  # their names in release 0.1.0

_PREPARATIONS = frozenset({"preload", "final"})
_BINS_MAX = 90
_STEPS_S = (0.1, 0.2, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0)
_SIDES_MAX = 4
_LEAD_SHARE = 0.03


@dataclass(frozen=True, slots=True)
class Bins:
    """`count` equal intervals of time from zero."""

    step_s: float
    count: int

    def index(self, at_s: float) -> int:
        """The bin of an instant; the nearest, if it is outside."""
        return min(max(int(at_s / self.step_s), 0), self.count - 1)

    @property
    def until_s(self) -> float:
        return self.step_s * self.count


def bins_of(duration_s: float, bins_max: int = _BINS_MAX) -> Bins:
    """Bins that are wide enough to hold a few requests each."""
    step_s = next((step for step in _STEPS_S if duration_s / step <= bins_max), _STEPS_S[-1])
    return Bins(step_s, max(1, math.ceil(duration_s / step_s)))


def until_s(trial: Trial) -> float:
    """The end of the trial, and of everything in it."""
    ends = [trial.head.duration_s, *(sample.at_s for sample in trial.samples)]
    return max([*ends, *(operation.returned_s for operation in trial.operations), 1.0])


def from_s(trial: Trial) -> float:
    """Where pictures begin: shortly before anything is asked or broken."""
    begins = [one.invoked_s for one in load_of(trial)]
    if not begins:
        return 0.0
    begins += [fault.began.from_s for fault in trial.head.faults]
    return max(0.0, min(begins) - _LEAD_SHARE * (until_s(trial) - min(begins)))


def load_of(trial: Trial) -> tuple[Operation, ...]:
    """What clients asked under load, without preparations and the reads in the end."""
    return tuple(one for one in trial.operations if one.note not in _PREPARATIONS)


def fault_spans(trial: Trial) -> tuple[Window, ...]:
    """When any fault was in force; overlapping ones are merged."""
    end_s = until_s(trial)
    return tuple(merged(extent(fault, end_s) for fault in trial.head.faults))


@dataclass(frozen=True, slots=True)
class During:
    """The windows in which answers are counted, and how captions name them."""

    said: str
    spans: tuple[Window, ...]

    def holds(self, at_s: float) -> bool:
        return any(span.holds(at_s) for span in self.spans)


def during(trial: Trial) -> During:
    """From the detection of a single fault until its end; else during all faults."""
    spans, known = fault_spans(trial), noticed(trial)
    if not spans:
        return During("under load", (Window(0, until_s(trial)),))
    if len(spans) == 1 and known is not None and known.from_s < known.until_s:
        return During("once the fault was detected", (known,))
    return During("during the fault" if len(spans) == 1 else "while a fault was in force", spans)


def sides_of(trial: Trial) -> tuple[str, ...]:
    """Sides whose clients asked for something, in the order of the plan; "" for all as one."""
    seen = {operation.side for operation in load_of(trial)}
    known = [side for side in trial.head.sides if side in seen]
    sides = (*known, *sorted(seen - set(known)))
    return sides if 1 < len(sides) <= _SIDES_MAX else ("",)


def side_name(trial: Trial, side: str) -> str:
    """A side's name for titles, with its nodes."""
    if not side:
        return "all clients"
    if side == ROAMING:
        return "roaming clients"
    nodes = trial.head.sides.get(side, ())
    return clean(f"side {side} ({' '.join(nodes)})" if nodes else f"side {side}")


def of_side(operations: Iterable[Operation], side: str) -> tuple[Operation, ...]:
    """The requests of a side's clients; all for ""."""
    return tuple(one for one in operations if not side or one.side == side)


def percent_ok(
    operations: Iterable[Operation], span: Window | During | None = None
) -> float | None:
    """The percentage that were answered, of those sent in a span; None if there are none."""
    answered = [one.is_answered for one in operations if not span or span.holds(one.invoked_s)]
    return percent(sum(answered), len(answered))


def answered_by_bin(operations: Iterable[Operation], bins: Bins) -> list[float | None]:
    """The percentage of requests that were answered, for each bin."""
    asked, answered = [0] * bins.count, [0] * bins.count
    for operation in operations:
        index = bins.index(operation.invoked_s)
        asked[index] += 1
        answered[index] += operation.is_answered
    return list(map(percent, answered, asked))


def modes_of(trial: Trial) -> tuple[str, ...]:
    """Names of the modes that were used, in the order in which the trial has them."""
    seen = {operation.mode for operation in load_of(trial)}
    known = [mode.name for mode in trial.head.modes if mode.name in seen]
    return (*known, *sorted(seen - set(known)))


def quantile(values: Sequence[float], share: float) -> float | None:
    """One of the values, by the nearest rank; None if there are none."""
    ranked = sorted(values)
    return ranked[min(len(ranked) - 1, int(share * len(ranked)))] if ranked else None

"""The time axis of a trial for the charts: windows, bins, sides and modes."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from chaos.checkers.findings import Proportion
from chaos.checkers.recordings.recording import Operation, Trial
from chaos.checkers.recordings.windows import Window, whole_fault_window
from chaos.checkers.support.spans import certain_fault_span, merge_windows, possible_fault_span
from chaos.report.words import make_printable, percent

ROAMING = "roaming"

_PREPARATIONS = frozenset({"preload", "final"})
_BINS_MAX = 90
_STEPS_S = (0.1, 0.2, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0)
_SIDES_MAX = 4
_LEAD_SHARE = 0.03


@dataclass(frozen=True, slots=True)
class TimeBins:
    """`count` equal intervals of time from zero."""

    step_s: float
    count: int

    def index(self, at_s: float) -> int:
        """The bin of an instant; the nearest, if it is outside."""
        return min(max(int(at_s / self.step_s), 0), self.count - 1)

    @property
    def until_s(self) -> float:
        return self.step_s * self.count


def make_bins(duration_s: float, bins_max: int = _BINS_MAX) -> TimeBins:
    """Bins that are wide enough to hold a few requests each."""
    step_s = next((step for step in _STEPS_S if duration_s / step <= bins_max), _STEPS_S[-1])
    return TimeBins(step_s, max(1, math.ceil(duration_s / step_s)))


def trial_end_s(trial: Trial) -> float:
    """When the trial ended, or its last sample or request if that was later; at least 1 s."""
    ends = [trial.head.duration_s, *(sample.at_s for sample in trial.samples)]
    return max([*ends, *(operation.returned_s for operation in trial.operations), 1.0])


def chart_start_s(trial: Trial) -> float:
    """The time at which charts begin: shortly before the load or the first fault starts."""
    begins = [operation.invoked_s for operation in requests_under_load(trial)]
    if not begins:
        return 0.0
    begins += [fault.began.from_s for fault in trial.head.faults]
    return max(0.0, min(begins) - _LEAD_SHARE * (trial_end_s(trial) - min(begins)))


def requests_under_load(trial: Trial) -> tuple[Operation, ...]:
    """The requests of the load, without the preloading before it and the final reads after it."""
    return tuple(op for op in trial.operations if op.was_sent and op.note not in _PREPARATIONS)


def fault_spans(trial: Trial) -> tuple[Window, ...]:
    """The periods in which any fault was active, with overlapping periods merged."""
    end_s = trial_end_s(trial)
    return tuple(merge_windows(possible_fault_span(fault, end_s) for fault in trial.head.faults))


@dataclass(frozen=True, slots=True)
class AvailabilityWindows:
    """The windows in which responses are counted, and how captions name them."""

    description: str
    spans: tuple[Window, ...]

    def contains(self, at_s: float) -> bool:
        return any(span.contains(at_s) for span in self.spans)


def choose_availability_windows(trial: Trial) -> AvailabilityWindows:
    """The `whole_fault_window` without any gaps between faults; without a fault, the trial."""
    whole = whole_fault_window(trial)
    if whole is None:
        return AvailabilityWindows("under load", (Window(0, trial_end_s(trial)),))
    if len(fault_spans(trial)) == 1:
        return AvailabilityWindows("during the fault", (whole,))
    active = merge_windows(map(certain_fault_span, trial.head.faults))
    spans = tuple(Window(span.from_s, min(span.until_s, whole.until_s)) for span in active)
    return AvailabilityWindows("while a fault was active", spans)


def sides_of(trial: Trial) -> tuple[str, ...]:
    """The sides of a split whose clients sent requests, in order; `("",)` to show all as one."""
    seen = {operation.side for operation in requests_under_load(trial)}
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
    return make_printable(f"side {side} ({' '.join(nodes)})" if nodes else f"side {side}")


def requests_of_side(operations: Iterable[Operation], side: str) -> tuple[Operation, ...]:
    """The requests of the clients on one side of a split. If `side` is "", all requests."""
    return tuple(operation for operation in operations if not side or operation.side == side)


def count_answered(
    operations: Iterable[Operation], span: Window | AvailabilityWindows | None = None
) -> Proportion:
    """How many of the requests sent in a span were served."""
    answered = [op.is_answered for op in operations if not span or span.contains(op.invoked_s)]
    return Proportion(sum(answered), len(answered))


def percent_answered(
    operations: Iterable[Operation], span: Window | AvailabilityWindows | None = None
) -> float | None:
    """The percentage of the requests sent in a span that were served; None if there are none."""
    answered = count_answered(operations, span)
    return percent(answered.affected, answered.checked)


def percent_answered_by_bin(operations: Iterable[Operation], bins: TimeBins) -> list[float | None]:
    """The percentage of requests that were answered, for each bin."""
    asked = [0] * bins.count
    answered = [0] * bins.count
    for operation in operations:
        index = bins.index(operation.invoked_s)
        asked[index] += 1
        if operation.is_answered:
            answered[index] += 1
    return list(map(percent, answered, asked))


def modes_of(trial: Trial) -> tuple[str, ...]:
    """Names of the modes that were used, in the order in which the trial has them."""
    seen = {operation.mode for operation in requests_under_load(trial)}
    known = [mode.name for mode in trial.head.modes if mode.name in seen]
    return (*known, *sorted(seen - set(known)))


def quantile(values: Sequence[float], share: float) -> float | None:
    """The quantile `share` (0 to 1) of the values, by nearest rank; None if there are none."""
    ranked = sorted(values)
    return ranked[min(len(ranked) - 1, int(share * len(ranked)))] if ranked else None

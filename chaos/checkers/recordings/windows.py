"""Time windows of a trial: before the fault, until the nodes detected it, and from then on."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from chaos.checkers.recordings.recording import Operation, Trial

TAIL_S: Final = 0.3
"""Requests sent this close to the end of a fault are not counted: they may complete after it."""


class Window(NamedTuple):
    """A span of time."""

    from_s: float
    until_s: float

    @property
    def description(self) -> str:
        return f"{self.from_s:.1f} to {self.until_s:.1f} s"

    def contains(self, at_s: float) -> bool:
        return self.from_s <= at_s < self.until_s

    def select(self, trial: Trial) -> Iterator[Operation]:
        """The operations that were sent in this window, even if they were due earlier."""
        return (op for op in trial.operations if self.contains(op.invoked_s) and op.was_sent)


def fault_window(trial: Trial) -> Window | None:
    """From the beginning of the first fault to the end of the last."""
    faults = trial.head.faults
    if not faults:
        return None
    ends = [fault.ended.from_s for fault in faults if fault.ended is not None]
    until_s = max(ends) if len(ends) == len(faults) else trial.head.duration_s
    return Window(min(fault.began.until_s for fault in faults), until_s)


def whole_fault_window(trial: Trial, tail_s: float = TAIL_S) -> Window | None:
    """The period in which a request must be sent to count as "during the fault" in any result.

    It starts when the fault is fully in place. It ends `tail_s` before healing starts, or earlier
    if a request waited longer than that and then succeeded. So that a brief fault is still
    measured, it covers at least half of the time after detection.

    A verdict must not use this period, because one slow request would exempt all later ones.
    """
    window = fault_window(trial)
    if window is None:
        return None
    outlasting_s = [
        request.invoked_s
        for request in window.select(trial)
        if request.is_answered and request.returned_s >= window.until_s
    ]
    until_s = min([window.until_s - tail_s, *outlasting_s])
    detected = detected_fault_window(trial) or window
    halfway_s = (detected.from_s + detected.until_s) / 2
    return Window(window.from_s, max(until_s, min(halfway_s, window.until_s)))


def detected_fault_window(trial: Trial) -> Window | None:
    """The part of the fault window after all nodes had noticed the fault."""
    whole = fault_window(trial)
    settled_s = trial.head.event_time_s("settled")
    return None if whole is None or settled_s is None else Window(settled_s, whole.until_s)


def steady_fault_window(trial: Trial, tail_s: float = TAIL_S) -> Window | None:
    """The period that verdicts cover: from detection until `tail_s` before healing starts."""
    detected = detected_fault_window(trial)
    return detected and Window(detected.from_s, detected.until_s - tail_s)


def undetected_fault_window(trial: Trial) -> Window | None:
    """The part of the fault window before all nodes had noticed the fault."""
    whole = fault_window(trial)
    known = detected_fault_window(trial)
    return None if whole is None or known is None else Window(whole.from_s, known.from_s)


def fault_free_window(trial: Trial) -> Window:
    """The time before the first fault, or the whole trial if it has no fault."""
    begun_s = (fault.began.from_s for fault in trial.head.faults)
    return Window(0.0, min(begun_s, default=trial.head.duration_s))


def requests_in(trial: Trial, window: Window | None) -> list[Operation]:
    """The operations that were sent in a window; none if the trial has no such window."""
    return list(window.select(trial)) if window else []

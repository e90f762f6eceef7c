"""Records when each fault began and ended. Pure."""

from collections.abc import Sequence

import msgspec

from chaos.checkers.recordings.recording import RecordedFault, TimeBounds, TrialEvent


class FaultLog:
    """The faults of a trial so far, with their times. Faults may overlap, and end in any order.

    Attributes:
        faults: the faults in the order in which they began. Active faults have no end yet.
        marks: the named events. The log itself adds `broken` when the first of several overlapping
            faults has begun, and `healed` when the last of them has ended.
    """

    def __init__(self) -> None:
        self.faults: list[RecordedFault] = []
        self.marks: list[TrialEvent] = []
        self._lasting: set[int] = set()

    def record_event(self, name: str, at_s: float) -> None:
        """Record a named event at this time."""
        self.marks.append(TrialEvent(name=name, at_s=at_s))

    def begin(
        self,
        kind: str,
        description: str,
        targets: Sequence[str],
        bounds: TimeBounds,
    ) -> int:
        """Record the beginning of a `RecordedFault`, and return its number for `end`."""
        if not self._lasting:
            self.record_event("broken", bounds.until_s)
        number = len(self.faults)
        self.faults.append(
            RecordedFault(kind=kind, description=description, targets=tuple(targets), began=bounds)
        )
        self._lasting.add(number)
        return number

    def end(self, number: int, bounds: TimeBounds) -> None:
        """Record the end of a fault."""
        self._lasting.remove(number)
        self.faults[number] = msgspec.structs.replace(self.faults[number], ended=bounds)
        if not self._lasting:
            self.record_event("healed", bounds.until_s)

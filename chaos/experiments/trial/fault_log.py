"""Records when each fault began and ended, and which nodes it separates. Pure."""

from collections.abc import Collection, Sequence

import msgspec

from chaos.checkers.recordings.recording import RecordedFault, TimeBounds, TrialEvent

Pair = tuple[str, str]
"""Two nodes, of which the first does not reach the second."""


class FaultLog:
    """What was broken so far. Faults may overlap, and end in any order.

    Attributes:
        faults: in the order in which they came about; those that last have no end yet.
        marks: moments that have a name. The log itself adds `broken` where the first of several
            faults that overlap was there, and `healed` where the last of them was over.
    """

    def __init__(self) -> None:
        self.faults: list[RecordedFault] = []
        self.marks: list[TrialEvent] = []
        self._lasting: dict[int, frozenset[Pair]] = {}

    def mark(self, name: str, at_s: float) -> None:
        """Give a moment a name."""
        self.marks.append(TrialEvent(name=name, at_s=at_s))

    def begin(
        self,
        kind: str,
        said: str,
        targets: Sequence[str],
        edge: TimeBounds,
        *,
        apart: Collection[Pair] = (),
    ) -> int:
        """Record the beginning of a `RecordedFault`, and return its number for `end`.

        `apart` are the pairs of nodes that it separates.
        """
        if not self._lasting:
            self.mark("broken", edge.until_s)
        number = len(self.faults)
        self.faults.append(RecordedFault(kind=kind, said=said, targets=tuple(targets), began=edge))
        self._lasting[number] = frozenset(apart)
        return number

    def end(self, number: int, edge: TimeBounds) -> None:
        """Record the end of a fault. Pairs that another fault separates stay apart."""
        del self._lasting[number]
        self.faults[number] = msgspec.structs.replace(self.faults[number], ended=edge)
        if not self._lasting:
            self.mark("healed", edge.until_s)

    @property
    def apart(self) -> frozenset[Pair]:
        """The pairs of nodes that the current faults separate."""
        return frozenset[Pair]().union(*self._lasting.values())

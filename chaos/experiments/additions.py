"""What became of additions to sets, and which write overwrote the lost ones. Pure.

With last write wins, a set's final value has a *line*: its write, the write that this one's client
had read, and so on. A lost addition has another line. Where the two part, two clients replaced the
same value, and the write on the final line hid the other and all that built on it.
"""

from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Final, NamedTuple

from chaos.checkers.support.messages import Breach, counted, ruled, told
from chaos.checkers.support.objects import Place, by_object, ending
from chaos.checkers.support.spans import extent
from chaos.model.findings import Figure, RuleOutcome
from chaos.model.modes import Conflicts, Mode
from chaos.model.recording import Operation, Outcome, Trial
from chaos.workloads.elements import Loss, SetOutcome, held, set_outcome

NOTHING_LOST: Final = "with siblings no acknowledged addition is lost"

_CALLED: Final = {Conflicts.SIBLINGS: "siblings", Conflicts.LWW: "last write wins"}


def called(mode: Mode) -> str:
    """A mode's name with its handling of conflicts first: `last write wins, sloppy 2/2`."""
    quorum = mode.name.removesuffix(f" {mode.conflicts}")
    return f"{_CALLED[mode.conflicts]}, {quorum}"


class Overwritten(NamedTuple):
    """An acknowledged addition that is gone.

    Attributes:
        write: the write that added the `element`.
        rival: the first write of its line that is not on the final line; maybe `write` itself.
        by: the write on the final line that replaced the same value as `rival`.
        fork: the write of that value; None if both began with an empty set.
        is_race: the two clients overlapped in time, and no split was between them.
    """

    element: str
    write: Operation
    rival: Operation
    by: Operation
    fork: Operation | None
    is_race: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Additions:
    """The additions to one set.

    Attributes:
        tried: how many were begun; a client that cannot read the set writes nothing.
        siblings_max: the most values in one answer.
        overwritten: what last write wins lost, in the order of writing.
    """

    tried: int
    outcome: SetOutcome
    siblings_max: int
    overwritten: tuple[Overwritten, ...]


def left(trial: Trial, place: Place, conflicts: Conflicts) -> frozenset[str]:
    """The values that readers of a key may be shown in the end."""
    if conflicts is Conflicts.SIBLINGS:
        return held(trial.final, *place)
    states = [state for state in trial.final if (state.bucket, state.key) == place]
    return frozenset(one.text for one in ending(place, states, None, 0).latest if not one.deleted)


def additions(trial: Trial, place: Place, mode: Mode) -> Additions:
    """What became of the additions to one set."""
    operations = [operation for operation in trial.operations if operation.place == place]
    values = left(trial, place, mode.conflicts)
    outcome = set_outcome(operations, values)
    shown = (len(operation.shown) for operation in operations if operation.shown is not None)
    return Additions(
        tried=sum(not operation.is_write for operation in operations),
        outcome=outcome,
        siblings_max=max(shown, default=0),
        overwritten=()
        if mode.conflicts is Conflicts.SIBLINGS
        else tuple(_overwritten(trial, _Lines(operations), outcome.losses, values)),
    )


def sets_of(trial: Trial, mode: Mode) -> list[SetOutcome]:
    """What became of each set of a mode; all keys of the trial must be sets."""
    objects = by_object(op for op in trial.operations if op.mode == mode.name)
    return [set_outcome(own, left(trial, place, mode.conflicts)) for place, own in objects.items()]


def nothing_lost(trial: Trial, unknown: Sequence[str] = ()) -> RuleOutcome:
    """Every acknowledged addition to a set with siblings is in the union of its final values."""
    operations = {op.index: op for op in trial.operations}
    modes = [mode for mode in trial.head.modes if mode.conflicts is Conflicts.SIBLINGS]
    found = [one for mode in modes for one in sets_of(trial, mode)]
    added = sum(len(one.acknowledged) for one in found)
    return ruled(
        NOTHING_LOST,
        trial,
        is_safety=True,
        kept=f"all {counted(added, 'acknowledged addition')} are in their sets in the end",
        broken=f"of {counted(added, 'acknowledged addition')} lost",
        breaches=[
            Breach(
                f"element {loss.element}, added by {told(operations[loss.write])}, is gone",
                (loss.write,) if loss.missed_by is None else (loss.write, loss.missed_by),
            )
            for one in found
            for loss in one.losses
        ],
        unknown=unknown or ([] if added else ["nothing was added to any set"]),
    )


def lost_figure(label: str, mode: Mode, lost: float | None) -> Figure:
    """A percentage of lost additions, which is predicted to be 0 with siblings."""
    none = 0.0 if mode.conflicts is Conflicts.SIBLINGS else None
    return Figure(label, lost, "%", predicted=none, tolerance=none)


def _overwritten(
    trial: Trial, lines: "_Lines", losses: Sequence[Loss], values: frozenset[str]
) -> Iterator[Overwritten]:
    winners = [op for op in lines.operations.values() if op.written in values]
    if not winners:
        return
    winning = lines.of(winners[-1])
    kept = {operation.index for operation in winning}
    for loss in losses:
        write = lines.operations[loss.write]
        own = lines.of(write)
        since = _since(winning, {operation.index for operation in own})
        own_since = _since(own, kept)
        if not since or not own_since:
            continue  # the final value was built on it, so no fork explains the loss
        by, rival = since[-1], own_since[-1]
        is_apart = by.side != rival.side and any(
            from_s <= rival.returned_s and rival.invoked_s <= until_s
            for from_s, until_s in map(extent, trial.head.faults)
        )
        yield Overwritten(
            element=loss.element,
            write=write,
            rival=rival,
            by=by,
            fork=lines.before(by),
            is_race=lines.overlap(by, rival) and not is_apart,
        )


def _since(line: Iterable[Operation], known: Container[int]) -> list[Operation]:
    """The writes of a line after the last of those known."""
    return list(takewhile(lambda operation: operation.index not in known, line))


class _Lines:
    """Which write was based on which, for a key that shows one value."""

    def __init__(self, operations: Iterable[Operation]) -> None:
        self.operations = {operation.index: operation for operation in operations}
        self._writers = {
            operation.written: operation
            for operation in self.operations.values()
            if operation.written is not None and operation.outcome is not Outcome.FAIL
        }

    def before(self, write: Operation) -> Operation | None:
        """The write whose value this one's client had read; None if it had read nothing."""
        read = self.operations.get(-1 if write.based_on is None else write.based_on)
        return self._writers.get(read.shown[0]) if read is not None and read.shown else None

    def overlap(self, one: Operation, other: Operation) -> bool:
        """Whether two clients' spans from read to end of write overlap."""
        return self._begun_s(one) < other.returned_s and self._begun_s(other) < one.returned_s

    def _begun_s(self, write: Operation) -> float:
        """When the read before a write was sent; for a blind write, when that was sent."""
        read = self.operations.get(-1 if write.based_on is None else write.based_on)
        return (write if read is None else read).invoked_s

    def of(self, write: Operation) -> list[Operation]:
        """A write, the one that it is based on, and so on to the first."""
        line = [write]
        while (before := self.before(line[-1])) is not None:
            line.append(before)
        return line

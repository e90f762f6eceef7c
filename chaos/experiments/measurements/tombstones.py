"""What became of deleted keys, by what clients read and nodes held. Pure."""

from typing import Final

from chaos.checkers.findings import RuleOutcome
from chaos.checkers.recordings.recording import Action, Operation, Outcome, Trial
from chaos.checkers.support.causality import Causality
from chaos.checkers.support.messages import Breach, at, counted, ruled, stated, told
from chaos.checkers.support.missed_writes import Place, by_object, is_read
from chaos.checkers.support.objects import states_by_place
from chaos.workloads.scripted_deletes import LOOK
from chaos.workloads.workload import PRELOAD

FORGOTTEN_S_MAX: Final = 60.0
"""Until tombstones are collected, after the last fault; a third of it is usual."""

FORGOTTEN: Final = "forgotten"
"""The moment at which no node held a tombstone any more."""

BURIED: Final = "deleted keys whose tombstone two nodes held while a primary was dead"
MISSING: Final = "deleted keys whose tombstone fewer than two nodes held while a primary was dead"

TORN: Final = "torn"
"""The workload whose keys are written on one side of a split and deleted on the other."""


NEVER_SHOWN: Final = "a deleted value is never read again"
SHOWN: Final = "every node shows the writes that followed a delete"
WAITS: Final = "no tombstone is collected while a primary is down"
FORGETS: Final = "all tombstones are collected in the end"


def rules(trial: Trial) -> tuple[RuleOutcome, ...]:
    """What must hold of deletions, in one trial."""
    return (_never_shown(trial), _all_there(trial), _waits(trial), _forgets(trial))


def deleted_places(trial: Trial) -> set[Place]:
    """The objects that somebody deleted."""
    return {operation.place for operation in trial.operations if _is_deletion(operation)}


def without_value(trial: Trial) -> set[Place]:
    """The keys that had only a tombstone when the faults were over."""
    forgotten_s = trial.head.mark_s(FORGOTTEN) or float("inf")
    puts = (op for op in trial.operations if op.action is Action.PUT and op.note != PRELOAD)
    return deleted_places(trial) - {put.place for put in puts if put.invoked_s <= forgotten_s}


def forgotten_after_s(trial: Trial) -> float | None:
    """From the end of the last fault until no tombstone was left."""
    forgotten_s, healed_s = trial.head.mark_s(FORGOTTEN), trial.head.mark_s("healed")
    return None if forgotten_s is None or healed_s is None else forgotten_s - healed_s


def reads_after_deletion(trial: Trial) -> list[Operation]:
    """The reads of keys that had been deleted before."""
    deleted_s: dict[Place, float] = {}
    for operation in filter(_is_deletion, trial.operations):
        deleted_s.setdefault(operation.place, operation.returned_s)
    reads = filter(is_read, trial.operations)
    return [read for read in reads if read.invoked_s > deleted_s.get(read.place, float("inf"))]


def shown_again(trial: Trial) -> dict[int, Breach]:
    """Reads that showed a value deleted before they began, by their index.

    Strict quorums with R + W > N never may. Others may until the tombstone has been collected.
    """
    overlap = {mode.name for mode in trial.head.modes if mode.overlaps}
    forgotten_s = trial.head.mark_s(FORGOTTEN) or float("inf")
    found: dict[int, Breach] = {}
    for operations in by_object(trial.operations).values():
        causality = Causality(operations)
        for delete in filter(_is_deletion, operations):
            gone = causality.certain_ancestors(delete.index)
            from_s = delete.returned_s if delete.mode in overlap else forgotten_s
            for read in operations:
                writers = map(causality.writers_of, read.shown or ())
                if not is_read(read) or read.invoked_s < from_s:
                    continue
                if any(of_one and gone.issuperset(of_one) for of_one in writers):
                    said = f"{told(read)} showed the value that {told(delete)} had removed"
                    found[read.index] = Breach(said, (delete.index, read.index))
    return found


def _never_shown(trial: Trial) -> RuleOutcome:
    reads = reads_after_deletion(trial)
    return ruled(
        NEVER_SHOWN,
        trial,
        kept=f"{counted(len(reads), 'read')} asked for deleted keys, and none showed a value that a"
        " strict quorum had deleted, nor any after its tombstone was collected",
        breaches=[*shown_again(trial).values()],
        unknown=[] if reads else ["nobody read what was deleted"],
    )


def _all_there(trial: Trial) -> RuleOutcome:
    """In the end, every node shows a key as its primaries hold it."""
    held: dict[Place, set[str]] = {}
    for state in trial.final:
        texts = held.setdefault((state.bucket, state.key), set())
        texts |= {value.text for value in state.values if state.primary and not value.deleted}
    looks = [*filter(_is_look, trial.operations)]
    return ruled(
        SHOWN,
        trial,
        kept=f"{counted(len(looks), 'read')}, of every key at every node, showed what its primaries"
        " hold",
        breaches=[
            Breach(f"{told(look)} did not show what the primaries hold", (look.index,))
            for look in looks
            if set(look.shown or ()) != held.get(look.place, set())
        ],
        unknown=[] if looks else ["no key was read in the end"],
    )


def _waits(trial: Trial) -> RuleOutcome:
    buried, missing = (trial.head.figures.get(name, 0) for name in (BURIED, MISSING))
    said = f"while it was down, two nodes kept {buried:.0f} of {buried + missing:.0f} tombstones"
    unknown = "" if buried + missing else "tombstones were not counted"
    return stated(WAITS, trial, said, holds=not missing, unknown=unknown)


def _forgets(trial: Trial) -> RuleOutcome:
    """In the end nothing is left of a deleted key, on any node."""
    left = [
        Breach(f"{state.node} still holds a tombstone of {at(place)}", (), place, state.node)
        for place, states in states_by_place(trial).items()
        if all(value.deleted for state in states for value in state.values)
        for state in states
        if state.values
    ]
    after_s = forgotten_after_s(trial)
    late = [] if after_s is not None else [Breach(f"some were left after {FORGOTTEN_S_MAX:g} s")]
    return ruled(
        FORGETS,
        trial,
        kept=f"no node held a tombstone {after_s or 0:.1f} s after the last fault, and nothing is"
        " left of any key that was not written again",
        breaches=[*late, *left],
    )


def _is_deletion(operation: Operation) -> bool:
    return operation.action is Action.DELETE and operation.outcome is Outcome.OK


def _is_look(operation: Operation) -> bool:
    return operation.note == LOOK and operation.outcome is Outcome.OK

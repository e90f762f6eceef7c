"""The rules that hold for every trial, whatever was broken in it."""

from collections.abc import Callable, Sequence
from typing import Final

from chaos.checkers import (
    convergence,
    copies,
    datatypes,
    health,
    hints,
    honesty,
    integrity,
    last_reads,
    last_write_wins,
    lists,
    lost_writes,
    overlap,
    redis_clients,
    resurrection,
    sibling_sets,
    witness,
)
from chaos.model.findings import RuleOutcome
from chaos.model.modes import Conflicts
from chaos.model.recording import Trial

_OF_SIBLINGS: Final[Sequence[Callable[[Trial], RuleOutcome]]] = (
    lost_writes.check,
    sibling_sets.check,
    resurrection.check,
)


def standard(trial: Trial, *, hints_may_expire: bool = False) -> tuple[RuleOutcome, ...]:
    """The outcome of every rule that applies to a trial.

    Raises:
        RecordingError: an operation has a mode that the trial does not know.
    """
    asked = {operation.mode for operation in trial.operations}
    conflicts = {mode.conflicts for mode in trial.head.modes if mode.name in asked}
    outcomes = [witness.probes_passed(trial), witness.check(trial)]
    is_plain = not any(kind is Conflicts.REDIS or kind.is_datatype for kind in conflicts)
    if is_plain:  # first, because later rules take a damaged value for a lost write
        outcomes.append(integrity.check(trial))
    if trial.copies:
        outcomes.append(copies.on_w_nodes(trial))
    if trial.copies and trial.head.mark_s("ordered"):
        outcomes.append(copies.kept_in_move(trial))
    if trial.lists:
        outcomes.append(lists.check(trial))
    if Conflicts.SIBLINGS in conflicts:
        outcomes += [check(trial) for check in _OF_SIBLINGS]
    if Conflicts.LWW in conflicts:
        outcomes.append(last_write_wins.check(trial))
    if Conflicts.REDIS in conflicts:
        outcomes += [redis_clients.check(trial), convergence.check(trial)]
    elif not is_plain:  # the store computes their values
        outcomes += [datatypes.check(trial), convergence.check(trial)]
    else:
        if overlap.overlapping(trial) & asked:
            outcomes.append(overlap.check(trial))
        outcomes += [convergence.check(trial), honesty.check(trial)]
        if trial.last_reads:
            outcomes.append(last_reads.check(trial))
    is_counted = not any(fault.kind == "wipe" for fault in trial.head.faults)
    outcomes.append(hints.check(trial, exact=is_counted, may_expire=hints_may_expire))
    outcomes.append(health.check(trial))
    return tuple(outcomes)

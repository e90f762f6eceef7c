"""Measures which additions to sets survived. Pure."""

from collections.abc import Sequence
from typing import Final

from chaos.checkers.findings import Measurement
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.support.objects import Place, final_state_of, group_by_key
from chaos.workloads.elements import SetOutcome, outcome_of_set, values_on_primaries

NO_ADDITION_IS_LOST: Final = Rule(
    "with siblings, no acknowledged addition is lost", "addition", is_safety=True, needs_cases=True
)

_CALLED: Final = {Conflicts.SIBLINGS: "siblings", Conflicts.LWW: "last write wins"}


def describe_mode(mode: ConsistencyMode) -> str:
    """A mode's name with its handling of conflicts first: `last write wins, sloppy 3/2/2`."""
    quorum = mode.name.removesuffix(f" {mode.conflicts}")
    return f"{_CALLED[mode.conflicts]}, {quorum}"


def final_values(trial: Trial, place: Place, conflicts: Conflicts) -> frozenset[str]:
    """The values that a final read of a key may return."""
    if conflicts is Conflicts.SIBLINGS:
        return values_on_primaries(trial.final, *place)
    states = [state for state in trial.final if (state.bucket, state.key) == place]
    return frozenset(
        value.text
        for value in final_state_of(place, states, None, 0).latest_values
        if not value.deleted
    )


def outcomes_of_sets(trial: Trial, mode: ConsistencyMode) -> list[SetOutcome]:
    """The outcome of each set in a mode. All keys in the trial must be sets."""
    objects = group_by_key(op for op in trial.operations if op.mode == mode.name)
    return [
        outcome_of_set(own, final_values(trial, place, mode.conflicts))
        for place, own in objects.items()
    ]


def check_no_addition_lost(trial: Trial, unknown: Sequence[str] = ()) -> RuleOutcome:
    """Check that each acknowledged addition to a set is in the union of the set's final values.

    Only buckets with siblings and consistent buckets are checked.
    """
    if not trial.final:
        return NO_ADDITION_IS_LOST.judge(trial, unknown="no node reported its final state")
    operations = {op.index: op for op in trial.operations}
    promised = Conflicts.SIBLINGS, Conflicts.CONSISTENT
    modes = [mode for mode in trial.head.modes if mode.conflicts in promised]
    found = [outcome for mode in modes for outcome in outcomes_of_sets(trial, mode)]
    added = sum(len(outcome.acknowledged) for outcome in found)
    breaches = [
        Breach(
            f"element {loss.element}, added by {operations[loss.write].label}, was lost",
            (loss.write,) if loss.missed_by is None else (loss.write, loss.missed_by),
        )
        for outcome in found
        for loss in outcome.losses
    ]
    return NO_ADDITION_IS_LOST.judge(trial, added, breaches=breaches, unknown=unknown)


def make_loss_measurement(
    name: str, group: str, mode: ConsistencyMode, lost: float | None
) -> Measurement:
    """A percentage of lost additions, which is predicted to be 0 with siblings."""
    none = 0.0 if mode.conflicts is Conflicts.SIBLINGS else None
    return Measurement(name, lost, predicted=none, tolerance=none, group=group)

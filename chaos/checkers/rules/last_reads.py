"""Checks that a final read through any node returns what the key's primaries hold."""

from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Operation, RequestOutcome, Trial
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.objects import (
    FinalState,
    final_state_of,
    group_by_key,
    placements_by_key,
    states_by_key,
)
from dynamo.core.reports.wording import pluralize

RULE: Final = Rule("final reads through every node match the replicas", "read", is_safety=True)


def check(trial: Trial) -> RuleOutcome:
    """Compare the last reads with the replicas' final states, for keys with equal replicas."""
    states = states_by_key(trial)
    modes = {mode.name: mode for mode in trial.head.modes}
    endings = {
        place: final_state_of(place, states.get(place, ()), placement, len(placement.primaries))
        for place, placement in placements_by_key(trial).items()
    }
    settled = [read for read in trial.last_reads if endings[read.bucket_and_key].has_converged]
    judged = [read for read in settled if read.outcome is RequestOutcome.OK]
    answered = {(read.bucket_and_key, read.node) for read in judged}
    silent = [read for read in settled if (read.bucket_and_key, read.node) not in answered]
    breaches = [
        Breach(
            f"reading {key_path(read.bucket_and_key)} through {read.node} returned"
            f" {pluralize(len(read.shown or ()), 'value')}, but the replicas hold"
            f" {len(endings[read.bucket_and_key].texts)}",
            read=read,
        )
        for read in judged
        if not _is_right(read, endings[read.bucket_and_key], modes[read.mode].conflicts)
    ]
    numbers = {"keys": len(group_by_key(judged)), "nodes": len({read.node for read in judged})}
    unknown = [
        f"final read of {key_path(read.bucket_and_key)} through {read.node} failed: {read.error}"
        for read in silent
    ]
    return RULE.judge(trial, len(judged), numbers, breaches=breaches, unknown=unknown)


def _is_right(read: Operation, end: FinalState, conflicts: Conflicts) -> bool:
    shown = set(read.shown or ())
    if conflicts is Conflicts.SIBLINGS:
        return shown == set(end.texts)
    latest = end.latest_values
    if not shown:
        return not latest or any(value.deleted for value in latest)
    return len(shown) == 1 and shown <= {value.text for value in latest if not value.deleted}

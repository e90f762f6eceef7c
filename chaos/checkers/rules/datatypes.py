"""Checks that counters and sets include every acknowledged update once, and no failed update.

An update with an unknown outcome may or may not be included. A counter must therefore lie between
the number of acknowledged increments, and that number plus the unknown ones.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Operation, RequestOutcome, Trial
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.objects import describe_unread_keys, possibly_applied_writes

RULE: Final = Rule(
    "counters and sets reflect every acknowledged update exactly once", "last read", is_safety=True
)


def check(trial: Trial) -> RuleOutcome:
    """Check each node's final read of each counter and set against the updates that were sent."""
    kinds = {mode.name: mode.conflicts for mode in trial.head.modes}
    updates = possibly_applied_writes(trial)
    reads = [read for read in trial.last_reads if read.outcome is RequestOutcome.OK]
    breaches = [
        breach
        for read in reads
        for breach in (_of_counter if kinds[read.mode] is Conflicts.COUNTER else _of_set)(
            read, updates.get(read.bucket_and_key, ())
        )
    ]
    acknowledged = sum(
        update.outcome is RequestOutcome.OK
        for key_updates in updates.values()
        for update in key_updates
    )
    numbers = {"acknowledged_updates": acknowledged}
    unknown = describe_unread_keys(trial, updates)
    return RULE.judge(trial, len(reads), numbers, breaches=breaches, unknown=unknown)


def _of_counter(read: Operation, updates: Sequence[Operation]) -> Iterator[Breach]:
    shown = sum(map(int, read.shown or ()))
    acknowledged = sum(update.outcome is RequestOutcome.OK for update in updates)
    if not acknowledged <= shown <= len(updates):
        yield Breach(
            f"{key_path(read.bucket_and_key)} is {shown} at {read.node}, after {acknowledged}"
            f" acknowledged and {len(updates) - acknowledged} unknown increments",
            read=read,
        )


def _of_set(read: Operation, updates: Sequence[Operation]) -> Iterator[Breach]:
    shown = set(read.shown or ())
    for update in updates:
        if update.outcome is RequestOutcome.OK and update.written not in shown:
            text = f"{key_path(read.bucket_and_key)} at {read.node} is missing {update.label}"
            yield Breach(text, (update.index,), read=read)
    for member in sorted(shown - {update.written for update in updates}):
        text = (
            f"{key_path(read.bucket_and_key)} at {read.node} contains {member!r}, which was never"
            " added"
        )
        yield Breach(text, read=read)

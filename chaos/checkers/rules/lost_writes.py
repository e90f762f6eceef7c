"""Checks that every acknowledged write, or a write that replaced it, is stored at the end.

A delete's tombstone may have been collected, so a delete counts as lost only if it left no
tombstone and the value that it deleted is still stored.
"""

from collections.abc import Iterator
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Action, Operation, Trial
from chaos.checkers.support.objects import KeyRecord, describe_unread_replicas, key_histories

RULE: Final = Rule(
    "no acknowledged write is lost",
    "acknowledged write",
    is_safety=True,
    statement="with siblings, no acknowledged write is lost",
)

_HOW_LOST: Final = {
    Action.PUT: "was never overwritten, but is missing from every primary",
    Action.DELETE: "left no tombstone, and the value that it deleted is still stored",
}


def check(trial: Trial) -> RuleOutcome:
    """Look for lost writes in the final state of each key of the buckets that keep siblings.

    Keys with undelivered hints are left to the convergence rule.
    """
    objects = key_histories(trial, Conflicts.SIBLINGS)
    judged = [
        record
        for record in objects
        if not record.final.is_hinted and not record.final.why_incomplete
    ]
    acked = sum(len(record.acknowledged_writes) for record in judged)
    numbers = {"keys": len(judged), "keys_left_out": len(objects) - len(judged)}
    writes = (write for record in judged for write in _lost(record))
    breaches = [
        Breach(f"{write.label} {_HOW_LOST[write.action]}", (write.index,)) for write in writes
    ]
    return RULE.judge(
        trial, acked, numbers, breaches=breaches, unknown=describe_unread_replicas(objects)
    )


def find_lost_writes(trial: Trial) -> frozenset[int]:
    """Indexes of all lost writes."""
    return frozenset(breach.operations[0] for breach in check(trial).breaches)


def _lost(record: KeyRecord) -> Iterator[Operation]:
    stored = record.surviving_writes
    order = record.causality
    replaced = order.possibly_before(stored | set(record.deletes))
    replaced_by_values = order.possibly_before(stored)
    for write in record.acknowledged_writes:
        if write.action is Action.PUT:
            is_lost = write.index not in stored and write.index not in replaced
        else:
            is_lost = (
                not record.final.tombstones
                and write.index not in replaced_by_values
                and not stored.isdisjoint(order.certain_ancestors(write.index))
            )
        if is_lost:
            yield write

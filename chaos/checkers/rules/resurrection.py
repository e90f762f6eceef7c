"""Checks that a deleted or replaced value is absent from the final state.

The sibling rule checks this for acknowledged writes. This rule also uses reads as evidence: a
client that read "deleted", or a later value, has observed that the earlier value is gone, even if
the request that removed it had an unknown outcome.
"""

from collections.abc import Iterator
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Operation, RequestOutcome, Trial
from chaos.checkers.support.objects import KeyRecord, describe_unread_replicas, key_histories

RULE: Final = Rule(
    "no deleted or overwritten value is resurrected",
    "overwritten value",
    is_safety=True,
    statement="with siblings, no deleted or overwritten value is resurrected",
)


def check(trial: Trial) -> RuleOutcome:
    """Look for deleted or replaced values in the final state of the buckets that keep siblings.

    Keys whose replicas had not converged are left out.
    """
    objects = key_histories(trial, Conflicts.SIBLINGS)
    judged = [record for record in objects if record.final.has_converged]
    # After a wipe, a read does not prove that an older value is gone: the newer value that it
    # showed may have been only on the wiped disk.
    is_shown_kept = not any(fault.kind == "wipe" for fault in trial.head.faults)
    gone = {record.place: _gone(record, is_shown_kept=is_shown_kept) for record in judged}
    numbers = {"keys": len(judged), "keys_left_out": len(objects) - len(judged)}
    breaches = [breach for record in judged for breach in _back(record, gone[record.place])]
    count = sum(map(len, gone.values()))
    return RULE.judge(
        trial, count, numbers, breaches=breaches, unknown=describe_unread_replicas(objects)
    )


def _gone(record: KeyRecord, *, is_shown_kept: bool) -> frozenset[int]:
    gone = record.causality.certainly_before(write.index for write in record.acknowledged_writes)
    return gone | record.causality.writes_seen_replaced() if is_shown_kept else gone


def _back(record: KeyRecord, gone: frozenset[int]) -> Iterator[Breach]:
    for text in record.final.texts:
        writers = record.writers_of(text)
        if not writers or not gone.issuperset(writers):
            continue
        write = record.operation(writers[0])
        after = _seen_gone(record, write)
        because = "" if after is None else f", although it was gone after {after.label}"
        evidence = (write.index,) if after is None else (write.index, after.index)
        yield Breach(f"the value of {write.label} reappeared in the final state{because}", evidence)


def _seen_gone(record: KeyRecord, write: Operation) -> Operation | None:
    """The first operation after which the write was known to be gone."""
    order = record.causality
    for operation in sorted(record.operations, key=lambda operation: operation.returned_s):
        if operation.outcome is not RequestOutcome.OK:
            continue
        if operation.is_write and write.index in order.certain_ancestors(operation.index):
            return operation
        is_shown = write.written in (operation.shown or ())
        if not is_shown and write.index in order.writes_certainly_in_context(operation.index):
            return operation
    return None

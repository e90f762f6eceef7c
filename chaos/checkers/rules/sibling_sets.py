"""Checks that a key's final siblings are exactly the writes that no other write replaced.

No current write may be missing, and no replaced, rejected or fabricated write may remain. A write
with an unknown outcome counts if it is stored.

A tombstone does not identify the delete that created it, and may have been collected. The rule
therefore requires only that a key has no more tombstones than deletes and, if it has a tombstone,
that the writes which all of its deletes replaced are gone.
"""

from collections.abc import Iterator
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Action, Trial
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.objects import KeyRecord, describe_unread_replicas, key_histories
from dynamo.core.reports.wording import pluralize

RULE: Final = Rule(
    "siblings are exactly the writes that were not overwritten", "key", is_safety=True
)


def check(trial: Trial) -> RuleOutcome:
    """Check each key's final siblings against its history, if its replicas had converged."""
    objects = key_histories(trial, Conflicts.SIBLINGS)
    judged = [record for record in objects if record.final.has_converged]
    most = max((len(record.final.texts) for record in judged), default=0)
    numbers = {"most_siblings_at_the_end": most, "keys_left_out": len(objects) - len(judged)}
    breaches = [breach for record in judged for breach in _wrong(record)]
    return RULE.judge(
        trial, len(judged), numbers, breaches=breaches, unknown=describe_unread_replicas(objects)
    )


def _wrong(record: KeyRecord) -> Iterator[Breach]:
    yield from _missing(record)
    yield from _surplus(record)
    if (tombstones := record.final.tombstones) > len(record.deletes):
        text = (
            f"{pluralize(tombstones, 'tombstone')} for {pluralize(len(record.deletes), 'delete')}"
        )
        yield Breach(f"{key_path(record.place)} has {text}", place=record.place, kind="tombstones")


def _missing(record: KeyRecord) -> Iterator[Breach]:
    stored = record.surviving_writes
    acked = {write.index for write in record.acknowledged_writes}
    # A delete whose outcome is unknown may have been applied, and its tombstone collected.
    replaced = record.causality.possibly_before(stored | acked | set(record.deletes))
    for write in record.acknowledged_writes:
        if write.action is Action.PUT and write.index not in stored | replaced:
            text = (
                f"{write.label} is missing from the final state, although it was never overwritten"
            )
            yield Breach(text, (write.index,), kind="missing")


def _surplus(record: KeyRecord) -> Iterator[Breach]:
    order = record.causality
    writers = {text: record.writers_of(text) for text in record.final.texts}
    replaced = order.certainly_before(write.index for write in record.acknowledged_writes)
    for of_text in writers.values():
        replaced |= order.certainly_before_all(of_text)
    if record.final.tombstones:
        replaced |= order.certainly_before_all(record.deletes)
    for text, of_text in writers.items():
        if of_text and replaced.issuperset(of_text):
            words = f"{record.operation(of_text[0]).label} is still a sibling in the final state"
            yield Breach(f"{words}, although it was overwritten", of_text, kind="replaced")
        elif not of_text:
            failed = record.causality.writers_of(text)
            who = record.operation(failed[0]).label if failed else repr(text[:60])
            kind = "refused" if failed else "unwritten"
            yield Breach(
                f"{who} is in {key_path(record.place)}, but was {kind}",
                failed,
                record.place,
                kind=kind,
            )

"""In the end, the siblings of a key are exactly the writes that no other write replaced.

No current write is missing, and no replaced, refused or invented one is kept. A write with an
unknown outcome counts if it is stored.

Tombstones do not name their delete, and are collected. So there must only be no more of them than
deletes, and what all deletes replaced must be gone.
"""

from collections.abc import Iterator
from typing import Final

from chaos.checkers.findings import RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Action, Trial
from chaos.checkers.support.messages import Breach, at, counted, ruled, told
from chaos.checkers.support.objects import ObjectHistory, histories, undumped

RULE: Final = "siblings are exactly the writes that nobody replaced"


def check(trial: Trial) -> RuleOutcome:
    """Compare each key with siblings to its history, if its replicas are equal."""
    objects = histories(trial, Conflicts.SIBLINGS)
    judged = [one for one in objects if one.ending.is_settled]
    most = max((len(one.ending.texts) for one in judged), default=0)
    kept = (
        f"{counted(len(judged), 'key')} ended with exactly the values that nobody had replaced,"
        f" at most {most} for a key"
    )
    if left_out := len(objects) - len(judged):
        kept += f"; left out: {counted(left_out, 'key')} whose replicas differ"
    return ruled(
        RULE,
        trial,
        is_safety=True,
        kept=kept,
        breaches=[breach for one in judged for breach in _wrong(one)],
        unknown=undumped(objects),
    )


def _wrong(one: ObjectHistory) -> Iterator[Breach]:
    yield from _missing(one)
    yield from _surplus(one)
    if one.ending.tombstones > len(one.deletes):
        yield Breach(
            f"{at(one.place)} has {counted(one.ending.tombstones, 'tombstone')} of"
            f" {counted(len(one.deletes), 'delete')}",
            place=one.place,
        )


def _missing(one: ObjectHistory) -> Iterator[Breach]:
    stored, acked = one.stored, {write.index for write in one.acked}
    # A delete whose outcome is unknown may have been applied, and its tombstone collected.
    replaced = one.causality.possibly_below(stored | acked | set(one.deletes))
    for write in one.acked:
        if write.action is Action.PUT and write.index not in stored | replaced:
            yield Breach(
                f"{told(write)} is missing in the end, though nobody replaced it",
                (write.index,),
            )


def _surplus(one: ObjectHistory) -> Iterator[Breach]:
    order = one.causality
    writers = {text: one.writers_of(text) for text in one.ending.texts}
    replaced = order.certainly_below(write.index for write in one.acked)
    for of_text in writers.values():
        replaced |= order.certainly_below_all(of_text)
    if one.ending.tombstones:
        replaced |= order.certainly_below_all(one.deletes)
    for text, of_text in writers.items():
        if of_text and replaced.issuperset(of_text):
            write = one.operation(of_text[0])
            yield Breach(
                f"{told(write)} is still a sibling in the end, though it was replaced", of_text
            )
        elif not of_text:
            failed = one.causality.writers_of(text)
            who = told(one.operation(failed[0])) if failed else repr(text[:60])
            why = "was refused" if failed else "was written by nobody"
            yield Breach(f"{who} is in {at(one.place)}, but {why}", failed, one.place)

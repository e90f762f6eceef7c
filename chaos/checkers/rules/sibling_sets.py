"""In the end, the siblings of a key are exactly the writes that no other write replaced.

No current write is missing, and no replaced, refused or invented one is kept. A write with an
unknown outcome counts if it is stored.

Tombstones do not name their delete, and are collected. So there must only be no more of them than
deletes, and what all deletes replaced must be gone.
"""

from collections.abc import Iterator
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Action, Trial
from chaos.checkers.support.messages import at, counted, told
from chaos.checkers.support.objects import ObjectHistory, histories, undumped

RULE: Final = Rule("siblings are exactly the writes that nobody replaced", "key", is_safety=True)


def check(trial: Trial) -> RuleOutcome:
    """Compare each key with siblings to its history, if its replicas are equal."""
    objects = histories(trial, Conflicts.SIBLINGS)
    judged = [one for one in objects if one.ending.is_settled]
    most = max((len(one.ending.texts) for one in judged), default=0)
    numbers = {"most_siblings": most, "keys_left_out": len(objects) - len(judged)}
    breaches = [breach for one in judged for breach in _wrong(one)]
    return RULE.judge(trial, len(judged), numbers, breaches=breaches, unknown=undumped(objects))


def _wrong(one: ObjectHistory) -> Iterator[Breach]:
    yield from _missing(one)
    yield from _surplus(one)
    if (tombstones := one.ending.tombstones) > len(one.deletes):
        said = f"{counted(tombstones, 'tombstone')} of {counted(len(one.deletes), 'delete')}"
        yield Breach(f"{at(one.place)} has {said}", place=one.place, kind="tombstones")


def _missing(one: ObjectHistory) -> Iterator[Breach]:
    stored, acked = one.stored, {write.index for write in one.acked}
    # A delete whose outcome is unknown may have been applied, and its tombstone collected.
    replaced = one.causality.possibly_below(stored | acked | set(one.deletes))
    for write in one.acked:
        if write.action is Action.PUT and write.index not in stored | replaced:
            said = f"{told(write)} is missing in the end, though nobody replaced it"
            yield Breach(said, (write.index,), kind="missing")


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
            said = f"{told(one.operation(of_text[0]))} is still a sibling in the end"
            yield Breach(f"{said}, though it was replaced", of_text, kind="replaced")
        elif not of_text:
            failed = one.causality.writers_of(text)
            who = told(one.operation(failed[0])) if failed else repr(text[:60])
            kind = "refused" if failed else "unwritten"
            yield Breach(
                f"{who} is in {at(one.place)}, but was {kind}", failed, one.place, kind=kind
            )

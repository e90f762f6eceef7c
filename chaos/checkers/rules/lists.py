"""Checks key listings and index queries, each as a strict read of every key with R + W > N.

A listing must include a key that has an acknowledged write which no delete can have removed. It
must omit a key whose values were all certainly replaced or deleted. Listings after a disk was lost
are not checked.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Action, KeyList, Operation, Trial
from chaos.checkers.support.objects import KeyRecord, key_histories
from chaos.checkers.support.spans import requests_before_disk_loss

RULE: Final = Rule(
    "a key listing contains exactly the existing keys, once each", "list", is_safety=True
)


def check(trial: Trial) -> RuleOutcome:
    """Check each key listing against the writes and deletes before and during it."""
    judged = requests_before_disk_loss(trial, trial.lists)
    objects = key_histories(trial, Conflicts.SIBLINGS)
    longest = max((len(listing.keys) for listing in judged), default=0)
    numbers = {
        "queries": sum(listing.is_query for listing in judged),
        "keys_in_the_longest": longest,
    }
    breaches = [breach for listing in judged for breach in _breaches(listing, objects)]
    return RULE.judge(trial, len(judged), numbers, breaches=breaches)


def _breaches(keys: KeyList, objects: Sequence[KeyRecord]) -> Iterator[Breach]:
    def breach(key: str, text: str, write: Operation | None = None) -> Breach:
        noun = "query" if keys.is_query else "list"
        which = f"the {noun} requested from {keys.node} at {keys.invoked_s:.3f} s"
        why = f", although {write.label} had been acknowledged" if write else ""
        evidence = (write.index,) if write else ()
        return Breach(
            f"{which} {text}{why}", evidence, (keys.bucket, key), keys.node, at_s=keys.invoked_s
        )

    times = Counter(keys.keys)
    for record in (record for record in objects if record.place[0] == keys.bucket):
        key = record.place[1]
        order = record.causality
        acked = [write for write in record.acknowledged_writes if write.returned_s < keys.invoked_s]
        begun = [write for write in record.writes if write.invoked_s <= keys.returned_s]
        if not (count := times.pop(key, 0)):
            deleted = order.possibly_before(w.index for w in begun if w.action is Action.DELETE)
            if alive := [w for w in acked if w.action is Action.PUT and w.index not in deleted]:
                yield breach(key, f"omits {key}", alive[-1])
        elif count > 1:
            yield breach(key, f"contains {key} {count} times")
        else:
            gone = order.certainly_before(write.index for write in acked)
            if gone.issuperset(w.index for w in begun if w.action is Action.PUT):
                yield breach(key, f"contains {key}", acked[-1] if acked else None)
    yield from (breach(key, f"contains {key}, which was never written") for key in times)

"""Records in a key's clock when the restore of one of its values began.

A restore reads a key and then writes it. A delete or touch that the read has missed, and that has
not seen the restored value either, is concurrent with that value, and would have no effect on it.
So the restore adds a *restore entry* for each value that it brings:

    actor      a hash of the value's dot
    counter    the cluster time after which deletes and touches apply to the value unseen

The entry has no values, and merges like any other. Every replica therefore derives the same result
in whichever order the writes arrive (`expiry/expiry_times.py`). The value itself is unchanged, so
it keeps the dot and the write time by which later restores recognize it.
"""

import hashlib
from typing import Final

from dynamo.core.encoding.codec import decode_value, is_tombstone
from dynamo.core.ids import ACTOR_BYTES, Actor, Dot
from dynamo.core.versioning.siblings import Context, Siblings

_PREFIX: Final = b"\xca\x9frs"


def restore_start_ms(state: Siblings, dot: Dot) -> int | None:
    """The time in the restore entry of a value, or None if it has none."""
    entry = state.entries.get(_actor_of(dot))
    return None if entry is None else entry[0]


def with_restore_entries(restored: Siblings, held: Siblings, start_ms: int) -> Siblings:
    """`restored` with an entry for each value that `held` has not seen."""
    seen = held.version_vector()
    new_dots = []
    for dot, value in restored.dots():
        if not is_tombstone(value):
            if dot.counter > seen.get(dot.actor, 0):
                new_dots.append(dot)
        elif not (tombstone := decode_value(value)).is_touch:
            # This delete already conflicts with a value, and that conflict stays visible.
            start_ms = max(start_ms, tombstone.modified_at_ms)
    return restored.supersede(dict.fromkeys(map(_actor_of, new_dots), start_ms))


def without_restore_entries(clock: Context) -> Context:
    """The entries of a clock that stand for writes."""
    return {actor: counter for actor, counter in clock.items() if not is_restore_entry(actor)}


def is_restore_entry(actor: Actor) -> bool:
    """Whether this is the actor of a restore entry."""
    return actor.startswith(_PREFIX)


def _actor_of(dot: Dot) -> Actor:
    name = dot.actor + dot.counter.to_bytes(8)
    return Actor(_PREFIX + hashlib.blake2b(name, digest_size=ACTOR_BYTES - len(_PREFIX)).digest())

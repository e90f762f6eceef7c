"""The default policy: a write replaces only values that its client read, or that were read for it.

    put or delete                 replaces                          is stored as
    with a context                what the context covers           a sibling of anything else
    without one (an overwrite)    what a read for it finds, and     see below
                                  what its coordinator holds

Overwrites that run at the same time have not read each other. Their clients want one value, so
they *compete by time*: a read shows all siblings, and only the newest competing overwrite. That is
safe only if wall clocks never decide between an overwrite and a later one, or across a partition.
Therefore, whatever its `r` and `w`:

1. An overwrite competes only if its read reached most primaries. It then waits for most primaries
   itself, so the read of the next overwrite finds it.
2. Any other overwrite is stored as a sibling, which loses nothing.
3. So is an overwrite in a shared bucket, since a majority in one region says nothing about another.
   It goes to the key's first primary, so that overwrites within a region replace each other.

One overwrite can still be cut off between its read and its write, and then competes with those on
the other side. So overwrites carry the cluster time, in which a wrong clock is outvoted.

Each write has one dot. Writing first, and again with a better context, would save the read, but a
delete between the two writes would be undone.

A value records how it was stored (`Value.policy`), and `conflicts.py` derives what a read shows.
"""

from dataclasses import replace
from typing import NamedTuple

from dynamo.core.encoding.codec import decode_value
from dynamo.core.expiry.expiry_times import context_covering_dots, newest_value_sort_key
from dynamo.core.quorums.quorum import WriteQuorum, majority
from dynamo.core.retries.cancellations import uncancelled_siblings
from dynamo.core.versioning.siblings import Context, Siblings


class OverwriteRead(NamedTuple):
    """What the read for an overwrite has found, and how many primaries answered it."""

    context: Context
    primaries: int


def competes_by_time(primaries: int, replicas: int, *, is_shared: bool) -> bool:
    """Whether an overwrite competes, if `primaries` of its key's `replicas` answered its read."""
    return primaries >= majority(replicas) and not is_shared


def quorum_of_competing_overwrite(quorum: WriteQuorum, replicas: int) -> WriteQuorum:
    """The quorum, made to wait for a majority. The write does not fail for lack of one."""
    if quorum.awaited_acks >= majority(replicas):
        return quorum
    return replace(quorum, preferred_acks=majority(replicas))


def context_of_beaten_overwrites(held: Siblings, context: Context) -> Context:
    """The overwrites in `held` that have lost to one which `context` covers.

    A write replaces these with their winner, so that a hidden value does not appear beside it.

    Raises:
        CodecError: a stored value is malformed.
    """
    values = [(dot, decode_value(encoded)) for dot, encoded in uncancelled_siblings(held)]
    competing = [
        entry for entry in values if not (entry[1].is_kept_as_sibling or entry[1].is_touch)
    ]
    seen = [entry for entry in competing if entry[0].counter <= context.get(entry[0].actor, 0)]
    if not seen:
        return {}
    winner = max(map(newest_value_sort_key, seen))
    return context_covering_dots(
        held, {entry[0] for entry in competing if newest_value_sort_key(entry) <= winner}
    )

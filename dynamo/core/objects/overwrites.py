"""The default policy: a write replaces only values that its client read, or that were read for it.

    put or delete                 replaces                          is stored as
    with a context                what the context covers           a sibling of anything else
    without one (an overwrite)    what a read for it finds, and     rules 1 to 3
                                  what its coordinator holds
    with a condition              what the condition was checked    rules 4 to 7
                                  against

Overwrites that run at the same time have not read each other. Their clients want one value, so
they *compete by time*: a read shows all siblings, and only the newest competing overwrite. That is
safe only if wall clocks never decide between an overwrite and a later one, or across a partition.
Therefore, whatever its `r` and `w`:

1. An overwrite competes only if its read reached most primaries. It then waits for most primaries
   itself, so the read of the next overwrite finds it.
2. Any other overwrite is stored as a sibling, which loses nothing.
3. In a shared bucket, a majority in one region says nothing about another. An overwrite there is a
   sibling that records its region, and competes only with the overwrites of that region.

One overwrite can still be cut off between its read and its write, and then competes with those on
the other side. So overwrites carry the cluster time, in which a wrong clock is outvoted.

A conditional write runs in a Paxos term, so of two that are concurrent, at most one succeeds. An
overwrite takes no part in that. But it does not depend on the old value, so it can always be
ordered after a conditional write that is concurrent with it:

4. A competing overwrite supersedes the conditional writes that it has not seen, if they began at
   most `OVERWRITE_WINDOW_MS` after it. For later ones it has arrived late, so it is their sibling.
5. It is a sibling of all of them once its coordinator has given up on a majority, or has seen its
   client leave (`late_writes.py`).
6. A conditional write supersedes those of earlier terms that it has not seen. None of them was
   acknowledged, or its read would have found them.
7. What a superseded write has replaced is lost with it. So rule 6 applies to a write only if a
   majority had the unconditional writes that it replaces. Shared buckets have none of these rules.

Each write has one dot. Writing first, and again with a better context, would save the read, but a
delete between the two writes would be undone.

A value records how it was stored (`Value.policy` and its provenance). `conflicts.py` and
`../conditional_order.py` derive what a read shows.
"""

from dataclasses import replace
from typing import NamedTuple

from dynamo.core.conditional_order import region_of_overwrite, supersedes_until_ms, yields_to
from dynamo.core.encoding.codec import decode_value, provenance_of
from dynamo.core.expiry.expiry_times import context_covering_dots, newest_value_sort_key
from dynamo.core.quorums.quorum import WriteQuorum, majority
from dynamo.core.retries.cancellations import uncancelled_siblings
from dynamo.core.versioning.siblings import Context, Siblings


class OverwriteRead(NamedTuple):
    """What the read for an overwrite has found, and how many primaries answered it."""

    context: Context
    primaries: int


def quorum_of_competing_overwrite(quorum: WriteQuorum, replicas: int) -> WriteQuorum:
    """The quorum, made to wait for a majority. The write does not fail for lack of one."""
    if quorum.awaited_acks >= majority(replicas):
        return quorum
    return replace(quorum, preferred_acks=majority(replicas))


def replaced_without_term(state: Siblings) -> Context:
    """The siblings that a majority must have before a conditional write replaces them (rule 7)."""
    return {
        actor: counter
        for actor, (counter, values) in state.entries.items()
        if any(provenance_of(value).term is None or region_of_overwrite(value) for value in values)
    }


def context_of_beaten_overwrites(held: Siblings, context: Context) -> Context:
    """The writes in `held` that have lost to an overwrite which `context` covers.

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
    beaten = {entry[0] for entry in competing if newest_value_sort_key(entry) <= winner}
    clock = held.version_vector()
    until_ms = max(supersedes_until_ms(dot, value, clock) for dot, value in seen)
    beaten.update(dot for dot, encoded in held.dots() if yields_to(encoded, until_ms))
    return context_covering_dots(held, beaten)

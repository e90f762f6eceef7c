"""Keeps a delayed write without a context from replacing what was written after it arrived.

Its client may have given up, and written a newer value or deleted the key through another node.
Such a write replaces values that its client has not seen at three points:

1. It replaces what its read finds. If the client has left by the end of that read, the write is
   rejected (`api/fairness/delayed_writes.py`). If the node cannot tell, `require_no_later_write`
   decides.
2. It replaces what its coordinator holds. The coordinator of a forwarded write cannot see the
   client, so it spares the later writes (`context_sparing_later_writes`).
3. It supersedes concurrent conditional writes (`overwrites.py`, rule 4). A coordinator that holds a
   later one returns the write (`require_no_conditional_write`). If the client is still waiting, the
   two writes are concurrent, and the client's node coordinates the overwrite itself.

These rules compare cluster times, so they miss a write that follows within the clocks' skew.
"""

from typing import Final

from dynamo.core.conditional_order import cut_off_entry
from dynamo.core.encoding.codec import provenance_of, write_and_expiry_times
from dynamo.core.expiry.expiry_times import context_covering_dots
from dynamo.core.ids import Actor, Dot
from dynamo.core.versioning.siblings import Context, Siblings, join_contexts
from dynamo.errors import Overloaded, Overtaken

FORWARDED_S_MAX: Final = 0.5
"""An overwrite that takes longer to reach its coordinator supersedes no conditional write.

The coordinator may have been frozen, and then lacks the writes that the client has made meanwhile.
"""

OVERTAKEN_MS_MIN: Final = 20
"""Writes that arrive within this time of each other race, and either may replace the other."""


def require_no_later_write(found: Siblings, arrived_ms: int) -> None:
    """Check what was read for a write whose client may have left.

    Raises:
        Overloaded: a value or tombstone was written after `arrived_ms`, in cluster time.
        CodecError: a stored value is malformed.
    """
    if any(write_and_expiry_times(value)[0] > arrived_ms for _, value in found.dots()):
        raise client_may_have_left()


def client_may_have_left() -> Overloaded:
    """The error for a write that would replace a later one, on behalf of an absent client."""
    return Overloaded(
        "the key was written again after this request arrived, and its client may have closed"
        " the connection; send it again, and keep the connection open until the response arrives"
    )


def context_sparing_later_writes(held: Siblings, value: bytes, context: Context) -> Context | None:
    """The context for an overwrite that other writes have overtaken on the way to its coordinator.

    It covers `context`, which is the result of the overwrite's read, and the earlier values in
    `held`. Returns None if no write has overtaken it.

    Raises:
        CodecError: a stored value is malformed.
    """
    unseen = [
        (Dot(actor, counter - age), encoded)
        for actor, (counter, live) in held.entries.items()
        if counter > context.get(actor, 0)
        for age, encoded in enumerate(live[: counter - context.get(actor, 0)])
    ]
    if not unseen:
        return None
    later_ms = write_and_expiry_times(value)[0] + OVERTAKEN_MS_MIN
    later = {dot for dot, encoded in unseen if write_and_expiry_times(encoded)[0] > later_ms}
    if not later:
        return None
    earlier = {dot for dot, _ in held.dots()} - later
    return join_contexts(context, context_covering_dots(held, earlier))


def require_no_conditional_write(state: Siblings) -> None:
    """Check the state that an overtaken overwrite would leave.

    Raises:
        Overtaken: the overwrite would supersede a conditional write that it has spared.
    """
    if any(provenance_of(value).yields_to_overwrites for _, value in state.dots()):
        raise Overtaken("a conditional write has overtaken this write; send it again")


def with_cut_off_mark(state: Siblings, actor: Actor) -> Siblings:
    """Keep the overwrite that `actor` has just made from superseding any conditional write."""
    counter, _ = state.entries[actor]
    return state.supersede(dict([cut_off_entry(Dot(actor, counter))]))

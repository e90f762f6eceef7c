"""Keeps a delayed write without a context from replacing what was written after its client left.

That client may have written a newer value or deleted the key through another node. While the client
waits, however, all other writes are concurrent with its own, which may therefore replace them. So
an overwrite is *dated* at a time when its client was waiting, and only the client's node may
advance that date. The overwrite replaces values that its client has not seen at three points:

1. It replaces what its read finds. If the client has left by the end of that read, the write is
   rejected (`api/fairness/delayed_writes.py`). If the node cannot tell, `require_no_later_write`
   decides.
2. It replaces what its coordinator holds. The coordinator of a forwarded write cannot see the
   client, so it spares the later writes (`context_sparing_later_writes`).
3. It supersedes concurrent conditional writes (`overwrites.py`, rule 4), unless its client's node
   coordinates it and sees the client leave (rule 5).

A coordinator *returns* the write, without storing it, if it holds a later conditional write or is
too late to know. The client's node then starts again at point 1, and coordinates the write itself.
A delay thus changes the coordinator, but never makes a sibling.

These rules compare cluster times, so they miss a write that follows within the clocks' skew.
"""

from typing import Final

from dynamo.core.conditional_order import region_of_overwrite
from dynamo.core.encoding.codec import policy_of, provenance_of, write_and_expiry_times
from dynamo.core.expiry.expiry_times import context_covering_dots
from dynamo.core.ids import Dot
from dynamo.core.values import Conflicts
from dynamo.core.versioning.siblings import Context, Siblings, join_contexts
from dynamo.errors import Overloaded, Overtaken

DATE_VALID_S: Final = 0.5
"""An overwrite that has waited for longer at one step needs its client's node to confirm it."""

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
    """The error for a write that could replace a later one, on behalf of an absent client."""
    return Overloaded(
        "the key may have been written again after this request arrived, and its client may have"
        " closed the connection; send it again, and do not close or half-close before the response"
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


def require_no_conditional_write(state: Siblings, overwrite: bytes) -> None:
    """Check the state that an overtaken overwrite would leave.

    Raises:
        Overtaken: it would supersede a conditional write that it has spared, or in a shared bucket
            become the sibling of one.
    """
    is_shared = region_of_overwrite(overwrite) is not None
    competes = policy_of(overwrite) is Conflicts.LATEST
    for _, value in state.dots():
        is_sibling = is_shared and region_of_overwrite(value) is None
        if is_sibling or (competes and provenance_of(value).yields_to_overwrites):
            raise Overtaken("a conditional write has overtaken this write; send it again")

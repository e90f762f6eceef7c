"""A touch changes the expiry of a key's values without rewriting them.

A touch that wrote a copy of the value would be concurrent with a simultaneous delete, and only wall
clocks could keep the copy from bringing the value back. So a touch is a sibling that names dots
(`expiry/expiry_times.py`). Once a write or delete has replaced those dots, it means nothing. Three
rules make sure that a value never loses its touch, which would restore its original expiry:

1. Only a primary that holds the values makes a touch. So a state or context that covers a touch
   also covers its values, and a write replaces both or neither.
2. A touch replaces the touches that its coordinator holds, and keeps their expiries for the values
   that it does not change.
3. Touches have an actor of their own, because replacing a dot replaces all earlier dots of its
   actor. After a key's tombstone was purged, touches take a new actor, so that their next dot does
   not cover a touch that a slower replica still holds.
"""

from dataclasses import replace

from dynamo.core.encoding.codec import (
    decode_value,
    encode_value,
    has_expiry_or_datatype,
    is_tombstone,
    provenance_of,
)
from dynamo.core.expiry.expiry_times import NEVER_MS, encode_expiry_times, values_with_expiry
from dynamo.core.ids import ACTOR_BYTES, Actor
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import TOUCH_TYPE, Value
from dynamo.core.versioning.siblings import Context, Siblings
from dynamo.errors import NotReady

_ACTORS = 256**ACTOR_BYTES


def make_touch_marker(expires_at_ms: int | None) -> Value:
    """The marker value that sets a key's expiry, or clears it if given None.

    The coordinator adds the dots of the affected values.
    """
    at_ms = NEVER_MS if expires_at_ms is None else expires_at_ms
    return Value(body=b"", content_type=TOUCH_TYPE, expires_at_ms=at_ms, deleted=True)


def is_touch(value: bytes) -> bool:
    """Whether an encoded value is a touch: a marker that changes the expiry of its siblings."""
    return has_expiry_or_datatype(value) and is_tombstone(value) and decode_value(value).is_touch


def state_after_touch(
    state: Siblings,
    actor: Actor,
    minted_count: int,
    touch: bytes,
    read: Context,
    conflicts: Conflicts,
    now_ms: int,
) -> Siblings:
    """The state after changing the expiry of the values that a read of `state` returns now.

    Args:
        state: what the coordinator holds.
        actor: mints the coordinator's dots.
        minted_count: see `Siblings.write`.
        touch: the new expiry, as `make_touch_marker` encodes it.
        read: the causal context of the read that preceded this change of expiry.
        conflicts: the bucket's policy.
        now_ms: the cluster time.

    Raises:
        NotReady: the coordinator lacks something that was read.
        CodecError: a stored value is malformed.
    """
    if not state.clock().has_seen(read):
        raise NotReady("the key's primaries have not received its latest value yet")
    asked = decode_value(touch)
    values = dict(values_with_expiry(state))
    shown = {dot for dot, value in visible_values(state, conflicts) if value.is_alive(now_ms)}
    instants = {
        dot: (asked if dot in shown else value).expires_at_ms or NEVER_MS
        for dot, value in values.items()
        if not value.deleted
    }
    # Name the origins of kept expiries too, so that the touch applies to concurrent updates.
    for dot, encoded in state.dots():
        if dot in shown and (origin := provenance_of(encoded).expiry_origin) is not None:
            instants.setdefault(origin, instants[dot])
    writers = {dot.actor for dot in values}
    touches = {
        toucher: seen for toucher, seen in state.version_vector().items() if toucher not in writers
    }
    # The time decides no conflict. It tells a roll-back that the key has changed since it began.
    made = encode_value(replace(asked, body=encode_expiry_times(instants), modified_at_ms=now_ms))
    return state.write(_touch_actor(state, actor, minted_count), made, touches, minted_count)


def _touch_actor(state: Siblings, actor: Actor, minted_count: int) -> Actor:
    """The separate actor with which this process writes the touches (TTL changes) of a key.

    As a number, it is `actor` plus the counter of that actor's first touch of the key.
    """
    own = int.from_bytes(actor)
    for known in state.entries:
        if 0 < (int.from_bytes(known) - own) % _ACTORS <= minted_count:
            return known
    return Actor(((own + minted_count + 1) % _ACTORS).to_bytes(ACTOR_BYTES))

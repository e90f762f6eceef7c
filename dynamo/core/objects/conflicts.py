"""Conflict policies: what a write replaces, and what a read returns.

    bucket property     a write replaces                               a read returns
    none                see `overwrites.py`                            all but beaten overwrites
    allow_mult=true     what the client's context covers               all siblings
    allow_mult=false    that, and all that its coordinator holds       the newest by wall clock
    last_write_wins     the same, and gets a later time than those     the newest

Dynamo (4.4) leaves conflicts to the client or to "last write wins" by time, and so does Riak.

Clients of the last two kinds of bucket seldom send contexts. If their writes replaced only what a
context covers, a thousand writes would leave a thousand values, of which one is returned. So a
write there replaces all that its coordinator holds. Values written through different coordinators
at the same time are all kept until the next write, and readers get the newest. Wall clocks decide
only between such concurrent writes.

`last_write_wins` promises more, however wrong the clocks are: if one write reached a replica after
another, it has the higher time. This is a hybrid logical clock (Kulkarni et al., "Logical Physical
Clocks", 2014) without its counter: times are whole milliseconds, and each write uses up at most
one.

Under every policy a write replaces what its context covers, even if the replica has not received
those values yet.

Properties can change, and nodes hear of that at different times. So whether a key is deleted must
follow from its state alone. For that, each value and tombstone records how it was stored:

* One that competes by time *beats* the older concurrent values: they are deleted or expire no later
  than it does (`expiry/expiry_times.py`). So the key is dead under every policy, and is collected
  as a whole.
* One that was stored as a sibling neither beats nor is beaten. If its bucket later shows only one
  value, that is the one which lives longest, and the newest of those.

For example, v is written on one side of a split, and the key is deleted later on the other side.
If both compete by time, the key is deleted. Otherwise it shows v. No later change of the properties
alters that. Nothing is written for it, so states merge as they always do.

A value without a recorded policy can be beaten. It hides other values only while its bucket shows
one value. So the values that a deleted or expired one hides are dropped when old data is opened,
and by the daily scan (`context_of_hidden_values`).
"""

import enum
import struct
from operator import itemgetter

from dynamo.core.datatypes.join import holds_datatype
from dynamo.core.datatypes.versions import cancelled_creations_of
from dynamo.core.encoding.codec import (
    clock_of,
    decode_clock,
    decode_siblings,
    decode_value,
    has_one_sibling,
    is_tombstone,
    with_write_and_expiry_times,
)
from dynamo.core.expiry.expiry_times import (
    context_covering_dots,
    dead_from_ms,
    newest_value_sort_key,
    values_with_expiry,
)
from dynamo.core.ids import Dot
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Context, Siblings, join_contexts
from dynamo.errors import CodecError


def apply_conflict_policy(
    held: Siblings, value: bytes, context: Context, conflicts: Conflicts
) -> tuple[bytes, Context]:
    """Apply a conflict policy to a write whose coordinator holds the siblings `held`.

    Returns the value to store, and a context that covers the siblings which it replaces. With
    `SIBLINGS`, those are only the ones that the client's `context` covers.

    Raises:
        CodecError: a stored value is malformed.
    """
    if conflicts is Conflicts.SIBLINGS:
        return value, context
    if conflicts is Conflicts.LAST_WRITE_WINS:
        value = _with_later_timestamp(held, value)
    return value, join_contexts(held.version_vector(), context)


def visible_values(state: Siblings, conflicts: Conflicts) -> list[tuple[Dot, Value]]:
    """The values that a read returns, tombstones included; in the same order on every node.

    Expired values are included too. If they were left out before the newest is chosen, an expiry
    would uncover the value that was hidden behind it.

    Raises:
        CodecError: a stored value is malformed.
    """
    if len(state.entries) == 1:
        [(actor, (counter, live))] = state.entries.items()
        if len(live) == 1:
            return [(Dot(actor, counter), decode_value(live[0]))]
    values = values_with_expiry(state)
    if len(values) < 2 or conflicts is Conflicts.SIBLINGS:
        return values
    rivals = [entry for entry in values if entry[1].is_kept_as_sibling]
    if others := [entry for entry in values if not entry[1].is_kept_as_sibling]:
        rivals.append(max(others, key=newest_value_sort_key))
    if conflicts is Conflicts.CAUSAL:
        return sorted(rivals, key=itemgetter(0))
    return [max(rivals, key=lambda entry: (dead_from_ms(entry[1]), newest_value_sort_key(entry)))]


def context_of_hidden_values(state: Siblings, conflicts: Conflicts, now_ms: int) -> Context:
    """If a key reads as deleted or expired, a context that covers the values which it hides.

    Tombstones, and values that were stored as siblings, are left out.

    Raises:
        CodecError: a stored value is malformed.
    """
    if len(state) < 2:
        return {}
    visible = dict(visible_values(state, conflicts))
    if any(value.is_alive(now_ms) for value in visible.values()):
        return {}
    others = [(dot, decode_value(encoded)) for dot, encoded in state.dots() if dot not in visible]
    hidden = {dot for dot, value in others if not (value.deleted or value.is_kept_as_sibling)}
    return context_covering_dots(state, hidden)


def context_of_completed_deletes(state: Siblings, *, may_be_counter: bool = False) -> Context:
    """The context for a put that has none, in a bucket with siblings.

    If `state` holds only tombstones, the put recreates the key and replaces them, so its result
    is the same as after their collection. The key's clock still covers the deleted values. A
    tombstone beside a value is a conflict, and stays. So does one that may hide or cancel a
    concurrent write, because replacing it would resurrect that write. If the key `may_be_counter`,
    that includes a tombstone with a clock, which removes the deleted increments from such a write.
    """
    for _, encoded in state.dots():
        try:
            if not is_tombstone(encoded):
                return {}
            value = decode_value(encoded)
        except (CodecError, IndexError, struct.error):  # a damaged sibling must not block the put
            return {}
        if value.is_touch or not value.is_kept_as_sibling or cancelled_creations_of(value):
            return {}
        if may_be_counter and value.datatype_state:
            return {}
    return state.version_vector()


def has_non_tombstone_value(state: Siblings) -> bool:
    """Whether any value of a state is not a tombstone.

    Raises:
        CodecError: a stored value is malformed.
    """
    return any(not decode_value(encoded).deleted for _, encoded in state.dots())


class Liveness(enum.Enum):
    """Whether a key is live, judged by one replica's siblings."""

    LIVE = "live"
    """A read returns a value, unless another replica holds only tombstones."""

    DEAD = "dead"
    """A read returns no value, unless another replica holds one."""

    UNSETTLED = "unsettled"
    """The result of a read depends on whether other replicas have replaced some of the siblings."""


def liveness_of(encoded: bytes, conflicts: Conflicts, now_ms: int) -> Liveness:
    """Whether the key of these encoded siblings is live at a cluster time.

    The result is `UNSETTLED` if reads return only the newest value and the siblings hold both a
    live and a dead one: a write with a slow wall clock may have replaced the newest one on another
    replica. Siblings of a data type are unsettled too, since each may have removed all entries of
    the others.

    Listing calls this for every key, so values are decoded only if there are several.

    Raises:
        CodecError: the siblings or a value are malformed.
    """
    if is_dead(encoded, now_ms):
        return Liveness.DEAD
    if has_one_sibling(encoded):
        return Liveness.LIVE
    clock = decode_clock(clock_of(encoded))
    values = sum(counter - gone for counter, gone in clock.entries.values())
    if values < 2:
        return Liveness.LIVE if values else Liveness.DEAD
    state = decode_siblings(encoded)
    if conflicts is Conflicts.SIBLINGS:
        return Liveness.UNSETTLED if holds_datatype(state) else Liveness.LIVE
    is_mixed = not all(value.is_alive(now_ms) for _, value in values_with_expiry(state))
    return Liveness.UNSETTLED if is_mixed else Liveness.LIVE


def _with_later_timestamp(state: Siblings, value: bytes) -> bytes:
    """`value` with a time later than that of any value in `state`."""
    if not len(state):
        return value
    newest_ms = max(decode_value(encoded).modified_at_ms for _, encoded in state.dots())
    decoded = decode_value(value)
    if decoded.modified_at_ms > newest_ms:
        return value
    return with_write_and_expiry_times(value, newest_ms + 1, decoded.expires_at_ms)

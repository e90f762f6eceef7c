"""Which writes a bucket without siblings hides, although no client meant to replace them.

A write without a context replaces every earlier value, as its client wants. So a write is silently
lost in only two cases, and in each one node counts the loss:

    a write's context does not cover the value that it replaces      its coordinator
    two versions meet, and neither coordinator had the other         the key's first primary

Example: two clients read x, and write y and z with its context. If the coordinator of z has y by
then, it counts y. Otherwise the first primary gets both, and counts the older one.
"""

from collections.abc import Callable

from dynamo.core.encoding.codec import alias_of, decode_value, is_tombstone
from dynamo.core.ids import Dot
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.retries.cancellations import earlier_attempts, uncancelled_siblings
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Context, Siblings


def values_hidden_by_write(
    held: Siblings, value: bytes, context: Context, cluster_ms: Callable[[], int]
) -> list[Value]:
    """The value that a write overwrites although its client has not read it, in a list; else [].

    Only the value that a read of `held` returns counts, and only if the write has a context.

    Raises:
        CodecError: a stored value is malformed.
    """
    unseen = held.supersede(context)
    if not (context and len(unseen)):
        return []
    unseen_dots = dict(unseen.dots()).keys() - earlier_attempts(unseen, alias_of(value))
    now_ms = cluster_ms()
    return [
        shown
        for dot, shown in visible_values(held, Conflicts.LATEST)
        if dot in unseen_dots and _is_loss(shown, now_ms, is_key_deleted=is_tombstone(value))
    ]


def values_hidden_by_merge(held: Siblings, merged: Siblings, now_ms: int) -> list[Value]:
    """The concurrent values that reads of `merged` hide, except those already hidden in `held`.

    Raises:
        CodecError: a stored value is malformed.
    """
    before = _hidden_values(held, now_ms)
    return [value for dot, value in _hidden_values(merged, now_ms).items() if dot not in before]


def _hidden_values(state: Siblings, now_ms: int) -> dict[Dot, Value]:
    shown = dict(visible_values(state, Conflicts.LATEST))
    is_key_deleted = all(value.deleted for value in shown.values())
    shown_aliases = {alias_of(value) for dot, value in state.dots() if dot in shown} - {None}
    others = {
        dot: decode_value(encoded)
        for dot, encoded in uncancelled_siblings(state)
        if dot not in shown and alias_of(encoded) not in shown_aliases
    }
    return {
        dot: value
        for dot, value in others.items()
        if _is_loss(value, now_ms, is_key_deleted=is_key_deleted)
    }


def _is_loss(hidden: Value, now_ms: int, *, is_key_deleted: bool) -> bool:
    """Whether hiding this value or tombstone loses a client's write.

    False for a touch, and for a data type, whose concurrent values are merged.
    """
    if hidden.datatype_state or hidden.is_touch:
        return False
    return not is_key_deleted if hidden.deleted else hidden.is_alive(now_ms)

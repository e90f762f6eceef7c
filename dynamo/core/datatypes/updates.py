"""An update of a key's state: join the siblings, apply the operations, write one value.

That value replaces exactly the siblings that were joined. A client's context only selects the
entries to remove: given to `Siblings.write`, it would drop siblings whose entries nobody joined.
"""

from typing import NamedTuple

from dynamo.core.codec import encode_value
from dynamo.core.datatypes.content import Content
from dynamo.core.datatypes.draft import Draft
from dynamo.core.datatypes.join import content_of, object_in, values_of
from dynamo.core.datatypes.operations import Delete, Result, Update, has_one_winner
from dynamo.core.datatypes.versions import Version, to_value
from dynamo.core.ids import Actor, Dot
from dynamo.core.siblings import Siblings
from dynamo.errors import BadRequest

MEMBERS_MAX = 10_000
"""Members and fields of one key, at all depths together. Each update sends the whole value."""

_MEMBER_BYTES_MIN = 4  # encoded


class Updated(NamedTuple):
    """What an update made of a state.

    Attributes:
        state: the same object as before if nothing changed.
        results: one for each operation.
        has_won: an operation with one winner succeeded, as far as this state can tell.
    """

    state: Siblings
    results: list[Result]
    has_won: bool = False


def state_after_update(
    state: Siblings, actor: Actor, floor: int, update: Update, now_ms: int, bytes_max: int
) -> Updated:
    """Apply an update at a replica that holds `state`.

    Args:
        state: what the replica holds, merged with what it has read from others.
        actor: mints the dot.
        floor: see `Siblings.write`.
        update: the operations.
        now_ms: the cluster's time.
        bytes_max: limit for the value, and for what all results tell together.

    Raises:
        BadRequest: the key would grow beyond a limit, or the results would be too large.
        CodecError: a stored value is malformed.
    """
    values, replaced = values_of(state), state.seen()
    dot = Dot(actor, max(replaced.get(actor, 0), floor) + 1)
    # No operation has joined a plain object, so only those that replace any kind may drop it.
    old = object_in(values, now_ms) or content_of(values, now_ms)
    draft = Draft(old, dot, now_ms, update.context)
    results, told_bytes, has_won = [], 0, False
    for operation in update.operations:
        result = draft.apply(operation)
        if result.refusal is not None and update.is_atomic:
            return Updated(state, [result] * len(update.operations))
        told_bytes += len(result.packed)
        if told_bytes > bytes_max:
            raise BadRequest(f"the answers of one update have at most {bytes_max} bytes")
        has_won = has_won or (result.number > 0 and has_one_winner(operation))
        results.append(result)
    # An expired value is deleted too: by another clock, or after a touch on its way, it is alive.
    if not draft.is_changed and (
        Delete() not in update.operations or all(before.deleted for before in values)
    ):
        return Updated(state, results)
    value = to_value(Version({**replaced, actor: dot.counter}, draft.content), now_ms)
    size = len(value.body)
    if size > bytes_max and size > sum(len(before.body) for before in values):
        raise BadRequest(f"the value would have {size} bytes, the most is {bytes_max}")
    if (
        size > MEMBERS_MAX * _MEMBER_BYTES_MIN
        and (members := _members(draft.content)) > MEMBERS_MAX
    ):
        _check_shrinks(members, content_of(values, now_ms))
    return Updated(state.write(actor, encode_value(value), replaced, floor), results, has_won)


def _check_shrinks(members: int, old: Content | None) -> None:
    """Concurrent adds can exceed the limit together. Such a key may change, but not grow."""
    if members > _members(old):
        raise BadRequest(
            f"the key would have {members} members and fields, the most is {MEMBERS_MAX};"
            " remove some, or spread them over several keys"
        )


def _members(content: Content | None) -> int:
    return 0 if content is None else sum(1 for _ in content.root.below())

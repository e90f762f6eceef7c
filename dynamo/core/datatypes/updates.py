"""An update of a key's state: join the siblings, apply the operations, write one value.

That value replaces exactly the siblings that were joined. A client's context only selects the
entries to remove: given to `Siblings.write`, it would drop siblings whose entries nobody joined.

The value keeps an expired life until it is *settled*: no update that extends it can be
acknowledged any more. To drop it sooner would let one node's view of the time delete it for all.

1. An update that extends a life is acknowledged only until `LATE_MS` after its old instant.
2. A life is settled by a read that began `SETTLED_MS` after that instant, by a majority of all
   clocks, and that finds every acknowledged update (`node/requests/` chooses the replicas).
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeAlias

from dynamo.core.codec import encode_value
from dynamo.core.datatypes.content import Content
from dynamo.core.datatypes.draft import Draft
from dynamo.core.datatypes.join import content_of, lives_of, object_in, values_of, versions_of
from dynamo.core.datatypes.operations import (
    Append,
    Confirm,
    Delete,
    Result,
    Script,
    Update,
    feature_of_level_3,
    has_one_winner,
)
from dynamo.core.datatypes.versions import LIVES_MAX, Version, first_expiry_ms, to_value
from dynamo.core.expiry import NEVER_MS
from dynamo.core.ids import Actor, Dot
from dynamo.core.siblings import Siblings
from dynamo.core.steps import Steps
from dynamo.core.values import Value
from dynamo.errors import BadRequest, NotReady

MEMBERS_MAX = 10_000
"""Members and fields of one key, at all depths together. Each update sends the whole value."""

APPENDED_BYTES_MAX = 2**30
"""The lengths after each `Append` of an update, together: each copies the whole string."""

RANKED_MAX = 2**19
"""The members before each `Trim` and `Pop` of an update, together: each looks at all of them."""

LATE_MS: Final = 500
SETTLED_MS: Final = 1000
"""The difference to `LATE_MS` allows for that between the times of two nodes."""

CLAIMED_MS: Final = 3000
"""A claim is acknowledged only so long after its read began. So one that a read finds pending
`SETTLED_MS` later has lost."""

_MEMBER_BYTES_MIN = 4  # encoded


RunScript: TypeAlias = Callable[[Script, Draft, Steps], Result]


class Moment(NamedTuple):
    """When an update is applied, as its coordinator knows it. Instants are of the cluster's time.

    Attributes:
        now_ms: TTLs count from here.
        read_at_ms: when the read before the update began. A key that has expired since then counts
            as alive, because that read may have missed an extension.
        settled_ms: lives that expired by then are settled.
        level: of the cluster.
    """

    now_ms: int
    read_at_ms: int
    settled_ms: int
    level: int


class Updated(NamedTuple):
    """What an update made of a state.

    Attributes:
        state: the same object as before if nothing changed.
        results: one for each operation.
        has_won: an operation with one winner succeeded, as far as this state can tell.
        confirm: what to write if it has really won; None if it has made no claim.
        due_ms: it extends a life or makes a claim, and must not be acknowledged after this instant.
    """

    state: Siblings
    results: list[Result]
    has_won: bool = False
    confirm: Confirm | None = None
    due_ms: int | None = None


def state_after_update(
    state: Siblings,
    actor: Actor,
    floor: int,
    update: Update,
    moment: Moment,
    bytes_max: int,
    run_script: RunScript | None = None,
) -> Updated:
    """Apply an update at a replica that holds `state`.

    Args:
        state: what the replica holds, merged with what it has read from others.
        actor: mints the dot.
        floor: see `Siblings.write`.
        update: the operations.
        moment: the time and the level.
        bytes_max: limit for the value, and for what all results tell together.
        run_script: applies a `Script`, which is refused without it.

    Raises:
        BadRequest: the key would grow beyond a limit, or the results would be too large.
        CodecError: a stored value is malformed.
    """
    values, replaced, now_ms = values_of(state), state.seen(), moment.now_ms
    dot = Dot(actor, max(replaced.get(actor, 0), floor) + 1)
    versions = versions_of(values)
    level = max([moment.level, *(one.level for one in versions)])  # others may know it first
    if level < 3 and any(map(feature_of_level_3, update.operations)):
        level = 3  # the node that was asked knows it
    expired = lives_of(versions, now_ms)
    old = expired.pop() if expired and moment.read_at_ms < expired[-1].end_ms else None
    # No operation has joined a plain object, so only those that replace any kind may drop it.
    old = object_in(values, now_ms) or old
    old_at_ms = old.expires_at_ms if old else None
    draft = Draft(old, expired, dot, now_ms, update.context, level, moment.read_at_ms)
    results, told_bytes, copied_bytes, has_won = [], 0, 0, False
    work = Steps()
    for operation in update.operations:
        if type(operation) is not Script:
            result = draft.apply(operation)
        elif run_script is not None and level >= 3:
            result = run_script(operation, draft, work)
        else:
            raise NotReady("this node does not know yet that the cluster runs scripts")
        if result.refusal is not None and update.is_atomic:
            return Updated(state, [result] * len(update.operations))
        told_bytes += len(result.packed)
        if told_bytes > bytes_max:
            raise BadRequest(f"the answers of one update have at most {bytes_max} bytes")
        copied_bytes += result.number if type(operation) is Append else 0
        if copied_bytes > max(APPENDED_BYTES_MAX, bytes_max):
            raise BadRequest("too many appends to a long string at once; join their texts")
        if draft.ranked > RANKED_MAX:
            raise BadRequest("too many pops or ranges of a large key at once; send fewer")
        has_won = has_won or (result.number > 0 and has_one_winner(operation))
        results.append(result)
    # A delete always leaves a tombstone, also of values of which nothing is shown.
    if not draft.is_changed and (
        Delete() not in update.operations or all(before.deleted for before in values)
    ):
        return Updated(state, results)
    seen, new = {**replaced, actor: dot.counter}, draft.content
    current = [] if new is None else [new]
    kept = _unsettled(draft.expired, moment.settled_ms) if level >= 3 else []
    value = to_value(Version(seen, kept + current, level), now_ms)
    if kept and len(value.body) > bytes_max:
        value = to_value(Version(seen, current, level), now_ms)
    _check_size(value, new, values, now_ms, bytes_max)
    due_ms = None
    if new is old and new is not None and old_at_ms is not None and old_at_ms < new.end_ms:
        due_ms = old_at_ms + LATE_MS
    confirm = Confirm(*dot, new.expires_at_ms) if new and draft.has_claims else None
    if confirm is not None:
        due_ms = min(due_ms or NEVER_MS, moment.read_at_ms + CLAIMED_MS)
    after = state.write(actor, encode_value(value), replaced, floor)
    return Updated(after, results, has_won and update.confirms, confirm, due_ms)


def expires_by(state: Siblings, at_ms: float) -> bool:
    """Whether anything in a state expires by this instant, or has expired. Joins nothing.

    Raises:
        CodecError: a stored value is malformed.
    """
    instants = map(first_expiry_ms, values_of(state))
    return any(instant is not None and instant <= at_ms for instant in instants)


def _unsettled(expired: list[Content], settled_ms: int) -> list[Content]:
    """Of too many, the oldest stays: it is the one that the other side of a split has too."""
    kept = [life for life in expired if life.end_ms > settled_ms]
    return kept if len(kept) < LIVES_MAX else [kept[0], *kept[2 - LIVES_MAX :]]


def _check_size(
    value: Value, content: Content | None, before: Sequence[Value], now_ms: int, bytes_max: int
) -> None:
    """Concurrent updates can exceed a limit together. Such a key may change, but not grow."""
    size = len(value.body)
    if size > bytes_max and size > sum(len(one.body) for one in before):
        raise BadRequest(f"the value would have {size} bytes, the most is {bytes_max}")
    if size <= MEMBERS_MAX * _MEMBER_BYTES_MIN or (members := _members(content)) <= MEMBERS_MAX:
        return
    if members > _members(content_of(before, now_ms)):
        raise BadRequest(
            f"the key would have {members} members and fields, the most is {MEMBERS_MAX};"
            " remove some, or spread them over several keys"
        )


def _members(content: Content | None) -> int:
    return 0 if content is None else sum(1 for _ in content.root.below())

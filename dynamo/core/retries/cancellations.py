"""How a retry cancels the earlier attempts of its write in an ordinary bucket.

A retry cannot replace an earlier attempt by its dot, which only the failed coordinator may know. So
each attempt also stores an *alias*: a dot made of a hash of the idempotency key and the attempt
number. Attempt n adds (hash, n - 1) to the key's clock, and reads hide every value whose alias the
clock covers. Clocks only grow, so an attempt stays cancelled however late it arrives, even after
the retry itself has been replaced.

A network partition can let two *copies* of one attempt be stored. They have the same alias. A
coordinator replaces the copies that it holds, and reads return only one of any that remain.
"""

from collections.abc import Callable, Collection
from typing import Final

from dynamo.core.encoding.codec import alias_of, decode_value, is_tombstone
from dynamo.core.ids import Dot
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Context, Encoded, Siblings, join_contexts
from dynamo.errors import AttemptRejected, OutcomeUnknown

CLOCK_ENTRIES_MAX: Final = 200
"""Retries do not enlarge a clock beyond this size, so that its context still fits in a header."""

DATATYPE_RETRY = "the deletion of a data type cannot be retried"


def is_retry(alias: Dot | None) -> bool:
    """Whether the write with this alias has earlier attempts to cancel."""
    return alias is not None and alias.counter > 1


def reject_datatype_retry(alias: Dot | None) -> None:
    """Raise `AttemptRejected` for a retry. Data type updates store no alias to cancel them by."""
    if is_retry(alias):
        raise AttemptRejected(DATATYPE_RETRY)


def context_of_attempt(held: Siblings, alias: Dot, context: Context) -> Context:
    """Extend the context of a write so that it cancels the write's earlier attempts.

    Raises:
        AttemptRejected: this attempt is already cancelled, or the key's clock is full.
    """
    clock = join_contexts(held.version_vector(), context)
    if clock.get(alias.actor, 0) >= alias.counter:
        raise AttemptRejected("a later attempt of this write has already arrived")
    if not is_retry(alias):
        return context
    if alias.actor not in clock and len(clock) >= CLOCK_ENTRIES_MAX:
        raise AttemptRejected(
            f"the key's vector clock has {len(clock)} entries, but a retry requires fewer than"
            f" {CLOCK_ENTRIES_MAX}"
        )
    return join_contexts(context, {alias.actor: alias.counter - 1})


def earlier_attempts(state: Siblings, alias: Dot | None) -> set[Dot]:
    """The dots of the stored values from earlier attempts, or from copies of this attempt."""
    if alias is None:
        return set()
    covered = {alias.actor: alias.counter}
    return {dot for dot, value in state.dots() if _is_cancelled(value, covered)}


def may_have_taken_effect(state: Siblings, alias: Dot | None) -> bool:
    """Whether this attempt is a retry, or the key has a record of its write."""
    if alias is None:
        return False
    is_recorded = alias.actor in state.version_vector() or bool(earlier_attempts(state, alias))
    return is_recorded or is_retry(alias)


def require_only_earlier_attempts(
    state: Siblings, shown: Collection[Dot], alias: Dot | None
) -> None:
    """Check that a write's condition fails only because the key shows its own earlier attempts.

    Raises:
        AttemptRejected: another write is visible, which may have followed an earlier attempt.
        OutcomeUnknown: the same for a copy of attempt 1, which a client would repeat with a new
            idempotency key if it were rejected.
    """
    earlier = earlier_attempts(state, alias)
    if not (shown and earlier.issuperset(shown)):
        error = OutcomeUnknown if earlier and not is_retry(alias) else AttemptRejected
        raise error("the condition does not hold now, but may have for an earlier attempt")


def without_copies(
    state: Siblings,
    values: list[tuple[Dot, Value]],
    rank: Callable[[tuple[Dot, Value]], tuple[object, ...]],
) -> list[tuple[Dot, Value]]:
    """Filter decoded values of `state`, keeping only the highest-ranked copy of each attempt."""
    aliases = {dot: alias for dot, value in state.dots() if (alias := alias_of(value))}
    if len(set(aliases.values())) == len(aliases):
        return values
    # Compare the contents too, so that a reused idempotency key does not hide a conflict.
    best = {
        (aliases.get(dot, dot), value.deleted, value.body, value.datatype_state): dot
        for dot, value in sorted(values, key=rank)
    }
    kept = set(best.values())
    return [(dot, value) for dot, value in values if dot in kept]


def uncancelled_siblings(state: Siblings) -> list[tuple[Dot, Encoded]]:
    """The siblings without cancelled attempts, unless that would leave no value or tombstone.

    That can happen if two late attempts overwrite each other's retries.
    """
    siblings = state.dots()
    if len(siblings) < 2 or not any(alias_of(value) for _, value in siblings):
        return siblings
    clock = state.version_vector()
    left = [(dot, value) for dot, value in siblings if not _is_cancelled(value, clock)]
    if all(is_tombstone(value) and decode_value(value).is_touch for _, value in left):
        return siblings
    return left


def _is_cancelled(value: Encoded, clock: Context) -> bool:
    return (alias := alias_of(value)) is not None and clock.get(alias.actor, 0) >= alias.counter

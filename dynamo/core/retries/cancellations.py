"""How a retry cancels the earlier attempts of its write in an ordinary bucket.

A retry cannot replace an earlier attempt by its dot, which only the failed coordinator may know. So
each attempt also stores an *alias*: a dot made of a hash of the idempotency key and the attempt
number. Attempt n adds (hash, n - 1) to the key's clock, and reads hide every value whose alias the
clock covers. Clocks only grow, so an attempt stays cancelled however late it arrives, even after
the retry itself has been replaced.
"""

from collections.abc import Collection
from typing import Final

from dynamo.core.encoding.codec import alias_of, decode_value, is_tombstone
from dynamo.core.ids import Dot
from dynamo.core.versioning.siblings import Context, Encoded, Siblings, join_contexts
from dynamo.errors import AttemptRejected

CLOCK_ENTRIES_MAX: Final = 200
"""Retries do not enlarge a clock beyond this size, so that its context still fits in a header."""


def is_retry(alias: Dot | None) -> bool:
    """Whether the write with this alias has earlier attempts to cancel."""
    return alias is not None and alias.counter > 1


def reject_datatype_retry(alias: Dot | None) -> None:
    """Raise `AttemptRejected` for a retry. Data type updates store no alias to cancel them by."""
    if is_retry(alias):
        raise AttemptRejected("the deletion of a data type cannot be retried")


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
    """The dots of the stored values that the write with this alias cancels."""
    if alias is None:
        return set()
    covered = {alias.actor: alias.counter - 1}
    return {dot for dot, value in state.dots() if _is_cancelled(value, covered)}


def require_only_earlier_attempts(
    state: Siblings, shown: Collection[Dot], alias: Dot | None
) -> None:
    """Check that a retry's condition fails only because the key shows its own earlier attempts.

    Raises:
        AttemptRejected: another write is visible, which may have followed an earlier attempt.
    """
    if not (shown and earlier_attempts(state, alias).issuperset(shown)):
        raise AttemptRejected(
            "the condition does not hold now, but may have for an earlier attempt"
        )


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

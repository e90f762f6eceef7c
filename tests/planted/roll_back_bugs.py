"""Planted bugs in how `dynamo restore` keeps later changes."""

from dynamo.core.dumps import roll_back
from dynamo.core.expiry import expiry_times
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.features.dumps.rules import decisions, unfinished
from tests.planted.replacing import replaced


def replaces_later_writes():
    """A repeated request replaces what clients have written since the roll-back began."""

    def wrong(right):
        return lambda old, live, _before_ms, **how: right(old, live, NEVER_MS, **how)

    return replaced(decisions, "judge_roll_back", wrong)


def covers_unread_writes():
    """The context also covers the next writes of each actor."""

    def wrong(right):
        def write(values, seen, *more):
            return right(values, {actor: at + 10**6 for actor, at in seen.items()}, *more)

        return write

    return replaced(roll_back, "_state_after_write", wrong)


def outlives_unread_deletes():
    """A rolled-back value is an ordinary sibling of a later delete."""
    return replaced(expiry_times, "_is_rolled_back", lambda _right: lambda *_: False)


def omits_restore_entries():
    """A restored value is an ordinary sibling of a later delete or touch."""
    return replaced(decisions, "with_restore_entries", lambda _right: lambda state, *_: state)


def forgets_interruption():
    """The command after an interruption begins a new roll-back."""
    return replaced(unfinished.RestoreRecord, "began_ms", lambda _right: None)

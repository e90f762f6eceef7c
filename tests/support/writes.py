"""Writes to a key's state, as its coordinator makes them."""

from dynamo.core.ids import Actor
from dynamo.core.objects.conflicts import apply_conflict_policy
from dynamo.core.values import Conflicts
from dynamo.core.versioning.siblings import Context, Siblings


def state_after_write(
    state: Siblings,
    actor: Actor,
    minted_count: int,
    value: bytes,
    context: Context,
    conflicts: Conflicts,
) -> Siblings:
    """The state after a write through a replica that holds `state`."""
    value, context = apply_conflict_policy(state, value, context, conflicts)
    return state.write(actor, value, context, minted_count)

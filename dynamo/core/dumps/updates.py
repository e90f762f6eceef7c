"""Restores or rolls back a data type in an update, at its key's coordinator."""

from msgspec.structs import replace

from dynamo.core.datatypes.operations import MergeDumped, Result, Touch, Update
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.datatypes.updates import UpdateOutcome, state_after_update
from dynamo.core.dumps.restoring import DecodedState, replace_with_dumped, restore_key
from dynamo.core.dumps.roll_back import judge_roll_back
from dynamo.core.dumps.verdicts import OUTCOMES
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import Actor
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.versioning.siblings import Siblings


def state_after_restore(
    held: Siblings,
    actor: Actor,
    minted_count: int,
    given: MergeDumped,
    update_context: UpdateContext,
    bytes_max: int,
) -> UpdateOutcome:
    """Restore one key as an update: apply `restore_key`, and then `state_after_update`.

    A linearizable update writes the result as one value with an ordering stamp. So that value is
    never merged with a concurrent write, even if the update fails and reaches only one replica.
    """
    if given.roll_back_ms is not None:
        return _state_after_roll_back(held, actor, minted_count, given, update_context, bytes_max)
    outcome, state = restore_key(
        decode_siblings(given.state),
        held,
        Conflicts.SIBLINGS,
        update_context.read_at_ms,
        update_context.workspace,
        is_own=given.is_own,
        undelete=given.undelete,
        replace=given.replace,
        before_ms=given.before_ms,
    )
    is_restored = outcome == "restored"
    if is_restored and update_context.stamping is not None:
        update_context = update_context._replace(
            stamping=replace(update_context.stamping, base=b"")
        )
    updated = state_after_update(
        state or held, actor, minted_count, Update(()), update_context, bytes_max
    )
    return updated._replace(
        results=[Result(reason=outcome)], is_changed=updated.is_changed or is_restored
    )


def _state_after_roll_back(
    held: Siblings,
    actor: Actor,
    minted_count: int,
    given: MergeDumped,
    update_context: UpdateContext,
    bytes_max: int,
) -> UpdateOutcome:
    """Roll back a data type in an ordered update. The result's `reason` is the verdict."""
    assert given.roll_back_ms is not None, "the caller has checked it"
    dumped = decode_siblings(given.state)
    old, live = (
        DecodedState.of(
            state, Conflicts.SIBLINGS, update_context.read_at_ms, update_context.workspace
        )
        for state in (dumped, held)
    )
    verdict = judge_roll_back(old, live, given.roll_back_ms, undelete=given.undelete)
    update = Update(())
    if OUTCOMES[verdict] == "restored":
        if update_context.stamping is None or old.content is None:
            verdict = "unordered"
        else:
            held = replace_with_dumped(dumped, held)
            # Setting the expiry counts as a change of the content, for WATCH and later restores.
            update = Update((Touch(old.content.expires_at_ms),))
    updated = state_after_update(held, actor, minted_count, update, update_context, bytes_max)
    return updated._replace(results=[Result(reason=verdict)], due_ms=None)

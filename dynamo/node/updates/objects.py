"""Applies the updates whose one operation is on a plain object (`docs/design/conditions.md`).

In a consistent bucket they are ordered (`core/consistent_buckets.py`). In any other bucket the
operation is a conditional put or delete. Its coordinator checks and writes without yielding, and
its own copy has the writes that it has decided before (`last_winners.py`). So of several racing
writes, only the first finds its condition true.
"""

from msgspec.structs import replace

from dynamo.core import consistent_buckets
from dynamo.core.conditional_order import term_entry
from dynamo.core.datatypes.join import content_of, decoded_siblings_of, holds_datatype
from dynamo.core.datatypes.operations import (
    CheckObject,
    Delete,
    ObjectOperation,
    ObjectResult,
    ReadResult,
    RecordFailure,
    ReplaceObject,
    Update,
)
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.datatypes.updates import RunScript, UpdateOutcome, state_after_update
from dynamo.core.encoding.codec import (
    NO_PROVENANCE,
    alias_of,
    decode_value,
    encode_siblings,
    is_tombstone,
    provenance_of,
    with_provenance,
)
from dynamo.core.ids import Actor
from dynamo.core.objects.deletes import has_delete_target
from dynamo.core.objects.hidden_writes import values_hidden_by_write
from dynamo.core.objects.kept_attributes import live_versions
from dynamo.core.objects.leases import (
    as_loaded_value,
    is_encoded_lease,
    leased_at_ms,
    without_values,
)
from dynamo.core.objects.overwrites import replaced_without_term
from dynamo.core.objects.views import ObjectView, object_view_of
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.retries.cancellations import (
    may_have_taken_effect,
    reject_datatype_retry,
    require_only_earlier_attempts,
)
from dynamo.core.versioning.conditions import find_mismatch
from dynamo.core.versioning.siblings import Context, Siblings, join_contexts
from dynamo.errors import BadRequest
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.writes.version_generator import PutChange, VersionGenerator
from dynamo.node.updates.handover import CoordinatorHandover
from dynamo.node.updates.last_winners import LastConditionalWrites
from dynamo.node.updates.paxos_steps import NeedsWriteBack, has_majority
from dynamo.node.updates.request import AnyUpdateRequest
from dynamo.node.updates.rivals import RivalCoordinators


class ObjectUpdater:
    """Computes the state of a key after an `ObjectOperation`."""

    def __init__(
        self,
        view: ClusterView,
        versions: VersionGenerator,
        winners: LastConditionalWrites,
        handover: CoordinatorHandover,
        rivals: RivalCoordinators,
        siblings_bytes_max: int,
    ) -> None:
        self._view = view
        self._versions = versions
        self._winners = winners
        self._handover = handover
        self._rivals = rivals
        self._bytes_max = siblings_bytes_max

    def apply(
        self,
        request: AnyUpdateRequest,
        before: Siblings,
        actor: Actor,
        minted_count: int,
        update_context: UpdateContext,
    ) -> UpdateOutcome:
        """Apply the request's operation to `before`, the merge of its read and the local copy.

        Raises:
            BadRequest: the key would have too many siblings, or too large ones.
            BallotTooLow: `before` lacks the key's last conditional write, the key has moved, or
                another coordinator has claimed it.
            OutcomeUnknown: a copy of the write may have been applied already.
            StaleEpoch: the key of a forwarded write has moved.
            QuorumError: only stand-ins say that the key is absent, and its bucket has no siblings.
        """
        operation = request.object_operation
        assert operation is not None, "the caller has checked it"
        if len(request.change.operations) > 1:
            raise BadRequest("an object update must contain exactly one operation")
        if type(operation) is ReplaceObject:
            if request.forwarded is not None:
                decode_value(operation.value)  # raises if a peer has sent a malformed value
            if not operation.is_ordered:
                return self._replace(
                    request, operation, before, actor, minted_count, update_context
                )
            if operation.keep is not None:
                operation = self._with_kept_attributes(operation, before, update_context.now_ms)
        return consistent_buckets.state_after_operation(
            before, actor, minted_count, operation, update_context
        )

    def apply_in_step(
        self,
        before: Siblings,
        actor: Actor,
        minted_count: int,
        update: Update,
        update_context: UpdateContext,
        *,
        run_script: RunScript | None,
    ) -> UpdateOutcome:
        """The `ApplyUpdate` with which a transaction's steps change a consistent bucket's key."""
        operation: ObjectOperation | None
        match update.operations:
            case []:
                operation = None
            case [ReplaceObject() as write]:
                decode_value(write.value)  # raises if a peer has sent a malformed value
                operation = self._with_kept_attributes(write, before, update_context.now_ms)
            case [CheckObject() | RecordFailure() as other]:
                operation = other
            case _:
                raise BadRequest("a transaction can only put, delete or check an object, once")
        return consistent_buckets.state_after_step(
            before, actor, minted_count, operation, update_context
        )

    def _with_kept_attributes(
        self, write: ReplaceObject, before: Siblings, now_ms: int
    ) -> ReplaceObject:
        if write.keep is None:
            return write
        versions = live_versions(before, Conflicts.LATEST, now_ms)
        value, _ = self._versions.keep_attributes(write.value, write.keep, versions, before)
        return replace(write, value=with_provenance(value, NO_PROVENANCE))

    def _replace(
        self,
        request: AnyUpdateRequest,
        operation: ReplaceObject,
        before: Siblings,
        actor: Actor,
        minted_count: int,
        update_context: UpdateContext,
    ) -> UpdateOutcome:
        """Check the condition of an unordered put or delete, and write if it holds."""
        request.attempt.hidden = ()
        self._handover.require_current_route(request)
        self._rivals.require_no_new_claim(request)
        self._winners.require_last_write_seen(request, before)
        view = _client_view(request, operation, before, update_context)
        mismatch = find_mismatch(operation.condition, view.as_resource_state())
        alias = alias_of(operation.value)
        is_repeated = may_have_taken_effect(before, alias)
        if is_repeated and mismatch is not None:
            require_only_earlier_attempts(before, dict(view.values), alias)
            mismatch = None
        result = ObjectResult(view.exists, mismatch, view.is_from_stand_ins)
        if mismatch is not None:
            return UpdateOutcome(before, [result.to_result()])
        view.refuse_if_absence_unconfirmed(operation.conflicts)
        deletes = is_tombstone(operation.value)
        leased_ms = None if view.exists else leased_at_ms(before)
        if deletes and is_encoded_lease(operation.value):
            after = before
            if leased_ms is None:
                after = before.write(actor, operation.value, {}, minted_count)
            result.state = encode_siblings(without_values(after, operation.value))
            return UpdateOutcome(after, [result.to_result()], is_changed=after is not before)
        if (
            deletes
            and operation.context is None
            and not is_repeated
            and not (update_context.deletes_win or has_delete_target(before))
        ):
            return UpdateOutcome(before, [result.to_result()])
        replaced, spares_siblings = _choose_replaced_writes(
            request, operation, before, update_context, exists=view.exists, deletes=deletes
        )
        if deletes and (
            update_context.deletes_win or update_context.is_ordered or holds_datatype(before)
        ):
            reject_datatype_retry(alias)
            update = Update((Delete(),), dict(replaced) if spares_siblings else None)
            deleted = state_after_update(
                before, actor, minted_count, update, update_context, self._bytes_max
            )
            return deleted._replace(results=[result.to_result()])
        conflicts = operation.conflicts
        if conflicts is not Conflicts.SIBLINGS and not spares_siblings:
            replaced = join_contexts(replaced, request.known or {})
        value = operation.value
        if leased_ms is not None and operation.condition.if_not_modified and not deletes:
            value = as_loaded_value(value, conflicts, leased_ms)
        if operation.keep is not None:
            versions = [entry for entry in view.values if not entry[1].deleted]
            value, result.expires_at_ms = self._versions.keep_attributes(
                value, operation.keep, versions, before
            )
        if self._is_ordered(request) and not before.supersede(replaced):
            value, replaced = _placed_in_order(request, value, conflicts, before, replaced)
        # With the default policy, `replaced` already covers all that the write may replace.
        put = PutChange(
            request.encoded,
            value,
            replaced,
            conflicts,
            is_blind=conflicts is not Conflicts.CAUSAL,
        )
        after = self._versions.state_after_put(put, before, actor, minted_count)
        if operation.returns_state and len(state := encode_siblings(after)) <= self._bytes_max:
            result.state = state
        return UpdateOutcome(after, [result.to_result()], is_changed=True)

    def _is_ordered(self, request: AnyUpdateRequest) -> bool:
        """Whether rules 4 to 7 in `core/objects/overwrites.py` apply to a conditional write."""
        shared_prefixes = self._view.regions.region_config.prefixes
        return request.attempt.term is not None and not request.encoded.startswith(shared_prefixes)


def _placed_in_order(
    request: AnyUpdateRequest,
    value: bytes,
    conflicts: Conflicts,
    before: Siblings,
    replaced: Context,
) -> tuple[bytes, Context]:
    """Record in a conditional write, and in its context, which writes supersede which.

    Raises:
        NeedsWriteBack: a majority may lack a write that it would replace. If that is still so after
            one write-back, no later term supersedes the write, so that a busy key makes progress.
    """
    term = term_entry(request.attempt.stamp, replaced)
    unordered = replaced_without_term(before)
    is_safe = not unordered or has_majority(request, before, unordered)
    if not is_safe and request.attempt.replicated_version is None:
        raise NeedsWriteBack(before)
    provenance = replace(
        provenance_of(value),
        yields_to_overwrites=conflicts is Conflicts.CAUSAL,
        term=term if is_safe else None,
    )
    return with_provenance(value, provenance), {**replaced, term.actor: term.counter}


def _client_view(
    request: AnyUpdateRequest,
    operation: ReplaceObject,
    before: Siblings,
    update_context: UpdateContext,
) -> ObjectView:
    """The key as a GET would show it, which is what the condition is checked against."""
    now_ms = update_context.now_ms
    joined = None
    # Only its chunks show whether a large collection is empty.
    if (workspace := update_context.workspace) is not None:
        joined = ReadResult(content_of(decoded_siblings_of(before), now_ms, workspace))
    return object_view_of(
        before, operation.conflicts, lambda: now_ms, by_stand_ins=not request.primaries, seen=joined
    )


def _choose_replaced_writes(
    request: AnyUpdateRequest,
    operation: ReplaceObject,
    before: Siblings,
    update_context: UpdateContext,
    *,
    exists: bool,
    deletes: bool,
) -> tuple[Context, bool]:
    """Return the context that a write replaces, and whether it keeps unseen values as siblings.

    The write replaces the values that its condition was checked against, so timestamps never decide
    between it and them. The exception is a condition such as `If-Match: *`, which says nothing of
    values outside the client's context. With `allow_mult` those values stay, and by default they
    stay if the write has a context. Otherwise they are replaced unseen, which
    `request.attempt.hidden` may record.
    """
    context = operation.context
    may_miss_values = exists and not (
        operation.condition.requires_exact_version or (deletes and context is None)
    )
    spares_siblings = may_miss_values and (
        operation.conflicts is Conflicts.SIBLINGS
        or (operation.conflicts is Conflicts.CAUSAL and context is not None)
    )
    if may_miss_values and context and operation.conflicts is Conflicts.LATEST:
        seen = join_contexts(context, request.known or {})
        request.attempt.hidden = values_hidden_by_write(
            before, operation.value, seen, lambda: update_context.now_ms
        )
    replaced = join_contexts(context or {}, {} if spares_siblings else before.version_vector())
    return replaced, spares_siblings

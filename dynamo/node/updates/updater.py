"""The coordinator's work on an update: extra reads, applying it, confirming a conditional write.

`update.py` has the order of these steps, and the reasons for them.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache, partial
from typing import Final

from dynamo.core.buckets.property_settings import REDIS_TYPE, SCRIPTS_BUCKET, SLOTS_TYPE
from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.chunks.workspace import ChunkWorkspace
from dynamo.core.datatypes import locks, updates
from dynamo.core.datatypes.operations import (
    TRANSACTION_STEPS,
    Delete,
    GroupUpdate,
    Remove,
    ReplaceObject,
    Update,
    allows_only_one_winner,
    makes_no_members,
    may_set_expiry_time,
)
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.dumps.updates import state_after_restore
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.ids import TAG_BYTE, Actor, generation_of
from dynamo.core.quorums.quorum import (
    ReadQuorum,
    WriteQuorum,
    are_strict_majority_quorums,
    majority,
)
from dynamo.core.regions.region_config import Share
from dynamo.core.retries.ledger import retry_window_ms
from dynamo.core.versioning.siblings import Siblings, join_contexts
from dynamo.errors import (
    DynamoError,
    OutcomeUnknown,
    QuorumError,
    RequestError,
    TimeoutWithCause,
)
from dynamo.node.collections.workspaces import ChunkWorkspaceProvider
from dynamo.node.context import NodeContext
from dynamo.node.feature import FeatureHooks
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.paxos.modes import UpdateMode, UpdateModeSelector
from dynamo.node.paxos.terms import TermRegistry
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.key_request import make_extra_read
from dynamo.node.requests.phases import HAS_READ
from dynamo.node.updates import paxos_steps
from dynamo.node.updates.lock_guard import LockGuard
from dynamo.node.updates.objects import ObjectUpdater
from dynamo.node.updates.request import AnyUpdateRequest, UpdateAttempt

SETTLING_S_MAX: Final = 0.25
"""The timeout for reading all primaries to confirm an expiry. A timeout fails no update."""


def quorums_for_update(
    update: Update, read: ReadQuorum, write: WriteQuorum
) -> tuple[ReadQuorum, WriteQuorum]:
    """The quorums that an update needs, given those that its client has asked for."""
    for only in update.operations[:1]:
        if type(only) is ReplaceObject and not only.is_ordered:  # it reads as a get does
            return _as_get(read, only.notfound_ok, only.basic_quorum), write
    if any(map(allows_only_one_winner, update.operations)):
        read, write = _with_majorities(read, write)
    if read.sloppy or not read.notfound_ok:
        read = _for_update(read)
    return read, write


@lru_cache(maxsize=64)
def _as_get(read: ReadQuorum, notfound_ok: bool, basic_quorum: bool) -> ReadQuorum:
    return replace(read, notfound_ok=notfound_ok, basic_quorum=basic_quorum)


@lru_cache(maxsize=64)
def _for_update(read: ReadQuorum) -> ReadQuorum:
    """Adapt a read quorum for an update: "not found" counts as an answer.

    In a sloppy quorum, the answers of nodes that are being rebuilt count too.
    """
    return replace(read, notfound_ok=True, counts_rebuilding=read.sloppy)


@lru_cache(maxsize=64)
def _with_majorities(read: ReadQuorum, write: WriteQuorum) -> tuple[ReadQuorum, WriteQuorum]:
    count = majority(write.n)
    return replace(read, pr=max(read.pr, count)), replace(write, pw=max(write.pw, count))


def records_exact_resets(
    view: ClusterView, key: bytes, read: ReadQuorum, write: WriteQuorum
) -> bool:
    """Whether a counter reset of this encoded key records exactly the increments that it saw.

    It does if the update's read can miss acknowledged updates: in a shared bucket, or without
    majority quorums.
    """
    region_config = view.regions.region_config
    is_shared = bool(region_config.prefixes) and region_config.share_of(key) is not None
    return is_shared or not are_strict_majority_quorums(read, write)


class Updater:
    """Applies the updates that this node coordinates."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        replica: Replica,
        modes: UpdateModeSelector,
        terms: TermRegistry,
        workspaces: ChunkWorkspaceProvider,
        hooks: FeatureHooks,
        objects: ObjectUpdater,
        lock_guard: LockGuard,
    ) -> None:
        self._clock_s = ctx.clock_s
        self._cluster_name = ctx.cluster.name
        self._stragglers_s_max = ctx.cluster.stragglers_s_max
        self._retry_window_ms = retry_window_ms(ctx.cluster.stragglers_s_max)
        self._siblings_bytes_max = ctx.config.siblings_bytes_max
        self._view = view
        self._time = time
        self._replica = replica
        self._modes = modes
        self._terms = terms
        self._workspaces = workspaces
        self._hooks = hooks
        self._objects = objects
        self._lock_guard = lock_guard
        self._last_read_s = 0.0

    def record_read_start(self, request: AnyUpdateRequest) -> None:
        """Note the epoch, and set the times that depend on when an update's read starts.

        These are the deadline for sending its state, the first estimate of a round trip, and the
        times up to which expiries are final and other regions have confirmed updates.
        """
        request.attempt.sends_until_s = self._clock_s() + self._stragglers_s_max
        request.attempt.round_trip_s = self._last_read_s
        request.attempt.read_epoch = self._view.ring.epoch
        if not request.mode.is_stamped:
            passed_ms = self._time.majority_lower_bound_ms() - updates.SETTLED_MS
            request.attempt.settled_ms = self._view.regions.expiries_final_until_ms(
                request.encoded, passed_ms
            )
        request.attempt.confirmed_ms = self._view.regions.confirmed_until_ms(request.encoded)

    def should_confirm_expiry(self, request: AnyUpdateRequest) -> bool:
        """Whether an update should read all primaries (`confirm_expiry`), to drop expired data.

        Unless the quorums are strict majorities, only a read of all primaries proves that no
        replica has extended the TTL of the expired data.
        """
        if are_strict_majority_quorums(request.read, request.write):
            return False
        primaries = self._view.preference_list(request.encoded, request.write.n).primaries
        if self._view.reachable.issuperset(primaries) and updates.has_droppable_data(
            request.state, request.attempt.settled_ms, request.attempt.confirmed_ms
        ):
            return True
        request.attempt.settled_ms = 0
        return False

    async def confirm_expiry(self, request: AnyUpdateRequest, until_s: float) -> None:
        """Read all primaries, to prove that no TTL was extended, and merge into `request.state`.

        If the read fails, the update treats no expiry as final.
        """
        n = min(
            request.read.n,
            len(self._view.preference_list(request.encoded, request.write.n).primaries),
        )
        until_s = min(until_s, self._clock_s() + SETTLING_S_MAX)
        try:
            request.state = request.state.merge(
                await make_extra_read(
                    request, replace(request.read, r=n, pr=n), until_s, is_optional=True
                )
            )
        except RequestError:
            request.attempt.settled_ms = 0

    async def read_all_if_incomplete(self, request: AnyUpdateRequest, until_s: float) -> None:
        """Read all reachable replicas, if the quorum read missed writes that the client saw.

        If those writes are still not found, a removal whose context names them fails. Any other
        operation goes on, and counts as concurrent with them.
        """
        update = request.change
        share = self._view.regions.region_config.share_of(request.encoded)
        sparing = (Remove,) if share and share.deletes_win else (Remove, Delete)
        removes = update.context and any(
            type(operation) in sparing for operation in update.operations
        )
        needed = (update.context or {}) if removes else {}
        required_context = join_contexts(request.known or {}, needed)
        if not required_context or request.state.clock().has_seen(required_context):
            return
        reachable = len(
            self._view.route(request.encoded, request.write.n, sloppy=request.write.sloppy).slots
        )
        everywhere = replace(request.read, r=min(reachable, request.read.n))
        request.holders = 0
        with suppress(QuorumError):
            request.state = request.state.merge(await make_extra_read(request, everywhere, until_s))
        if not request.state.clock().has_seen(needed):
            unseen = RequestError(
                "no reachable replica has seen this context; read the key again\n"
                "if that read lacks the items to remove, as it does on a side of a network"
                " partition without primaries, retry with this context after the partition heals"
            )
            unseen.definite = True
            raise unseen

    def apply(
        self, request: AnyUpdateRequest, held: Siblings, actor: Actor, minted_count: int
    ) -> Siblings:
        """Apply an update to the local copy `held` merged with its read. Returns the new state.

        This may be called twice for one update.
        """
        if request.members:
            request.require_no_member_cancelled()
        before = held.merge(request.state)
        regions = self._view.regions
        share = (
            regions.region_config.share_of(request.encoded)
            if regions.region_config.prefixes
            else None
        )
        update = request.change
        update_context = self._prepare(request, held, before, share)
        workspace = update_context.workspace
        stamping = update_context.stamping
        if workspace is not None:
            minted_count = self._dot_counter_base(
                workspace, before, (actor, minted_count, request.attempt.sends_until_s)
            )
        bytes_max = self._siblings_bytes_max
        is_step = update.operations and type(update.operations[0]) in TRANSACTION_STEPS
        if stamping is not None and not is_step and locks.has_any_lock(before):
            self._lock_guard.require_unlocked(request, before)
        if is_step:
            apply: locks.ApplyUpdate
            if request.key.bucket_type in (REDIS_TYPE, SLOTS_TYPE):
                apply = partial(
                    updates.state_after_update, before, actor, minted_count, bytes_max=bytes_max
                )
            else:
                apply = partial(self._objects.apply_in_step, before, actor, minted_count)
            updated = self._lock_guard.apply_step(request, before, update_context, apply)
        elif request.object_operation is not None:
            updated = self._objects.apply(request, before, actor, minted_count, update_context)
        elif (dumped := request.restore_operation) is not None:
            updated = state_after_restore(
                before, actor, minted_count, dumped, update_context, bytes_max
            )
        else:
            hooks = self._hooks
            run = hooks.run_script_in_group if type(update) is GroupUpdate else hooks.run_script
            updated = updates.state_after_update(
                before, actor, minted_count, update, update_context, bytes_max, run
            )
        if updated.is_stamped:
            self._require_time(request)
        if updated.has_won and share is not None:
            regions.check_conditional_writes(request.encoded)
        # An update that changed nothing need not be sent in two cases: it is ordered and a majority
        # holds what it read, or it is an unordered operation on a plain object, whose failed
        # condition is only a read.
        is_final = updated.state is before and (
            request.object_operation is not None if stamping is None else stamping.is_agreed
        )
        if request.attempt.check_space is not None and not is_final:
            after = updated.state if updated.planned_state is None else updated.planned_state
            made = (
                workspace.new_chunks_under(root_chunk_ids_in_siblings(after)) if workspace else {}
            )
            request.attempt.check_space(before, after, sum(map(len, made.values())))
        if workspace is not None and (workspace.made or workspace.has_resumed):
            self._workspaces.record_success(
                request.encoded, workspace, root_chunk_ids_in_siblings(updated.state)
            )
        request.attempt.updated = updated
        request.attempt.minted_by = actor if updated.is_changed else None
        request.attempt.is_final = is_final
        return updated.state

    def _prepare(
        self, request: AnyUpdateRequest, held: Siblings, before: Siblings, share: Share | None
    ) -> UpdateContext:
        """Collect an update's inputs, such as the time, the chunks and the ordering stamp."""
        time = self._time
        update = request.change
        has_flushes = self._view.generations.known or TAG_BYTE in request.encoded
        generation = self._generation_of(request.encoded) if has_flushes else 0
        needs_time = time.why_unsynchronised and (
            updates.has_data_expiring_by(before, NEVER_MS)
            or any(map(may_set_expiry_time, update.operations))
        )
        now_ms = time.synchronised_now_ms() if needs_time else time.now_ms()
        since_read_s = self._clock_s() - (request.attempt.sends_until_s - self._stragglers_s_max)
        workspace = self._workspace_for(request, update, held, before)
        stamping = (
            paxos_steps.assign_stamp(self._terms, request, before)
            if request.attempt.ballot
            else None
        )
        if stamping is not None:
            self._estimate_round_trip(request.attempt, since_read_s)
        needs_merge_metadata = stamping is None and records_exact_resets(
            self._view, request.encoded, request.read, request.write
        )
        properties = self._view.properties.properties_of(request.key[:2])
        compresses = properties is not None and properties.compression
        regions = self._view.regions
        may_be_copy = regions.may_be_copied(request.encoded)
        return UpdateContext(
            now_ms=now_ms,
            read_at_ms=now_ms - round(1000 * since_read_s),
            settled_ms=request.attempt.settled_ms,
            encoding=4 if needs_merge_metadata else 3,
            deletes_win=share is not None and share.deletes_win,
            is_remote=regions.is_actor_of_other_region,
            is_own=self._is_actor_of_this_region if may_be_copy else None,
            is_ordered=stamping is not None,
            stamping=stamping,
            workspace=workspace,
            generation=generation,
            compresses=compresses,
            retry_window_ms=self._retry_window_ms,
            confirmed_ms=NEVER_MS if share is None else request.attempt.confirmed_ms,
        )

    def _is_actor_of_this_region(self, actor: Actor) -> bool:
        members = self._view.membership.all_members()
        owners = (f"{self._cluster_name}/{member.node_id}" for member in members)
        return self._view.regions.is_actor_of_this_region(actor, owners)

    def _generation_of(self, key: bytes) -> int:
        """The generation (flush counter) in an encoded key.

        Raises a retryable error if the bucket was flushed after the key was encoded.
        """
        bucket, generation = generation_of(key)
        if (known := self._view.generations.known.get(bucket)) and generation < known.number:
            flushed = RequestError("the bucket was flushed during the request; try again")
            flushed.definite = True
            raise flushed
        return generation

    def _estimate_round_trip(self, attempt: UpdateAttempt, read_s: float) -> None:
        """Estimate the round-trip time from this update's read and the last read before it.

        The shorter of the two durations is used, so that a stall that has already ended does not
        cause updates to be refused.
        """
        if not attempt.is_read_timed:
            attempt.round_trip_s = min(attempt.round_trip_s, read_s)
            attempt.is_read_timed = True
            self._last_read_s = read_s

    def _require_time(self, request: AnyUpdateRequest) -> None:
        """Refuse an update whose answer would miss its deadline: a late pop would lose an element.

        A forwarded update needs a second round trip: half for the reply, and half because its
        deadline does not include the request's transit time to this node (`rpc/transit.py`).
        """
        needed_s = request.attempt.round_trip_s * (2 if request.forwarded else 1)
        if self._clock_s() + needed_s >= request.deadline_s:
            raise TimeoutWithCause("not enough time remained to store the update", definite=True)

    def _dot_counter_base(
        self, workspace: ChunkWorkspace, before: Siblings, own: tuple[Actor, int, float]
    ) -> int:
        """The counter after which an update of a large collection numbers its write (its dot).

        `own` has this attempt's actor, counter and send deadline. If an earlier attempt was
        continued in the background, its saved work has entries with that attempt's dot. So its
        counter is reused if no write has taken that dot since. Such a write would show in the key's
        clock, as no key is collected before that attempt's deadline.
        """
        if workspace.minted is not None:
            actor, minted_count, until_s = workspace.minted
            if (
                actor == own[0]
                and before.version_vector().get(actor, 0) <= minted_count
                and self._clock_s() < until_s
            ):
                return minted_count
        workspace.minted = own
        return own[1]

    def _workspace_for(
        self, request: AnyUpdateRequest, update: Update, held: Siblings, before: Siblings
    ) -> ChunkWorkspace | None:
        """The view of the key's chunks that an update works on.

        Returns None if the key has no chunks and the update makes no members, as with most strings.
        """
        if all(map(makes_no_members, update.operations)) and not root_chunk_ids_in_siblings(before):
            return None
        refusal = ""
        if request.write.sloppy:
            refusal = (
                "larger keys cannot be stored on stand-ins (set the bucket's sloppy_quorum to"
                " false)"
            )
        elif request.key[:2] == SCRIPTS_BUCKET:
            refusal = "stored scripts must remain in insertion order"
        workspace = self._workspaces.workspace_for_update(request.encoded, refusal)
        # An update may pause and save its progress only if this node has the key and free space.
        has_key = not held.is_empty or before.is_empty
        workspace.pauses_commands = (
            request.attempt.pauses_left > 0 and has_key and self._replica.has_free_space
        )
        return workspace

    async def confirm_conditional_write(
        self, request: AnyUpdateRequest, write: Callable[[AnyUpdateRequest], Awaitable[None]]
    ) -> None:
        """Check that no write in this region raced with a conditional write, and mark it as won."""
        won = request.attempt.updated
        sends_until_s = self._clock_s() + self._stragglers_s_max
        assert won is not None, "it has won"

        def check_alone(state: Siblings) -> None:
            known = won.state.version_vector()
            unseen = (
                actor
                for actor, counter in state.version_vector().items()
                if counter > known.get(actor, 0)
            )
            if any(
                actor != request.attempt.minted_by
                and not self._view.regions.is_actor_of_other_region(actor)
                for actor in unseen
            ):
                raise OutcomeUnknown("another node wrote the key concurrently")

        try:
            check_alone(found := await make_extra_read(request, request.read, request.deadline_s))
            # If the cluster began to order updates during this write, check again with a ballot.
            if not request.attempt.ballot and self._modes.conditional_writes_need_term(request.key):
                fenced = request.make_follow_up_update(Update(()))
                fenced.mode = UpdateMode.CLAIM
                check_alone(await fenced)
            if won.confirm is not None:
                second = request.make_follow_up_update(Update((won.confirm,)))
                second.state = found
                second.phase = HAS_READ
                second.attempt = UpdateAttempt(
                    sends_until_s=sends_until_s, confirmed_ms=request.attempt.confirmed_ms
                )
                await write(second)
                # If the second write found nothing to confirm, a rival may have replaced the first.
                if second.attempt.minted_by is None and second.attempt.updated is not None:
                    check_alone(second.attempt.updated.state)
        except DynamoError as error:
            raise OutcomeUnknown(
                f"the update was stored but could not be confirmed: {error}"
            ) from error

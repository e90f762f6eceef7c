"""Extends the get/put coordinator with requests that handle data types: update, touch, delete."""

import asyncio
from contextlib import suppress
from operator import attrgetter
from typing import Final, NamedTuple

from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.datatypes.join import content_of, decoded_siblings_of, holds_datatype
from dynamo.core.datatypes.operations import (
    Delete,
    ObjectOperation,
    Result,
    Update,
    is_single_winner_write,
    touch_with_remaining_ttl,
)
from dynamo.core.datatypes.versions import DatatypeVersion, encode_version
from dynamo.core.encoding.codec import decode_clock, encode_siblings
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import Bucket, Key
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.objects.deletes import DeleteAction, DeletePolicy, choose_delete
from dynamo.core.objects.touches import make_touch_marker
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.quorums.replication import NORMAL_REPLICATION, Replication
from dynamo.core.retries.attempts import Attempt
from dynamo.core.retries.cancellations import DATATYPE_RETRY
from dynamo.core.versioning.siblings import Context, DottedVersionVector
from dynamo.errors import AttemptRejected, DynamoError, NotReady, RequestError
from dynamo.node.calls import call
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.paxos.modes import UpdateModeSelector
from dynamo.node.peers.senders import Senders
from dynamo.node.requests.batcher import Batcher
from dynamo.node.requests.coordinator import Coordinator
from dynamo.node.requests.key_request import AnyKeyRequest, AnyWriteRequest
from dynamo.node.requests.observers import RequestObservers
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.writes.delete import DeleteResult, DeleteSteps, Deletion
from dynamo.node.requests.writes.put import PutSteps
from dynamo.node.requests.writes.writer import Writer
from dynamo.node.updates.groups import UpdateGrouper
from dynamo.node.updates.late_attempts import LateAttemptGuard
from dynamo.node.updates.request import AnyUpdateRequest, UpdateRequest
from dynamo.node.updates.update import UpdateSteps
from dynamo.node.updates.updater import quorums_for_update, records_exact_resets
from dynamo.rpc.messages.replicas import ReplicaPut

TOUCH_PAUSES_S: Final = (0.005, 0.03, 0.2)
"""The pauses between the attempts of a touch, which changes only a key's expiry.

An attempt fails if its coordinator lacks the newest value. That value soon arrives, by a write in
flight or by the read repair that follows the touch's read.
"""

_WITH_COUNTERS: Final = ("counter", "map")


class AppliedUpdate(NamedTuple):
    """An update that met its quorum, with a result for each operation and the encoded clock."""

    acks: int
    results: list[Result]
    clock: bytes

    def version_vector(self) -> Context:
        """The version vector of the key after the update."""
        return {actor: counter for actor, (counter, _) in decode_clock(self.clock).entries.items()}


class TouchResult(NamedTuple):
    """The result of changing an object's expiry. Truthy if a value got the new expiry.

    Attributes:
        left_ms: the time until that expiry, which `api/` fills in; None for never.
    """

    was_there: bool
    replication: Replication = NORMAL_REPLICATION
    left_ms: int | None = None

    def __bool__(self) -> bool:
        return self.was_there


class DataTypeCoordinator(Coordinator):
    """Coordinates all requests of this node's clients on single keys."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        modes: UpdateModeSelector,
        batcher: Batcher,
        writer: Writer,
        puts: PutSteps,
        updates: UpdateSteps,
        groups: UpdateGrouper,
        observers: RequestObservers,
        senders: Senders,
    ) -> None:
        super().__init__(ctx, view, time, batcher, puts, observers, self._encode_if_served)
        self.groups = groups
        self._ctx = ctx
        self._send = senders.send
        self._regions = view.regions
        self.late_attempts = LateAttemptGuard(ctx, view, time)
        self._modes = modes
        self._update_steps = updates
        self._delete_steps = DeleteSteps(
            ctx, view, time, writer, observers, senders.stragglers, self.encode_key
        )

    def _encode_if_served(self, key: Key) -> bytes:
        """Encode a key. Raises `NotReady` while this region does not serve its bucket."""
        encoded = self._view.generations.encode_key(key)
        if self._regions.region_config.not_yet_served_prefixes or self._regions.fenced:
            self._regions.check_bucket_is_served(encoded)
        return encoded

    def update(
        self,
        key: Key,
        update: Update,
        read: ReadQuorum,
        write: WriteQuorum,
        scope: RequestScope,
        *,
        needs_first_primary: bool = False,
    ) -> UpdateRequest[AppliedUpdate]:
        """Apply operations to a data type; `update.py` has the steps.

        Raises:
            OutcomeUnknown: as for `put`, or a conditional write (such as SET NX) met a concurrent
                write.
            RequestError: as for `get` and `put`, or no replica has seen the update's context.
        """
        encoded = self.encode_key(key)
        until_s = self._clock_s() + scope.timeout_s
        if self._regions.region_config.prefixes and any(
            is_single_winner_write(operation) for operation in update.operations
        ):
            self._regions.check_conditional_writes(encoded)
        modes = self._modes
        if (ordered := modes.ordered.get(key[:2])) is not None and write.n != ordered.n_val:
            # These quorums are for another n_val. An ordered database needs quorums of all
            # replicas.
            read = ordered.read_quorum()
            write = ordered.write_quorum()
        read, write = quorums_for_update(update, read, write)
        request = UpdateRequest(
            self._begin,
            _applied_update,
            key,
            encoded,
            until_s,
            scope.trace,
            scope.session,
            read,
            write=write,
            first_step_began_s=scope.grace_start_s,
            steps=self._update_steps,
            change=update,
        )
        if update.operations and isinstance(first := update.operations[0], ObjectOperation):
            request.object_operation = first
            needs_first_primary = True
            request.probes_coordinator = write.sloppy
        request.mode = modes.mode_of(key, update, read, write)
        request.may_bypass_stragglers = not request.is_unfenced_conditional_write
        request.needs_first_primary = needs_first_primary or request.mode.needs_term
        session = scope.session
        request.known = session.context_with_session_dots(encoded, {}) if session else None
        return request

    async def touch(
        self,
        key: Key,
        expires_at_ms: int | None,
        read: ReadQuorum,
        write: WriteQuorum,
        conflicts: Conflicts,
        scope: RequestScope,
    ) -> TouchResult:
        """Set the expiry of a key's values; None for never.

        The key is read, and then a primary writes the new expiry (`core/objects/touches.py`).

        Raises:
            NotReady: no primary that can be reached holds the key's newest value. The request had
                no effect (`definite`).
            RequestError: as for `get` and `put`.
        """
        sure_ms = self._time.synchronised_now_ms
        deadline_s = self._clock_s() + scope.timeout_s
        scope = scope.with_grace_started(self._ctx.stopwatch_s())
        pauses_s = list(TOUCH_PAUSES_S)
        update = Update((touch_with_remaining_ttl(expires_at_ms, sure_ms()),))
        while True:
            scope = scope.with_timeout(deadline_s - self._clock_s())
            reading = self.get(key, read, scope)
            reading.decides_change = conflicts is not Conflicts.SIBLINGS
            reading.precedes_write = True
            state = await reading
            scope = scope.with_grace_moved(reading.first_step_began_s)
            now_ms = sure_ms()
            if not any(value.is_alive(now_ms) for _, value in visible_values(state, conflicts)):
                replication = Replication(is_from_stand_ins=not reading.primaries)
                return TouchResult(was_there=False, replication=replication)
            # A touch refers to values by their dots, and each update of a data type replaces those.
            # So the expiry of a data type is changed by an update.
            if holds_datatype(state):
                scope = scope.with_timeout(deadline_s - self._clock_s())
                updating = self.update(key, update, read, write, scope)
                _, [result], _ = await updating
                if result.refusal is None:
                    return _touch_result(reading, updating, was_there=bool(result.number))
            marker = make_touch_marker(expires_at_ms)
            try:
                scope = scope.with_timeout(deadline_s - self._clock_s())
                putting = self.put(
                    key, marker, state.context(), write, conflicts, scope, return_state=True
                )
                state = await putting.with_result(attrgetter("state"))
            except NotReady:
                if not pauses_s or self._clock_s() + pauses_s[0] >= deadline_s:
                    raise
                await self._update_own_copy(reading, deadline_s)
                await asyncio.sleep(pauses_s.pop(0))
            else:  # the values may have been deleted or have expired since the read
                values = [value for _, value in visible_values(state, conflicts)]
                is_set = any(not v.deleted and v.expires_at_ms == expires_at_ms for v in values)
                return _touch_result(reading, putting, was_there=is_set)

    async def _update_own_copy(self, reading: AnyKeyRequest, deadline_s: float) -> None:
        """Store what a read has found, if this node is a primary of its key.

        Read repair would first wait for the primaries that do not respond.
        """
        me = self._ctx.me
        # An older state could have been deleted and collected since (`tombstones/collector.py`).
        is_fresh = self._ctx.stopwatch_s() - reading.began_s < self._ctx.cluster.stragglers_s_max
        if is_fresh and me in self._view.preference_list(reading.encoded, reading.read.n).primaries:
            request = ReplicaPut(reading.encoded, encode_siblings(reading.state), "")
            timeout_s = min(self._ctx.config.replica_timeout_s, deadline_s - self._clock_s())
            with suppress(DynamoError):
                await call(self._send, me, request, timeout_s)

    async def delete(
        self,
        key: Key,
        context: Context | None,
        read: ReadQuorum,
        write: WriteQuorum,
        conflicts: Conflicts,
        scope: RequestScope,
        *,
        datatype: str = "",
        attempt: Attempt | None = None,
    ) -> DeleteResult:
        """Store a tombstone for the versions in `context`; without one, for all that a read finds.

        `requests/writes/delete.py` has the steps for a plain object. `datatype` is that of the key,
        if its bucket or the client's context tells.

        Raises:
            RequestError: as for `get` and `put`.
        """
        steps = self._delete_steps
        deadline_s = self._clock_s() + scope.timeout_s
        encoded = self.encode_key(key)
        scope = scope.with_grace_started(self._ctx.stopwatch_s())
        deletion = Deletion(key, context, read, write, conflicts, attempt, scope, deadline_s)
        share = self._regions.region_config.share_of(encoded)

        # The siblings of a data type are merged, so a concurrent update would keep the deleted
        # entries alive. To remove them, the delete must record the dots that it has seen.
        seen = None
        if context is None:
            await steps.read(self, deletion)
            state = deletion.state
            if attempt is not None:
                self.late_attempts.check(Bucket(*key[:2]), attempt)
            if deletion.found.has_target and holds_datatype(state):
                deletion.found.holds_datatype = True
                seen = state.version_vector()
        else:
            deletion.found.has_target = True
            # The key is not read, so assume that it holds a data type if its bucket allows one.
            if conflicts is Conflicts.SIBLINGS:
                seen = await self._put_steps.expand_context(encoded, context, write, deadline_s)
        deletion.found.has_seen_dots = bool(seen)

        policy = DeletePolicy(
            deletes_win=share is not None and share.deletes_win,
            is_typed=bool(datatype),
            is_redis=key.bucket_type == REDIS_TYPE,
            is_ordered=key[:2] in self._modes.ordered,
            records_exact_resets=bool(seen)
            and records_exact_resets(self._view, encoded, read, write),
        )
        is_retry = attempt is not None and attempt.number > 1
        action = choose_delete(deletion.found, policy, is_retry=is_retry)
        if action is DeleteAction.NOTHING:
            replication = Replication(is_from_stand_ins=deletion.is_read_from_stand_ins)
            return DeleteResult(was_there=False, replication=replication)
        if deletion.found.holds_datatype:
            content = content_of(decoded_siblings_of(deletion.state), self._time.now_ms())
            deletion.was_there = content is not None

        match action:
            case DeleteAction.REJECT_RETRY:
                raise AttemptRejected(DATATYPE_RETRY)
            case DeleteAction.UPDATE:
                return await self._make_delete_update(deletion, seen).with_result(deletion.result)
            case DeleteAction.UPDATE_OR_TOMBSTONE:
                has_counters = (
                    datatype in _WITH_COUNTERS if datatype else deletion.found.holds_datatype
                )
                if policy.records_exact_resets and has_counters:
                    result = await self._delete_with_resets(deletion, seen or {})
                else:
                    result = await self._try_delete_update(deletion, seen)
                if result is not None:
                    return result
        # The action is TOMBSTONE, or the update had no effect. None selects a plain tombstone.
        tombstone = encode_version(DatatypeVersion(seen), self._ctx.wall_ms()) if seen else None
        putting = steps.make_put(self, deletion, tombstone)
        self.late_attempts.admit(putting, attempt)
        return await putting.with_result(deletion.result)

    def _make_delete_update(
        self, deletion: Deletion, seen: Context | None
    ) -> UpdateRequest[AppliedUpdate]:
        """Make the update that deletes the dots in `seen` from a data type."""
        update = Update((Delete(),), dict(seen) if seen else None)
        scope = deletion.scope.with_timeout(deletion.deadline_s - self._clock_s())
        updating = self.update(deletion.key, update, deletion.read, deletion.write, scope)
        self.late_attempts.admit(updating, deletion.attempt)
        return updating

    async def _delete_by_update(
        self, deletion: Deletion, seen: Context | None
    ) -> DeleteResult | None:
        """Delete by an update. Returns None if the key holds a plain object, which refuses it."""
        updating = self._make_delete_update(deletion, seen)
        _, [result], _ = await updating
        return deletion.result(updating) if result.refusal is None else None

    async def _try_delete_update(
        self, deletion: Deletion, seen: Context | None
    ) -> DeleteResult | None:
        """Delete by an update. Returns None if the update certainly had no effect.

        A tombstone may then still succeed, because it needs no read.
        """
        try:
            return await self._delete_by_update(deletion, seen)
        except DynamoError as error:
            if not error.definite:
                raise
            return None

    async def _delete_with_resets(self, deletion: Deletion, seen: Context) -> DeleteResult | None:
        """Delete a key that may hold counters. Returns None if it holds a plain object.

        A tombstone records no counter resets, and so would also discard later increments. The
        update's errors are therefore raised. But the update rejects a context that its replicas
        have not seen, and they never will once the key was collected or flushed. The update is then
        repeated without the dots that no longer exist.
        """
        try:
            return await self._delete_by_update(deletion, seen)
        except RequestError as error:
            # That rejection has no class of its own in a forwarded update's reply.
            if type(error) is not RequestError or not error.definite:
                raise
            existing = await self._without_vanished_dots(deletion, seen)
            if existing == seen:
                raise
        if not existing:
            return DeleteResult(deletion.was_there)
        return await self._delete_by_update(deletion, existing)

    async def _without_vanished_dots(self, deletion: Deletion, seen: Context) -> Context:
        """Remove the dots from `seen` that provably no node or region has, not even in a hint.

        A read with a session token performs that search (`requests/reads/session_search.py`).
        """
        session = SessionState()
        clock = DottedVersionVector(entries={actor: (last, 0) for actor, last in seen.items()})
        session.record_read(self.encode_key(deletion.key), clock, primaries=0)
        scope = RequestScope(max(deletion.deadline_s - self._clock_s(), 0.0), session=session)
        try:
            state = await self.get(deletion.key, deletion.read, scope)
        except DynamoError:
            return seen
        found = state.version_vector()
        return {actor: min(seen[actor], found[actor]) for actor in seen if actor in found}


def _touch_result(
    reading: AnyKeyRequest, written: AnyWriteRequest, *, was_there: bool
) -> TouchResult:
    is_from_stand_ins = not reading.primaries or (was_there and written.is_at_stand_ins_only)
    replication = Replication(
        is_from_stand_ins=is_from_stand_ins, is_less_durable=written.is_less_durable
    )
    return TouchResult(was_there, replication)


def _applied_update(request: AnyUpdateRequest) -> AppliedUpdate:
    return AppliedUpdate(request.acks, request.results, request.clock)

"""Extends the get/put coordinator with requests that handle data types: update, touch, delete."""

import asyncio
import math
from contextlib import suppress
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeVar

from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.cluster.features import Feature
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
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.objects.conflicts import has_non_tombstone_value, visible_values
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.objects.touches import make_touch_marker
from dynamo.core.quorums.grace import primaries_needed
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum, could_acknowledge
from dynamo.core.receipts import Receipt
from dynamo.core.retries.attempts import Attempt
from dynamo.core.retries.cancellations import is_retry, reject_datatype_retry
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Context
from dynamo.errors import DynamoError, NotReady, QuorumError, QuorumTooLarge
from dynamo.node.context import NodeContext
from dynamo.node.extensions.paxos.modes import UpdateModeSelector
from dynamo.node.extensions.updates.groups import UpdateGrouper
from dynamo.node.extensions.updates.late_attempts import LateAttemptGuard
from dynamo.node.extensions.updates.request import AnyUpdateRequest, UpdateRequest
from dynamo.node.extensions.updates.update import UpdateSteps
from dynamo.node.extensions.updates.updater import quorums_for_update, records_exact_resets
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.node.requests.batcher import Batcher
from dynamo.node.requests.coordinator import Coordinator
from dynamo.node.requests.key_request import AnyKeyRequest, AnyWriteRequest
from dynamo.node.requests.observers import RequestObservers, SlowOrFailedRequest
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.writes.forwarder import primaries_before_me
from dynamo.node.requests.writes.put import PutSteps
from dynamo.node.requests.writes.writer import Writer

_Request = TypeVar("_Request", bound=AnyKeyRequest)

TOUCH_PAUSES_S: Final = (0.005, 0.03, 0.2)
"""The pauses between the attempts of a touch, which changes only a key's expiry.

An attempt fails if its coordinator lacks the newest value. That value soon arrives, by a write in
flight or by the read repair that follows the touch's read.
"""


class AppliedUpdate(NamedTuple):
    """An update that met its quorum, with a result for each operation and the encoded clock."""

    acks: int
    results: list[Result]
    clock: bytes

    def version_vector(self) -> Context:
        """The version vector of the key after the update."""
        return {actor: counter for actor, (counter, _) in decode_clock(self.clock).entries.items()}


class DeleteResult(NamedTuple):
    """The result of a delete.

    Attributes:
        was_there: False if no context was given and no value was found.
        is_from_stand_ins: no primary has answered the read before the delete, or no primary has
            stored the tombstone.
        is_precautionary: no value was found, but too few nodes answered to rule one out, so a
            tombstone was stored anyway.
        is_less_durable: fewer disks have stored it than the built-in `dw` waits for.
    """

    was_there: bool
    is_from_stand_ins: bool
    is_precautionary: bool = False
    is_less_durable: bool = False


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
        stragglers: StragglerDetector,
    ) -> None:
        super().__init__(ctx, batcher, puts, observers, self._encode_if_served)
        self.groups = groups
        self._ctx = ctx
        self._view = view
        self._regions = view.regions
        self._time = time
        self.late_attempts = LateAttemptGuard(ctx, view, time)
        self._modes = modes
        self._writer = writer
        self._update_steps = updates
        self._observers = observers
        self._stragglers = stragglers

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
        *,
        timeout_s: float,
        needs_first_primary: bool = False,
        trace: Trace | None = None,
        session: SessionState | None = None,
    ) -> UpdateRequest[AppliedUpdate]:
        """Apply operations to a data type; `update.py` has the steps.

        Raises:
            LevelTooLow: the cluster has nodes whose release does not support data types.
            OutcomeUnknown: as for `put`, or a conditional write (such as SET NX) met a concurrent
                write.
            RequestError: as for `get` and `put`, or no replica has seen the update's context.
        """
        if (level := self._view.level) < Feature.DATA_TYPES.level:
            self._view.require_feature(Feature.DATA_TYPES)
        encoded, until_s = self._encode_key(key), self._clock_s() + timeout_s
        if self._regions.region_config.prefixes and any(
            is_single_winner_write(one, level) for one in update.operations
        ):
            self._regions.check_conditional_writes(encoded)
        modes = self._modes
        if (ordered := modes.ordered.get(key[:2])) is not None and write.n != ordered.n_val:
            # These quorums are for another n_val. An ordered database needs quorums of all
            # replicas.
            read, write = ordered.read_quorum(), ordered.write_quorum()
        read, write = quorums_for_update(update, read, write)
        request = UpdateRequest(
            self._begin,
            _applied_update,
            key,
            encoded,
            until_s,
            trace,
            session,
            read,
            write,
            steps=self._update_steps,
            change=update,
        )
        if update.operations and isinstance(first := update.operations[0], ObjectOperation):
            request.object_operation, needs_first_primary = first, True
            request.probes_coordinator = write.sloppy
            request.may_bypass_stragglers = not request.is_ordinary_conditional_write
        request.mode = modes.mode_of(key, update, read, write)
        request.needs_first_primary = needs_first_primary or request.mode.needs_term
        request.known = session.context_with_session_dots(encoded, {}) if session else None
        return request

    async def touch(
        self,
        key: Key,
        expires_at_ms: int | None,
        read: ReadQuorum,
        write: WriteQuorum,
        conflicts: Conflicts,
        *,
        timeout_s: float,
        trace: Trace | None = None,
        session: SessionState | None = None,
    ) -> tuple[bool, bool, bool]:
        """Set the expiry of a key's values; None for never.

        The key is read, and then a primary writes the new expiry (`core/objects/touches.py`).
        Returns whether a value got that expiry, whether only stand-ins answered the read, and
        whether fewer disks have stored it than the built-in `dw` waits for.

        Raises:
            NotReady: no primary that can be reached holds the key's newest value. The request had
                no effect (`definite`).
            RequestError: as for `get` and `put`.
        """
        sure_ms, deadline_s = self._time.synchronised_now_ms, self._clock_s() + timeout_s
        began_s = self._ctx.stopwatch_s()
        pauses_s, update = (
            list(TOUCH_PAUSES_S),
            Update((touch_with_remaining_ttl(expires_at_ms, sure_ms()),)),
        )

        def terms() -> dict[str, Any]:
            left_s = max(deadline_s - self._clock_s(), 0.0)
            return {"timeout_s": left_s, "trace": trace, "session": session}

        while True:
            reading = _as_step(self.get(key, read, **terms()), began_s)
            reading.decides_change = conflicts is not Conflicts.SIBLINGS
            state, now_ms = await reading, sure_ms()
            if not any(value.is_alive(now_ms) for _, value in visible_values(state, conflicts)):
                return False, not reading.primaries, False
            # A touch refers to values by their dots, and each update of a data type replaces those.
            # So the expiry of a data type is changed by an update.
            if holds_datatype(state):
                updating = _as_step(self.update(key, update, read, write, **terms()), began_s)
                _, [result], _ = await updating
                if result.refusal is None:
                    return bool(result.number), not reading.primaries, updating.is_less_durable
            touch = make_touch_marker(expires_at_ms), state.context(), write, conflicts
            try:
                putting = _as_step(self.put(key, *touch, return_state=True, **terms()), began_s)
                state = await putting.with_result(attrgetter("state"))
            except NotReady:
                if not pauses_s or self._clock_s() + pauses_s[0] >= deadline_s:
                    raise
                await asyncio.sleep(pauses_s.pop(0))
            else:  # the values may have been deleted or have expired since the read
                values = [value for _, value in visible_values(state, conflicts)]
                is_set = any(not v.deleted and v.expires_at_ms == expires_at_ms for v in values)
                return is_set, not reading.primaries, putting.is_less_durable

    async def delete(
        self,
        key: Key,
        context: Context | None,
        read: ReadQuorum,
        write: WriteQuorum,
        conflicts: Conflicts,
        *,
        timeout_s: float,
        trace: Trace | None = None,
        session: SessionState | None = None,
        is_typed: bool = False,
        grace_start_s: float = math.inf,
        attempt: Attempt | None = None,
    ) -> DeleteResult:
        """Store a tombstone for the versions in `context`; without one, for all that a read finds.

        Nothing is stored if the read finds no value, unless the value has expired: it may still be
        alive by another node's clock, or through a TTL extension in flight. Nothing is read if too
        few replicas can be reached for the tombstone.

        A read does not show that the key is absent if it misses most primaries, or if the
        unreachable nodes could have acknowledged a write on their own. In a bucket without
        siblings, the tombstone is then stored anyway, and supersedes older values by its timestamp.
        A retry always stores a tombstone to cancel its earlier attempts.

        A data type is deleted by an update if the delete must record more than a tombstone can: the
        counter values that it has seen, its priority over concurrent updates, or its ordering
        stamp. `is_typed` says that the bucket is for data types, as a Redis database always is.

        A bulk request passes `grace_start_s` to limit the wait for primaries.

        Raises:
            RequestError: as for `get` and `put`.
        """
        ctx, deadline_s = self._ctx, self._clock_s() + timeout_s
        existed, has_primaries, may_exist = True, True, False
        encoded, began_s = self._encode_key(key), min(ctx.stopwatch_s(), grace_start_s)
        alias = None if attempt is None else attempt.alias

        def terms() -> dict[str, Any]:
            left_s = max(deadline_s - self._clock_s(), 0.0)
            return {"timeout_s": left_s, "trace": trace, "session": session}

        wins = (
            share := self._regions.region_config.share_of(encoded)
        ) is not None and share.deletes_win
        # The siblings of a data type are merged, so a concurrent update would keep the deleted
        # entries alive. To remove them, the tombstone must record the dots that it has seen.
        seen, is_blind = None, context is None
        if context is None:
            try:
                self._check_reachable(key, write, trace)
            except QuorumError as error:
                ctx.counters.writes_unmet += 1
                if self._observers.count_and_check_report_limit(error):
                    task = asyncio.current_task()
                    self._observers.report(
                        SlowOrFailedRequest(key, "delete", 0.0, error, Receipt(), task)
                    )
                raise
            reading = self.get(key, read, timeout_s=timeout_s, trace=trace, session=session)
            reading.decides_change = True
            state, has_primaries = await _as_step(reading, began_s), reading.primaries > 0
            if attempt is not None:
                self.late_attempts.check(Bucket(*key[:2]), attempt)
            may_exist = conflicts is not Conflicts.SIBLINGS and (
                self._missed_majority(reading) or self._may_exist_elsewhere(key, write)
            )
            if not (wins or may_exist or is_retry(alias) or has_non_tombstone_value(state)):
                return DeleteResult(False, not has_primaries)
            context = state.context()
            existed = has_non_tombstone_value(state) and not is_dead(
                encode_siblings(state), self._time.now_ms()
            )
            if holds_datatype(state):
                seen, is_typed = state.version_vector(), True
                existed = content_of(decoded_siblings_of(state), self._time.now_ms()) is not None
        elif conflicts is Conflicts.SIBLINGS and self._view.level >= Feature.DATA_TYPES.level:
            seen = await self._put_steps.expand_context(encoded, context, write, deadline_s)

        def result_of(request: AnyWriteRequest) -> DeleteResult:
            is_from_stand_ins = request.is_at_stand_ins_only or not has_primaries
            return DeleteResult(
                existed, is_from_stand_ins, may_exist and not existed, request.is_less_durable
            )

        if wins or is_typed:
            reject_datatype_retry(alias)
        update = Update((Delete(),), dict(seen) if seen else None)
        if wins:
            updating = _as_step(self.update(key, update, read, write, **terms()), began_s)
            self.late_attempts.admit(updating, attempt)
            return await updating.with_result(result_of)
        is_typed |= key.bucket_type == REDIS_TYPE
        is_ordered = key[:2] in self._modes.ordered
        if seen and (
            is_ordered or (is_typed and records_exact_resets(self._view, encoded, read, write))
        ):
            try:
                updating = _as_step(self.update(key, update, read, write, **terms()), began_s)
                self.late_attempts.admit(updating, attempt)
                _, [result], _ = await updating
                if result.refusal is None:
                    return result_of(updating)
            except DynamoError as error:
                # If the update certainly had no effect, try a plain tombstone, which needs no read.
                if not error.definite:
                    raise
        tombstone = Value(body=b"", content_type="", modified_at_ms=ctx.wall_ms(), deleted=True)
        if seen:
            tombstone = encode_version(DatatypeVersion(seen), tombstone.modified_at_ms)
        putting = self.put(
            key, tombstone, context, write, conflicts, is_blind=is_blind, alias=alias, **terms()
        )
        self.late_attempts.admit(putting, attempt)
        return await _as_step(putting, began_s).with_result(result_of)

    def _missed_majority(self, reading: AnyKeyRequest) -> bool:
        """Whether a finished read had to do without primaries that the majority rule requires."""
        replicas = len(self._view.preference_list(reading.encoded, reading.read.n).replica_sets[0])
        has_rule = reading.read.sloppy and self._stragglers.grace_s > 0
        return has_rule and reading.primaries < primaries_needed(reading.read, replicas)

    def _may_exist_elsewhere(self, key: Key, write: WriteQuorum) -> bool:
        """Whether the unreachable nodes can meet the write quorum of the delete or its bucket."""
        view = self._view
        absent = (view.peers() - view.reachable) | self._stragglers.stalled_peers()
        if not absent:
            return False
        quorums = [write]
        if (properties := view.properties.properties_of(key[:2])) is not None:
            with suppress(QuorumTooLarge):
                quorums.append(properties.write_quorum())
        absent_primaries = absent.intersection(view.primaries(self._encode_key(key)))
        primaries = view.placement.largest_quorum_among(absent_primaries)
        others = view.placement.largest_quorum_among(absent) - primaries
        return any(could_acknowledge(one, primaries=primaries, others=others) for one in quorums)

    def _check_reachable(self, key: Key, quorum: WriteQuorum, trace: Trace | None) -> None:
        """Check that enough nodes can be reached for a write, if this node would coordinate it.

        Writes that would be forwarded are not checked, because the other node may reach more.

        Raises:
            QuorumError: too few nodes can be reached. The request had no effect (`definite`).
        """
        me, encoded = self._ctx.me, encode_key(key)
        route = self._view.route(encoded, quorum.n, sloppy=quorum.sloppy)
        if route.can_coordinate(me) or not primaries_before_me(me, route):
            self._writer.check_enough_reachable(encoded, quorum, trace)


def _as_step(request: _Request, began_s: float) -> _Request:
    """Make a key request share one grace period with the other steps of a delete or touch."""
    request.first_step_began_s = began_s
    return request


def _applied_update(request: AnyUpdateRequest) -> AppliedUpdate:
    return AppliedUpdate(request.acks, request.results, request.clock)

"""The steps of a delete, which is a put of a tombstone.

1. If the client sent no context, read the key to get one (`read`).
2. Decide whether anything must be written (`core/objects/deletes.py`).
3. Store a tombstone that replaces the versions in the context (`make_put`).

`DataTypeCoordinator.delete` runs these steps, because any key may turn out to hold a data type.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from msgspec import Struct, field

from dynamo.core.encoding.codec import encode_siblings
from dynamo.core.ids import Key
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.objects.deletes import DeleteFindings, has_delete_target
from dynamo.core.objects.late_writes import require_no_later_write
from dynamo.core.objects.overwrites import OverwriteRead
from dynamo.core.quorums.grace import primaries_needed
from dynamo.core.quorums.quorum import (
    Conflicts,
    ReadQuorum,
    WriteQuorum,
    could_acknowledge,
    majority,
)
from dynamo.core.quorums.replication import NORMAL_REPLICATION, Replication
from dynamo.core.receipts import Receipt
from dynamo.core.retries.attempts import Attempt
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY, Context, Siblings
from dynamo.errors import DynamoError, QuorumError, QuorumTooLarge
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.node.requests.coordinator import Coordinator, EncodeKey
from dynamo.node.requests.key_request import AnyKeyRequest, AnyWriteRequest, KeyRequest
from dynamo.node.requests.observers import RequestObservers, SlowOrFailedRequest
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.writes.forwarder import primaries_before_me
from dynamo.node.requests.writes.writer import Writer


class DeleteResult(NamedTuple):
    """The result of a delete.

    Attributes:
        was_there: False if no context was given and no value was found.
        is_precautionary: no value was found, but too few nodes answered to rule one out, so a
            tombstone was stored anyway.
    """

    was_there: bool
    replication: Replication = NORMAL_REPLICATION
    is_precautionary: bool = False


class Deletion(Struct):
    """A delete in progress.

    Attributes:
        context: the client's context; None if the key must be read first.
        deadline_s: when the whole delete times out, by the event loop's clock.
        state: the versions that the read found.
        was_there: the client sent a context, or the read found a live value.
        primaries: how many primaries answered the read.
        is_read_from_stand_ins: the key was read, and no primary answered.
    """

    key: Key
    context: Context | None
    read: ReadQuorum
    write: WriteQuorum
    conflicts: Conflicts
    attempt: Attempt | None
    scope: RequestScope
    deadline_s: float

    found: DeleteFindings = field(default_factory=DeleteFindings)
    state: Siblings = EMPTY
    was_there: bool = True
    primaries: int = 0
    is_read_from_stand_ins: bool = False

    def result(self, written: AnyWriteRequest) -> DeleteResult:
        """The result of the delete, once its write has succeeded."""
        replication = written.replication(is_read_from_stand_ins=self.is_read_from_stand_ins)
        is_precautionary = self.found.may_exist and not self.was_there
        return DeleteResult(self.was_there, replication, is_precautionary)


class DeleteSteps:
    """Makes the key requests of a delete, which start when they are awaited."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        writer: Writer,
        observers: RequestObservers,
        stragglers: StragglerDetector,
        encode_key: EncodeKey,
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._time = time
        self._writer = writer
        self._observers = observers
        self._stragglers = stragglers
        self._encode_key = encode_key

    async def read(self, coordinator: Coordinator, deletion: Deletion) -> None:
        """Find the versions to delete, and record them in `deletion`.

        Raises:
            QuorumError: too few replicas can be reached for the read or the tombstone, or the
                bucket has the default policy and no primary has answered.
            Overloaded: the client may have left during the read.
        """
        key = deletion.key
        began_s = self._ctx.stopwatch_s()
        try:
            self._check_reachable(key, deletion.write, deletion.scope.trace)
        except QuorumError as error:
            self._ctx.counters.writes_unmet += 1
            if self._observers.count_and_check_report_limit(error):
                task = asyncio.current_task()
                self._observers.report(
                    SlowOrFailedRequest(key, "delete", 0.0, error, Receipt(), task)
                )
            raise
        is_causal = deletion.conflicts is Conflicts.CAUSAL
        reading = None
        if is_causal and deletion.read.required_acks < majority(deletion.read.n):
            reading = await self._try_majority_read(coordinator, deletion)
        if reading is None:
            left_s = deletion.deadline_s - self._ctx.clock_s()
            reading = _make_read(
                coordinator, key, deletion.read, deletion.scope.with_timeout(left_s)
            )
            await reading
        if is_causal and not reading.primaries:
            raise _no_primary_error()
        self._require_no_late_delete(reading, began_s)
        self._record_read(deletion, reading)

    def _require_no_late_delete(self, reading: AnyKeyRequest, began_s: float) -> None:
        """Check the read of a delete that began at this stopwatch time (`late_writes.py`).

        Raises:
            RequestError: the read may have found what its client wrote after giving up.
        """
        read_s = self._ctx.stopwatch_s() - began_s
        if reading.source is not None and not reading.source.is_waiting_after_read(read_s):
            require_no_later_write(reading.state, self._time.now_ms() - int(1000 * read_s))

    async def _try_majority_read(
        self, coordinator: Coordinator, deletion: Deletion
    ) -> AnyKeyRequest | None:
        """Read from most primaries, although the client's `r` is lower. None if that fails."""
        quorum = replace(deletion.read, r=majority(deletion.read.n))
        scope = deletion.scope.with_timeout(deletion.scope.timeout_s / 2)
        reading = _make_read(coordinator, deletion.key, quorum, scope)
        reading.write_acks = deletion.read.required_acks
        try:
            await reading
        except DynamoError:
            return None
        return reading

    def _record_read(self, deletion: Deletion, reading: AnyKeyRequest) -> None:
        """Record in `deletion` what its finished read has found.

        A read does not show that the key is absent if it misses most primaries, or if the
        unreachable nodes could have acknowledged a write on their own. A tombstone then still
        matters, except with `allow_mult`: it beats the values that it has not seen, or shows the
        conflict with them.
        """
        if reading.first_step_began_s > deletion.scope.grace_start_s:
            deletion.scope = deletion.scope.with_grace_moved(reading.first_step_began_s)
        found = deletion.found
        found.may_exist = deletion.conflicts is not Conflicts.SIBLINGS and (
            self._missed_majority(reading)
            or self._may_exist_elsewhere(deletion.key, deletion.write)
        )
        found.has_target = has_delete_target(reading.state)
        deletion.state = reading.state
        deletion.primaries = reading.majority_votes
        deletion.is_read_from_stand_ins = not reading.primaries
        deletion.was_there = found.has_target and not is_dead(
            encode_siblings(reading.state), self._time.now_ms()
        )

    def make_put(
        self, coordinator: Coordinator, deletion: Deletion, tombstone: Value | None
    ) -> AnyWriteRequest:
        """Make the put that stores `tombstone`, or a plain tombstone if it is None."""
        if tombstone is None:
            now_ms = self._ctx.wall_ms()
            tombstone = Value(body=b"", content_type="", modified_at_ms=now_ms, deleted=True)
        found = OverwriteRead(deletion.state.context(), deletion.primaries)
        alias = None if deletion.attempt is None else deletion.attempt.alias
        scope = deletion.scope.with_timeout(deletion.deadline_s - self._ctx.clock_s())
        return coordinator.put(
            deletion.key,
            tombstone,
            deletion.context,
            deletion.write,
            deletion.conflicts,
            scope,
            found=found,
            alias=alias,
        )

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
        return any(
            could_acknowledge(quorum, primaries=primaries, others=others) for quorum in quorums
        )

    def _check_reachable(self, key: Key, quorum: WriteQuorum, trace: Trace | None) -> None:
        """Check that enough nodes can be reached for a write, if this node would coordinate it.

        Writes that would be forwarded are not checked, because the other node may reach more.

        Raises:
            QuorumError: too few nodes can be reached. The request had no effect (`definite`).
        """
        me = self._ctx.me
        encoded = self._encode_key(key)
        route = self._view.route(encoded, quorum.n, sloppy=quorum.sloppy)
        if route.can_coordinate(me) or not primaries_before_me(me, route):
            self._writer.check_enough_reachable(encoded, quorum, trace)


def _make_read(
    coordinator: Coordinator, key: Key, quorum: ReadQuorum, scope: RequestScope
) -> KeyRequest[Siblings]:
    reading = coordinator.get(key, quorum, scope)
    reading.decides_change = True
    reading.precedes_write = True
    return reading


def _no_primary_error() -> QuorumError:
    error = QuorumError("PR", needed=1, got=0, definite=True)
    error.reason = (
        "no primary responded, so the values to delete are unknown; send the context of an earlier"
        " read, or try again when one of the key's primaries is reachable"
    )
    error.add_note(error.reason)
    return error

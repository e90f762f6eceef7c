"""An update of a data type, step by step (`UpdateSteps.run`). Usually a batch does steps 1 to 4.

In an ordered (linearizable) Redis database, `paxos_steps.py` adds a ballot to step 2 and a stamp to
step 3, and steps 5 and 6 are not needed. Several commands on a key may take the steps together
(`groups.py`). A conditional put or delete, and each request in a consistent bucket, is an update
too (`objects.py`).

1. A primary coordinates. With `needs_first_primary` it is the first reachable primary, even if this
   node is a primary too. One node then applies the key's updates, so their results follow from each
   other.
2. It reads R replicas. This takes the place of a client's context: without it, an assignment would
   lose to an earlier one from a faster clock, and an increment would lose to an earlier delete.
3. Without yielding, it merges what it read into its own copy, joins the siblings, applies the
   operations, and writes one value. That state is sent as any write is. Tombstone collection
   requires that a state is sent within `stragglers_s_max` of being read
   (`node/tombstones/collector.py`), so that time limit starts in step 2.
4. The state is sent even if nothing changed. Otherwise the retry of a failed delete would answer
   "missing" while only one replica has the tombstone.
5. An operation that only one concurrent client may win (such as SET NX) needs a majority of the
   primaries in steps 2 and 3, and reads a majority again afterwards. Of two such writes, the one
   whose majority was complete later finds the other write in this second read, and is not
   acknowledged. Both may fail. Writes of other regions do not count: they arrive at any time, so
   their absence proves nothing.
6. The other write may still arrive after that read. So the winner of a conditional write confirms
   it by a second write, which makes it win against concurrent writes when siblings are merged.

An update is never repeated, because an increment would count twice.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from itertools import islice
from typing import Final

from dynamo.core.buckets.property_settings import REDIS_TYPE, SLOTS_TYPE
from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.chunks.workspace import WorkSliceExceeded
from dynamo.core.cluster.preference_list import Route
from dynamo.core.cluster.route_rules import ALL_SLOTS, BELOW_QUORUM
from dynamo.core.datatypes.operations import (
    CheckObject,
    GroupUpdate,
    ObjectOperation,
    ReadObject,
    ReplaceObject,
    Result,
    Update,
)
from dynamo.core.datatypes.versions import make_unpacker, pack
from dynamo.core.encoding.codec import clock_of, decode_clock, decode_context
from dynamo.core.ids import Key, NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.quorums.timing import LAST_PRIMARY_SILENCE, NEW_TERM_SILENCE
from dynamo.core.support.backoff import next_backoff_s
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import (
    BallotTooLow,
    ChunksMissing,
    CodecError,
    DynamoError,
    NotReady,
    OutcomeUnknown,
    RequestError,
)
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import IncomingCall
from dynamo.node.paxos.modes import UpdateModeSelector
from dynamo.node.paxos.terms import CannotCoordinate, TermRegistry
from dynamo.node.requests.key_request import AnyKeyRequest, ForwardingPeer
from dynamo.node.requests.phases import QUEUED, ROUTED
from dynamo.node.requests.reads.get import Reader
from dynamo.node.requests.writes.quorum_write import QuorumWrite
from dynamo.node.requests.writes.steps import NextStep, WriteSteps
from dynamo.node.requests.writes.writer import Writer
from dynamo.node.updates import paxos_steps
from dynamo.node.updates.forwarder import UpdateForwarder, to_message
from dynamo.node.updates.groups import UpdateGrouper
from dynamo.node.updates.handover import CoordinatorHandover
from dynamo.node.updates.last_winners import LastConditionalWrites
from dynamo.node.updates.request import AnyUpdateRequest, UpdateRequest
from dynamo.node.updates.rivals import RivalCoordinators
from dynamo.node.updates.updater import Updater, quorums_for_update
from dynamo.node.updates.writer import UpdateWriter
from dynamo.rpc.messages.replicas import ForwardUpdate, UpdateDone
from dynamo.storage.objects import MakeState

LARGE_UPDATES_MAX: Final = 6
"""The most updates of large collections in one event loop iteration. Each takes about 1 ms."""

_unpack_update = make_unpacker(Update, "an update")
_unpack_group = make_unpacker(GroupUpdate, "a group of commands")
_GROUP_START: Final = b"\x95"  # in MessagePack, an array of five fields
_unpack_results = make_unpacker(list[Result], "the results of an update")


class UpdateSteps(WriteSteps[AnyUpdateRequest, ForwardUpdate, UpdateDone]):
    """The steps of an update. For its errors see `DataTypeCoordinator.update`."""

    message_type = ForwardUpdate
    reads_first = True

    def __init__(
        self,
        view: ClusterView,
        time: ClusterTime,
        modes: UpdateModeSelector,
        terms: TermRegistry,
        begin: Callable[[AnyKeyRequest], None],
        groups: UpdateGrouper,
        forwarder: UpdateForwarder,
        reader: Reader,
        updater: Updater,
        writer: Writer,
        update_writer: UpdateWriter,
        winners: LastConditionalWrites,
        handover: CoordinatorHandover,
        rivals: RivalCoordinators,
        count_hidden: Callable[[bytes, Sequence[Value]], None],
    ) -> None:
        self._view = view
        self._time = time
        self._modes = modes
        self._terms = terms
        self._begin = begin
        self.gather = groups.group_by_key
        self._groups = groups
        self._forwarder = forwarder
        self._reader = reader
        self._updater = updater
        self._writer = writer
        self._update_writer = update_writer
        self._winners = winners
        self._handover = handover
        self._rivals = rivals
        self._count_hidden = count_hidden

    async def run(self, request: AnyUpdateRequest) -> None:
        forwarder = self._forwarder
        sender = request.forwarded
        pause_s = 0.0
        if self._groups.reading.get(request.encoded) is request:
            self._groups.resume_waiting_updates(request.encoded)
        if sender is not None and sender.is_relay:
            await forwarder.relay(request, self._writer.route_of(request), sender.node)
            return
        while True:
            try:
                await self._attempt(request)
                return
            except BallotTooLow as error:  # the update has had no effect yet
                await paxos_steps.reset_for_retry(self._view, self._terms, request, error, pause_s)
            pause_s = next_backoff_s(pause_s, paxos_steps.PAUSE_S_MIN, paxos_steps.PAUSE_S_MAX)

    async def _attempt(self, request: AnyUpdateRequest) -> None:
        may_forward = request.forwarded is None or request.needs_first_primary
        try:
            # 1. Find the coordinator.
            if not (may_forward and await self._forwarder.forward(request)):
                await self._coordinate(request)
        except CannotCoordinate:
            if request.forwarded or not await self._forwarder.offer_to_other_primaries(
                request, self._writer.route_of(request)
            ):
                raise

    async def _coordinate(self, request: AnyUpdateRequest) -> None:
        attempt = request.attempt
        if isinstance(request.error, ChunksMissing | WorkSliceExceeded):  # `store` will retry
            request.error = None
        try:
            try:
                # A batch that had only this request may have left an error in it. Raise that error.
                if request.error is not None:
                    request.result()
                # 2. Read with a ballot: the first phase of Paxos.
                if not isinstance(request.phase, QuorumWrite):
                    await self._read(request)
                # 3, 4. Apply (`make_state_function`), and write with a stamp: the second phase.
                await self._update_writer.store(request)
            except paxos_steps.NeedsWriteBack as unreplicated:
                await self._update_writer.write_back_read_state(request, unreplicated.found)
                raise
        except DynamoError as error:
            # A write that finds a copy of itself reports an unknown outcome.
            if not (request.is_ordinary_conditional_write and type(error) is OutcomeUnknown):
                error.definite |= attempt.minted_by is None
            if error.definite and isinstance(error, RequestError):
                error.acks = 0  # the replicas stored the state that was read, not this update
            raise
        # 5, 6. In an unordered database, a conditional write that has succeeded checks for
        # concurrent writes, and confirms itself.
        if attempt.updated is not None and attempt.updated.has_won:
            await self._updater.confirm_conditional_write(request, self._update_writer.store)

    # -- 1. the coordinator ------------------------------------------------------------------------

    def size_bytes(self, request: AnyUpdateRequest) -> int:
        if type(operation := request.object_operation) is ReplaceObject:
            return len(operation.value)  # without a copy of what may be 50 MB
        return len(pack(request.change))

    def is_repeatable(self, request: AnyUpdateRequest) -> bool:
        return type(request.object_operation) in (ReadObject, CheckObject) or request.releases_lock

    def skips_probe(self, request: AnyUpdateRequest) -> bool:
        return request.releases_lock

    def may_skip_overloaded(self, request: AnyUpdateRequest) -> bool:
        return not request.mode.needs_term and request.object_operation is None

    def silence_before_takeover(self, request: AnyUpdateRequest, *, is_primary: bool) -> float:
        if request.forwarded is not None and request.forwarded.is_relay:
            return 0  # the sender has already waited
        if request.mode.needs_term:
            return NEW_TERM_SILENCE
        return 0 if is_primary else LAST_PRIMARY_SILENCE  # the update's read would wait as long

    to_message = staticmethod(to_message)

    def from_message(
        self, message: ForwardUpdate, key: Key, quorum: WriteQuorum, incoming: IncomingCall
    ) -> UpdateRequest[UpdateDone]:
        is_group = message.update.startswith(_GROUP_START)
        update = (_unpack_group if is_group else _unpack_update)(message.update)
        request = UpdateRequest(
            self._begin, _reply, key, message.key, incoming.deadline_s, steps=self, change=update
        )
        request.forwarded = ForwardingPeer(
            incoming.node, message, incoming.sent_s, message.is_relay
        )
        request.known = decode_context(message.known) if message.known else None
        read = _read_quorum(quorum.n, message.r, message.pr, quorum.sloppy)
        request.read, request.write = quorums_for_update(update, read, quorum)
        if update.operations and isinstance(first := update.operations[0], ObjectOperation):
            request.object_operation = first
        request.mode = self._modes.mode_of(key, update, request.read, request.write)
        request.may_bypass_stragglers = not request.is_unfenced_conditional_write
        request.needs_first_primary = request.mode.needs_term
        if request.needs_first_primary and self._forwarder.would_bounce(request, incoming.node):
            raise NotReady(f"{self._view.me} is lagging")  # so the sender coordinates
        return request

    # -- 2. the ballot and the read ----------------------------------------------------------------

    async def _read(self, request: AnyUpdateRequest) -> None:
        # In any later phase, a batch has already done this.
        if request.phase is QUEUED:
            self._writer.check_enough_reachable(request.encoded, request.write, request.trace)
            await paxos_steps.await_ballot(self._terms, request)
            self._updater.record_read_start(request)
            request.phase = ROUTED
        until_s = min(request.deadline_s, request.attempt.sends_until_s)
        if request.is_ordinary_conditional_write:
            former_winners = await self._handover.ask_for_former_winners(request, until_s)
            async with self._rivals.claim_during_read(request, until_s):
                await self._read_replicas(request, until_s)
            for winner in former_winners:
                await self._handover.merge_former_winner(request, winner, until_s)
        else:
            await self._read_replicas(request, until_s)
        if request.has_missed_winner:
            await self._winners.fetch_and_merge_last_write(request, until_s)
        if self._updater.should_confirm_expiry(request):
            await self._updater.confirm_expiry(request, until_s)

    async def _read_replicas(self, request: AnyUpdateRequest, until_s: float) -> None:
        await self._reader.read(request, until_s)
        await self._updater.read_all_if_incomplete(request, until_s)

    def admit(self, request: AnyUpdateRequest, route: Route) -> bool:
        if self._writer.rules.rule_for(route, request.write)(ALL_SLOTS) is BELOW_QUORUM:
            return False  # skip the read, since the write would be rejected
        if request.is_ordinary_conditional_write and (
            self._handover.former_coordinators(request.encoded)
            or not self._rivals.is_uncontested(request)
        ):
            return False
        if not paxos_steps.take_ballot(self._terms, request):
            return False
        self._updater.record_read_start(request)
        if request.attempt.term is not None:
            self._groups.reading[request.encoded] = request
            request.attempt.skips_read = request.attempt.is_read_timed = (
                request.key.bucket_type not in (REDIS_TYPE, SLOTS_TYPE)
                and request.object_operation is None
                and request.releases_lock
            )
        return True

    def after_read(self, request: AnyUpdateRequest) -> bool:
        if self._groups.reading.get(request.encoded) is request:
            self._groups.resume_waiting_updates(request.encoded)
        if request.known or request.change.context:
            return False
        if self._update_writer.must_check_space(request):
            return False
        route = request.attempt.route
        if (
            route
            and route.preference.joining_replicas
            and self._update_writer.replicas_lacking_chunks(request, route)
        ):
            return False
        try:
            settles = not request.mode.is_stamped and self._updater.should_confirm_expiry(request)
        except CodecError:  # the task raises this error again
            settles = True
        return not settles

    def may_retry_after_flush(self, request: AnyUpdateRequest) -> bool:
        if request.members:  # a group is not retried; each of its members is
            return False
        is_decided = request.mode.is_stamped or request.object_operation is not None
        if not is_decided:
            return True
        return getattr(request.error, "definite", False)

    def rekey_after_flush(self, request: AnyUpdateRequest) -> None:
        if request.session:
            request.known = request.session.context_with_session_dots(request.encoded, {})

    # -- 3, 4. the new state and its stamp ---------------------------------------------------------

    def batch_size_this_iteration(self, requests: Sequence[AnyUpdateRequest]) -> int:
        if len(requests) <= LARGE_UPDATES_MAX:
            return len(requests)
        large = (
            at for at, request in enumerate(requests) if root_chunk_ids_in_siblings(request.state)
        )
        return next(islice(large, LARGE_UPDATES_MAX, None), len(requests))

    def own_copy_counts(self, request: AnyUpdateRequest) -> bool:
        ballot = request.attempt.ballot
        return not ballot or self._terms.acceptor.knows_promises(request.encoded)

    def make_state_function(self, request: AnyUpdateRequest) -> MakeState:
        return partial(self._updater.apply, request)

    def state_without_local_copy(
        self, request: AnyUpdateRequest, check: Callable[[bytes], None]
    ) -> bytes:
        versions = self._writer.versions
        known = versions.known(request.encoded)
        # Start from an empty state in two cases. An ordered update may build only on what a
        # majority has returned under its ballot. And a large collection's chunks may be missing on
        # this node.
        if request.attempt.ballot or root_chunk_ids_in_siblings(known):
            known = EMPTY
        return versions.change_without_local_copy(
            request.encoded, known, self.make_state_function(request), check
        )

    def next_step(self, request: AnyUpdateRequest) -> NextStep:
        attempt = request.attempt
        updated = request.attempt.updated
        assert updated is not None, "it has been applied"
        # Record the stamp, because the key's next update must build on this write.
        if attempt.term is not None and updated.is_stamped:
            attempt.term.last_stamps[request.encoded] = attempt.stamp
        if request.is_ordinary_conditional_write:
            self._winners.record(request, updated.state)
        if not attempt.written or attempt.is_final:
            return NextStep.ANSWER
        return NextStep.SEND_AND_CONFIRM if updated.has_won else NextStep.SEND

    # -- the answer --------------------------------------------------------------------------------

    def apply_forwarded_reply(
        self, request: AnyUpdateRequest, node: NodeId, reply: UpdateDone
    ) -> bool:
        try:
            decode_clock(reply.clock)
            request.clock, request.results = reply.clock, _unpack_results(reply.results)
            if len(request.results) != len(request.change.operations):
                raise CodecError(f"unexpected number of results: {len(request.results)}")
        except CodecError as error:
            raise OutcomeUnknown(f"{node} stored the update but sent a malformed reply") from error
        request.primary_acks = reply.primary_acks
        return True

    def end(self, request: AnyUpdateRequest) -> None:
        if request.attempt.term is not None:
            paxos_steps.record_outcome(request, request.attempt.term)
            if self._groups.reading.get(request.encoded) is request:
                self._groups.resume_waiting_updates(request.encoded)
        if request.object_operation is not None:
            self._winners.record_end(request)
            if request.attempt.hidden and not getattr(request.error, "definite", False):
                self._count_hidden(request.encoded, request.attempt.hidden)
        if request.error is None and (updated := request.attempt.updated) is not None:
            request.results = updated.results
            request.clock = clock_of(request.attempt.written)
            if updated.due_ms is not None and self._time.now_ms() > updated.due_ms:
                reason = (
                    "the update was stored too late: the previous TTL had expired, or a claim took"
                    " 3 s or longer"
                )
                request.error = request.unknown_outcome_error(reason)
        if request.members:
            self._groups.finish_group(request)
        elif request.session is not None and request.error is None and request.clock:
            self._writer.record_in_session(request.session, request, decode_clock(request.clock))


def _reply(request: AnyUpdateRequest) -> UpdateDone:
    return UpdateDone(request.acks, pack(request.results), request.clock, "", request.primary_acks)


@lru_cache(maxsize=64)
def _read_quorum(n: int, r: int, pr: int, sloppy: bool) -> ReadQuorum:
    return ReadQuorum(n=n, r=r, pr=pr, sloppy=sloppy)

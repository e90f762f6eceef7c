"""Gives writes their dots, stores them and sends them. Those of a batch share one commit.

If all primaries can be reached and any W of them will do, a batch sends one message to each and
counts their answers. At the first failure or deadline it makes a `Write` for each key, tells it the
answers so far, and leaves stand-ins, hints and errors to the `Write`. So a write that has begun is
never made again. If a batch cannot begin, nothing was stored, and each key request gets its own
error on the slow path.
"""

import logging
from functools import partial

from dynamo.core.cluster.ring import Route
from dynamo.core.codec import encode_siblings
from dynamo.core.datatypes.versions import pack
from dynamo.core.ids import NodeId
from dynamo.core.needs import fewest, needs_of
from dynamo.core.quorum import WriteQuorum
from dynamo.core.siblings import Siblings
from dynamo.core.tally import QuorumVerdict, Tally
from dynamo.errors import DeadlineExceeded, DynamoError, PlacementPassed
from dynamo.node.context import NodeContext
from dynamo.node.peers.put_batches import BATCH_BYTES_MAX, each_reply
from dynamo.node.requests.key_request import Accept, AnyKeyRequest, FallBack, FallbackReason
from dynamo.node.requests.tracing import Replies, untraced_account
from dynamo.node.requests.updates import ordered, updater
from dynamo.node.requests.writes.version_generator import Store, VersionGenerator
from dynamo.node.requests.writes.write import Write
from dynamo.rpc.messages.base import Done, Reply
from dynamo.rpc.messages.replicas import KEYS_MAX, ReplicaPut, ReplicaPuts, if_any
from dynamo.storage.objects import Update

log = logging.getLogger(__name__)


def stored_bytes(key_request: AnyKeyRequest) -> int:
    """About how much a write adds to its coordinator's disk: a copy, and perhaps a hint."""
    change = key_request.change
    return 2 * (len(change.value) if isinstance(change, Store) else len(pack(change)))


class WriteBatches:
    """Makes the writes that this node coordinates, for batches and for the slow path."""

    def __init__(
        self, ctx: NodeContext, versions: VersionGenerator, accept: Accept, fall_back: FallBack
    ) -> None:
        self.ctx = ctx
        self.accept = accept
        self.fall_back = fall_back
        self._versions = versions
        self._bytes_max = min(BATCH_BYTES_MAX, ctx.config.siblings_bytes_max)

    def route_of(self, key_request: AnyKeyRequest) -> Route:
        """The nodes that a write goes to now."""
        return self.ctx.view.route(
            key_request.encoded, key_request.write.n, sloppy=key_request.write.sloppy
        )

    # -- batches -----------------------------------------------------------------------------------

    def begin(self, key_requests: list[AnyKeyRequest]) -> None:
        """Begin the writes of a batch."""
        ctx, fetcher, now_s = self.ctx, self.ctx.replica.fetcher, self.ctx.loop.time()
        # A full disk still takes deletes, so they must not share a commit with other writes.
        is_full, may_wait = (
            len(key_requests) > 1 and not ctx.replica.has_free_space,
            fetcher.is_needed,
        )
        if (space := ctx.replica.space).is_near and not is_full:
            is_full = space.would_wait(sum(map(stored_bytes, key_requests)))
        batch: list[tuple[AnyKeyRequest, Route, int | Write]] = []
        view, last = ctx.view, None
        for key_request in key_requests:
            route, quorum = key_request.route, key_request.write
            if route is None or (key_request.has_read and not view.still_goes_by(route)):
                route = key_request.route = self.route_of(key_request)
            if (
                now_s >= key_request.deadline_s
                or now_s >= key_request.sends_until_s
                or key_request.on_done is None
            ):
                self.fall_back(key_request, FallbackReason.LATE)
            elif is_full or (may_wait and fetcher.would_wait(key_request.encoded)):
                self.fall_back(
                    key_request,
                    FallbackReason.LARGE
                    if fetcher.size_bytes(key_request.encoded)
                    else FallbackReason.DISK,
                )
            elif not (route.is_coordinator(ctx.me) and self._own_copy_counts(key_request)):
                self.fall_back(key_request, FallbackReason.PLACEMENT)
            else:
                preference = route.preference
                is_whole = route.slots is preference.slots and not preference.sets
                if is_whole and quorum is not last:  # a batch mostly has one quorum
                    last, enough = quorum, fewest(needs_of(quorum, (), (), preference.machines))
                if is_whole and enough and enough[1] is None and enough[0] <= len(route.slots):
                    batch.append((key_request, route, enough[0]))
                    continue
                try:
                    batch.append((key_request, route, self.attempt(key_request, route)))
                except DynamoError:
                    self.fall_back(key_request, FallbackReason.PLACEMENT)
        if batch:
            self._commit(batch)

    def _commit(self, batch: list[tuple[AnyKeyRequest, Route, int | Write]]) -> None:
        """Store and send a batch.

        Each key request comes with the number of acknowledgements that it needs, or with a `Write`
        that counts them.
        """
        sent, unwritten = [_SentBatch(self)], []
        started: list[Write | _SentBatch] = []
        changes = [self._change_of(key_request) for key_request, _, _ in batch]
        try:
            states = self._versions.change_own_copies(changes, partial(self._on_stored, started))
        except Exception as error:
            states = []
            if len(batch) == 1:  # keep the error: a retry would add to an overload
                batch[0][0].error = error
        for key_request, _, _ in batch[len(states) :]:
            self.fall_back(key_request, FallbackReason.FAILED)
        for (key_request, route, needed), state in zip(batch, states, strict=False):
            key_request.written, size_bytes = state, len(key_request.encoded) + len(state)
            has_won = key_request.updated is not None and key_request.updated.has_won
            ordered.note_written(key_request)
            if not state or key_request.is_final:
                unwritten.append(key_request)
            elif isinstance(needed, Write):
                started.append(self._start(key_request, needed, self.ctx.me))
                self.fall_back(key_request, FallbackReason.PLACEMENT)
            elif has_won or size_bytes > self._bytes_max:
                started.append(
                    self._start(key_request, self.attempt(key_request, route), self.ctx.me)
                )
                self.fall_back(
                    key_request, FallbackReason.CLAIM if has_won else FallbackReason.LARGE
                )
            else:
                room_bytes = self._bytes_max - sent[-1].size_bytes
                if len(sent[-1].key_requests) == KEYS_MAX or size_bytes > room_bytes:
                    sent.append(_SentBatch(self))
                sent[-1].add(key_request, route, needed, size_bytes)
        started += [some.send() for some in sent if some.key_requests]
        if unwritten:
            self.accept(unwritten)

    def _own_copy_counts(self, key_request: AnyKeyRequest) -> bool:
        """Whether the local commit counts as an acknowledgement.

        If not, this node is sent the write as other replicas are, and may refuse it.
        """
        return not key_request.ballot or self.ctx.terms.acceptor.knows_promises(key_request.encoded)

    def _change_of(self, key_request: AnyKeyRequest) -> tuple[bytes, Update]:
        if isinstance(key_request.change, Store):
            return key_request.encoded, partial(self._versions.state_after, key_request.change)
        return key_request.encoded, partial(updater.apply, self.ctx, key_request)

    def _on_stored(self, started: list["Write | _SentBatch"], error: DynamoError | None) -> None:
        outcome = self.ctx.replica.outcome(error)
        for one in started:
            one.on_reply(self.ctx.me, outcome)

    # -- slow path ---------------------------------------------------------------------------------

    def begin_slow_path(self, key_request: AnyKeyRequest, *, is_detached: bool = False) -> None:
        """Begin a write from the own copy, or else detached. `until_met` follows in this turn."""
        ctx, versions = self.ctx, self._versions
        if ctx.loop.time() >= min(key_request.deadline_s, key_request.sends_until_s):
            raise DeadlineExceeded(definite=True)
        key_request.route = route = self.route_of(key_request)
        write, change = self.attempt(key_request, route), self._change_of(key_request)
        started: list[Write | _SentBatch] = []
        has_copy = route.is_coordinator(ctx.me) and not is_detached
        states = has_copy and versions.change_own_copies(
            [change], partial(self._on_stored, started)
        )
        if states:
            key_request.written = states[0]
        elif isinstance(key_request.change, Store):
            key_request.written = versions.detached(key_request.change, write.check)
        else:
            key_request.written = versions.change_detached(*change, write.check)
        ordered.note_written(key_request)
        if not key_request.written or key_request.is_final:
            return
        if states and self._own_copy_counts(key_request):
            started.append(self._start(key_request, write, ctx.me))
        else:
            self._start(key_request, write, None)

    def can_spare_own_copy(self, key_request: AnyKeyRequest) -> bool:
        """Whether the other primaries in reach are enough for a write."""
        route = self.route_of(key_request)
        others = [
            slot for slot in route.slots if slot.node != self.ctx.me and not slot.stands_in_for
        ]
        tally = Tally(key_request.write, others, route.preference.sets, route.preference.machines)
        return tally.verdict is not QuorumVerdict.LOST

    def forget_detached(self, key_request: AnyKeyRequest) -> None:
        """Let the next write of a key build on none of the earlier detached ones."""
        self._versions.forget(key_request.encoded)

    async def replicate(self, key_request: AnyKeyRequest, found: Siblings) -> None:
        """Bring the state that an update has found to a majority, under the update's stamp."""
        if self.ctx.loop.time() >= min(key_request.deadline_s, key_request.sends_until_s):
            raise DeadlineExceeded(definite=True)
        key_request.written, key_request.minted_by = encode_siblings(found), None
        self._start(key_request, self.attempt(key_request, self.route_of(key_request)), None)
        await self.until_met(key_request)
        key_request.replicated = key_request.stamp, found.clock()

    async def until_met(self, key_request: AnyKeyRequest) -> None:
        """Wait for the quorum of a write that has begun. For errors see `Coordinator.put`."""
        ctx, is_first = self.ctx, True
        try:
            while (write := key_request.writing) is not None:
                ctx.deadlines.add(write, key_request.deadline_s)
                try:
                    await write.done
                    key_request.acks = write.acks
                    break
                except PlacementPassed:
                    is_first = False
                finally:
                    ctx.deadlines.remove(write)
                # The replicas have changed. The new ones get the same state, with the same dot.
                await ctx.epochs.catch_up(
                    write.route, min(key_request.deadline_s, key_request.sends_until_s)
                )
                self._start(
                    key_request, self.attempt(key_request, self.route_of(key_request)), None
                )
        except DynamoError as error:
            is_nowhere = is_first and error.definite
            error.definite = is_nowhere and self._versions.take_back(
                key_request.encoded, key_request.written
            )
            raise
        if key_request.writing and key_request.trace is not None:
            key_request.trace.write_is_met()

    def attempt(self, key_request: AnyKeyRequest, route: Route) -> Write:
        """A `Write` for one route, not started yet.

        Raises:
            QuorumError: too few nodes can be asked; definite.
        """
        ctx = self.ctx
        notes = None if key_request.trace is None else key_request.trace.begin_write(ctx.me)
        check_free_space, until_s = ctx.replica.check_free_space, key_request.sends_until_s
        write = Write(
            ctx,
            key_request.encoded,
            route,
            key_request.write,
            self._stand_ins,
            check_free_space,
            until_s,
            notes,
        )
        key_request.account = write.account
        return write

    def _start(self, key_request: AnyKeyRequest, write: Write, stored_by: NodeId | None) -> Write:
        key_request.writing = write
        try:
            write.start(key_request.written, stored_by=stored_by, stamp=key_request.stamp)
        except Exception:  # the rest of the batch must still be sent; this write times out
            log.exception("a write could not be sent")
        return write

    def _stand_ins(self, key: bytes, quorum: WriteQuorum) -> list[NodeId]:
        view = self.ctx.view
        stand_ins = view.preference_list(key, quorum.n).stand_ins if quorum.sloppy else ()
        return [node for node in stand_ins if node in view.reachable]


class _SentBatch:
    """Writes of one epoch that fit into one message to each primary, and the answers to them."""

    def __init__(self, batches: WriteBatches) -> None:
        self._batches = batches
        self.key_requests: list[tuple[AnyKeyRequest, Route]] = []
        self.size_bytes = 0
        self._acks_left: list[int] = []  # the answers that each key request still needs
        self._indexes_by_node: dict[NodeId, list[int]] = {}  # by node, indexes into `key_requests`
        self._replies: Replies = {}
        self._writes: list[Write] = []  # set once the slow path has taken over

    def add(self, key_request: AnyKeyRequest, route: Route, needed: int, size_bytes: int) -> None:
        asked, at = self._indexes_by_node, len(self.key_requests)
        for node, _ in route.slots:
            if node in asked:
                asked[node].append(at)
            else:
                asked[node] = [at]
        self.key_requests.append((key_request, route))
        self._acks_left.append(needed)
        self.size_bytes += size_bytes
        key_request.acks = needed

    def send(self) -> "_SentBatch":
        ctx, epoch = self._batches.ctx, self.key_requests[0][1].epoch
        keys, states = (
            [key_request.encoded for key_request, _ in self.key_requests],
            [key_request.written for key_request, _ in self.key_requests],
        )
        stamps = if_any([key_request.stamp for key_request, _ in self.key_requests])
        self._sent_s = ctx.stopwatch_s()
        ctx.deadlines.add(
            self, min([key_request.deadline_s for key_request, _ in self.key_requests])
        )
        for node, indexes in self._indexes_by_node.items():
            if node == ctx.me:
                continue
            request: ReplicaPut | ReplicaPuts = ReplicaPut(
                keys[indexes[0]],
                states[indexes[0]],
                "",
                epoch,
                stamps[indexes[0]] if stamps else b"",
            )
            if len(indexes) > 1:
                request = ReplicaPuts(
                    [keys[at] for at in indexes],
                    [states[at] for at in indexes],
                    epoch,
                    stamps and [stamps[at] for at in indexes],
                )
            ctx.send_batched(node, request, ctx.config.replica_timeout_s, self.on_reply)
        return self

    def on_reply(self, node: NodeId, reply: Reply | DynamoError) -> None:
        ctx, indexes, left = self._batches.ctx, self._indexes_by_node[node], self._acks_left
        if self._writes or type(reply) is not Done:
            self._hand_over(FallbackReason.FAILED)
            for at, own in zip(indexes, each_reply(reply, len(indexes)), strict=True):
                self._writes[at].on_reply(node, own)
            return
        self._replies[node] = reply, ctx.stopwatch_s()
        if len(self._replies) == len(self._indexes_by_node):
            ctx.deadlines.remove(self)
        met = []
        for at in indexes:
            left[at] -= 1
            if not left[at]:
                key_request, route = self.key_requests[at]
                key_request.account = partial(
                    untraced_account, ctx.me, self._sent_s, route.slots, {}, self._replies
                )
                met.append(key_request)
        if met:
            self._batches.accept(met)

    def expire(self) -> None:
        """The earliest deadline has passed. Fall back: the slow path has a deadline per key."""
        self._hand_over(FallbackReason.LATE)

    def _hand_over(self, why: FallbackReason) -> None:
        """Continue each write as a `Write`, even if its quorum is met, so it reaches N nodes."""
        if self._writes:
            return
        self._batches.ctx.deadlines.remove(self)
        for (key_request, route), left in zip(self.key_requests, self._acks_left, strict=True):
            write = self._batches.attempt(key_request, route)
            write.take_over(key_request.written, self._sent_s, self._replies, key_request.stamp)
            self._writes.append(write)
            if left > 0:
                key_request.writing = write
                self._batches.fall_back(key_request, why)
            else:
                write.done.set_result(None)

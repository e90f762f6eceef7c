"""The reads of a batch ask only as many primaries as their quorums need, the quickest ones.

A batch handles only the usual case: enough primaries answer from complete copies, with the same
clock, and the key exists or `notfound_ok` is set. If a peer takes longer than its 95th percentile,
the next primary is asked as well. In any other case the key's answers go to a `Read`, which asks
the remaining primaries at once and counts their answers towards the quorum.

A read with a Paxos ballot also accepts a peer that is behind this node, as is usual while a key is
being written. The merge of the two answers is this node's copy, and the write that follows repairs
the peer.

So a batched read behaves like a read of all primaries whose other requests are slow, and has the
same guarantees. The primaries that had no part in a client's read are checked later
(`background_read_repair.py`). A read before a write needs no such check, as the write goes to all
of them.
"""

from typing import Final

from msgspec import Struct

from dynamo.core.cluster.ring import Route
from dynamo.core.codec import clock_of, decode_clock, decode_siblings
from dynamo.core.ids import NodeId
from dynamo.core.quorum_requirements import min_acks, requirements_of
from dynamo.core.receipts import QuorumTrace
from dynamo.errors import CodecError, DynamoError, PeerLost
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.senders import Senders
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.fallbacks import FallbackReason
from dynamo.node.requests.key_request import Accept, AnyKeyRequest, FallBack, WriteRequest
from dynamo.node.requests.phases import HAS_READ, Reading
from dynamo.node.requests.reads.background_read_repair import BackgroundReadRepair, is_answer
from dynamo.node.requests.reads.latencies import PeerLatencies, ReplicaChoice
from dynamo.node.requests.reads.read import Read
from dynamo.node.requests.tracing import Replies, trace_of_replies
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.replicas import KEYS_MAX, CopyHeld, ReplicaGets, if_any

TIMER_S_MIN: Final = 0.001
"""The resolution of uvloop's timers. They can fire early by as much."""


class _BatchedRead(Struct, eq=False):
    """One read in a batch.

    Attributes:
        sources: the nodes that are asked for the object. The others are asked for its clock.
        answers: by node, the object or clock that it has returned, and the arrival time.
        hedges: how many extra primaries were asked because others were slow.
        is_open: the batch may still complete this read.
        is_unanimous: all answers so far have the same clock.
        fallback_read: the slow-path read of all primaries, which gets all later answers.
    """

    request: AnyKeyRequest
    me: NodeId
    route: Route
    choice: ReplicaChoice
    sources: tuple[NodeId, ...]
    answers: dict[NodeId, tuple[bytes, float]]
    state: bytes | None = None
    clock: bytes | None = None
    hedges: int = 0
    is_open: bool = True
    is_unanimous: bool = True
    fallback_read: Read | None = None

    def reply_trace(self) -> QuorumTrace:
        """The answers so far, for a receipt. All of them have the same clock."""
        source, witnesses, spares = self.choice
        slots = [(node, None) for node in (source, *witnesses, *spares[: self.hedges])]
        replies: Replies = {node: (self.clock or b"", at) for node, (_, at) in self.answers.items()}
        return trace_of_replies(self.me, self.request.began_s, slots, {}, replies)


class ReadBatches:
    """Begins the reads of batches. Owns the peers' latencies and the late checks."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        replica: Replica,
        senders: Senders,
        on_reads_done: Accept,
        fall_back: FallBack,
    ) -> None:
        self.ctx = ctx
        self._view = view
        self._time = time
        self._replica = replica
        self.senders = senders
        self._on_reads_done = on_reads_done
        self._fall_back = fall_back
        self.latencies = PeerLatencies(ctx.me, self._zone_of, view.lagging)
        self._checks = BackgroundReadRepair(ctx, view, time, senders, self.latencies)

    def begin(self, requests: list[AnyKeyRequest]) -> None:
        """Read the local copies of a batch's keys, and send each peer one read request."""
        ctx, me, route_of = self.ctx, self.ctx.me, self._view.route
        questions, keys, last = _OutgoingReads(self), [], None
        for request in requests:
            quorum, route = request.read, request.attempt.route  # only a write has a route yet
            if (
                route is None
                or quorum.n != request.write.n
                or quorum.sloppy != request.write.sloppy
            ):
                route = route_of(request.encoded, quorum.n, sloppy=quorum.sloppy)
            preference = route.preference
            # reuse the last result: most requests of a batch have the same quorum
            if quorum is not last or preference.sets:
                enough = min_acks(
                    requirements_of(quorum, route.slots, preference.sets, preference.machines)
                )
                last = None if preference.sets else quorum
            choice = None
            if enough is not None:
                needed, among = enough
                if among is None:
                    choice = self.latencies.choose(route.slots, needed)
                elif me not in preference.newcomers:
                    choice = self.latencies.choose_among(route.slots, needed, among)
            if choice is None:
                self._fall_back(request, FallbackReason.PLACEMENT)
            else:
                keys.append(_BatchedRead(request, me, route, choice, (choice.source,), {}))
        own = [key.request.encoded for key in keys if key.choice.source == me]
        states, now_s = iter(self._replica.own_copies(own, [False] * len(own))), ctx.stopwatch_s()
        decided: list[_BatchedRead] = []
        for key in keys:
            source, witnesses, _ = key.choice
            if source != me:
                questions.ask(source, key, False)
            elif (state := next(states)) is None:
                is_large = self._replica.fetcher.size_bytes(key.request.encoded)
                self.fall_back(key, FallbackReason.LARGE if is_large else FallbackReason.DISK)
                continue
            elif not (state or key.request.read.notfound_ok):
                self.fall_back(key, FallbackReason.DIFFER)
                continue
            else:
                key.state, key.clock, key.answers[me] = state, _clock_in(state), (state, now_s)
                if not witnesses:
                    decided.append(key)
            for node in witnesses:
                questions.ask(node, key, True)
        questions.send()
        self.finish_agreed_reads(decided)

    def _zone_of(self, node: NodeId) -> str:
        placement = self._view.ring.placement
        seat = None if placement is None else placement.members.get(node)
        return "" if seat is None else seat.zone

    def finish_agreed_reads(self, keys: list[_BatchedRead]) -> None:
        """Finish the reads of keys on which enough primaries agree."""
        requests, expect = [], self._checks.expect
        for key in keys:
            request, answers = key.request, key.answers
            assert key.state is not None, "a source has answered"
            try:
                request.state = decode_siblings(key.state)
            except CodecError:
                self.hand_over(key, FallbackReason.FAILED, needs_object=False)
                continue
            key.is_open, request.phase, request.reply_trace = False, HAS_READ, key.reply_trace
            request.primaries, request.holders = len(answers), len(answers) * key.is_unanimous
            requests.append(request)
            if isinstance(request, WriteRequest):
                request.attempt.is_local_copy_cached = key.me in answers
            elif request.is_counted:
                preference = key.route.preference
                for node in dict(key.route.slots) if key.hedges else key.choice.spares:
                    if node not in answers and node not in preference.newcomers:
                        expect(node, request.encoded, key.clock or b"", request.read.n)
        if requests:
            self._on_reads_done(requests)

    def adopt_newest_local_state(self, key: _BatchedRead, clock: bytes) -> bool:
        """For a Paxos read, adopt the newest local state if it covers a peer's `clock`.

        Returns whether the state was adopted.
        """
        if not key.request.attempt.read_condition or key.sources != (key.me,) or not key.state:
            return False
        try:
            newest = self._replica.newest_copy(key.request.encoded)
            covers = decode_clock(clock_of(newest)).covers
            if not (covers(decode_clock(clock)) and covers(decode_clock(clock_of(key.state)))):
                return False
        except DynamoError:
            return False
        key.state, key.is_unanimous = newest, False
        return True

    def hedge(self, key: _BatchedRead, late: NodeId, questions: "_OutgoingReads") -> None:
        """Ask a spare primary, because the node `late` takes longer than usual.

        While the partition moves, a spare's answer may not count, so the slow path takes over.
        """
        spares = key.choice.spares[key.hedges :]
        self.ctx.counters.reads_hedged += bool(spares) and not key.hedges
        if not spares and (key.state is not None or not key.hedges):
            return  # there is nobody else to ask
        if not spares or key.route.preference.sets:
            self.hand_over(key, FallbackReason.LATE, needs_object=key.state is None)
            return
        key.hedges += 1
        if is_source := late in key.sources:
            key.sources += (spares[0],)
        questions.ask(spares[0], key, not is_source)

    def hand_over(self, key: _BatchedRead, why: FallbackReason, *, needs_object: bool) -> None:
        """Move a key to the slow path, where a `Read` of all primaries reuses its answers."""
        request, unasked = key.request, key.choice.spares[key.hedges :]
        key.fallback_read = read = Read(
            self.ctx,
            self._time,
            self.senders,
            request.encoded,
            key.route,
            request.read,
            None,
            request.attempt.read_condition,
        )
        request.phase, request.reply_trace = Reading(read), read.reply_trace
        sources = {*key.sources, *unasked[:needs_object]}
        read.take_over(request.began_s, sources, key.answers, unasked)
        self.fall_back(key, why)

    def fall_back(self, key: _BatchedRead, why: FallbackReason) -> None:
        """Move a key to the slow path, which reads it anew unless `hand_over` has made a `Read`."""
        key.is_open = False
        self._fall_back(key.request, why)


class _OutgoingReads:
    """Groups the reads of a batch into one message for each peer."""

    def __init__(self, batches: ReadBatches) -> None:
        self._batches = batches
        self._open: dict[NodeId, _PeerReads] = {}

    def ask(self, node: NodeId, key: _BatchedRead, version_only: bool) -> None:
        question = self._open.get(node)
        if question is None or len(question.keys) == KEYS_MAX:
            if question is not None:
                question.send()
            question = self._open[node] = _PeerReads(self._batches, node)
        question.keys.append(key)
        question.version_only.append(version_only)

    def send(self) -> None:
        for question in self._open.values():
            question.send()


class _PeerReads:
    """One message of reads to one peer. They share a hedging timer, and give one latency sample."""

    def __init__(self, batches: ReadBatches, node: NodeId) -> None:
        self._batches = batches
        self._node = node
        self._is_overdue = False
        self.keys: list[_BatchedRead] = []
        self.version_only: list[bool] = []

    def send(self) -> None:
        ctx, requests = self._batches.ctx, [key.request for key in self.keys]
        self._sent_s = ctx.stopwatch_s()
        patience_s = max(self._batches.latencies.p95_s(self._node), TIMER_S_MIN)
        self._timer = ctx.loop.call_later(
            patience_s, self._on_hedge_timer, self._sent_s + patience_s
        )
        ctx.deadlines.add(self, min([request.deadline_s for request in requests]))
        epoch = self.keys[0].route.epoch
        conditions = if_any([request.attempt.read_condition for request in requests])
        message = ReplicaGets(
            [request.encoded for request in requests], self.version_only, epoch, conditions
        )
        self._batches.senders.send(
            self._node, message, ctx.config.replica_timeout_s, self._on_reply
        )

    def _on_hedge_timer(self, due_s: float) -> None:
        batches = self._batches
        if due_s - batches.ctx.stopwatch_s() > TIMER_S_MIN / 4:
            self._timer = batches.ctx.loop.call_later(TIMER_S_MIN, self._on_hedge_timer, due_s)
            return
        self._is_overdue, questions = True, _OutgoingReads(batches)
        batches.latencies.overdue(self._node)
        for key in self.keys:
            if key.is_open:
                batches.hedge(key, self._node, questions)
        questions.send()

    def expire(self) -> None:
        """The earliest deadline has passed. Fall back: the slow path has a deadline per key."""
        for key in self.keys:
            if key.is_open:
                self._batches.hand_over(key, FallbackReason.LATE, needs_object=False)

    def _on_reply(self, node: NodeId, reply: Reply | DynamoError) -> None:
        batches, ctx = self._batches, self._batches.ctx
        self._timer.cancel()
        ctx.deadlines.remove(self)
        if not is_answer(reply, len(self.keys)):
            # A failure counts as a timeout, so that a peer that refuses quickly is not preferred.
            batches.latencies.answered(
                node, ctx.config.replica_timeout_s, was_overdue=self._is_overdue
            )
            self._on_failure(
                reply if isinstance(reply, DynamoError) else PeerLost("a senseless answer")
            )
            return
        came_s, skipped, decided = ctx.stopwatch_s(), reply.skipped, []
        batches.latencies.answered(node, came_s - self._sent_s, was_overdue=self._is_overdue)
        for at, (key, data) in enumerate(zip(self.keys, reply.data, strict=True)):
            if key.fallback_read is not None:
                key.fallback_read.ask(node) if at in skipped else key.fallback_read.on_reply(
                    node, CopyHeld(data)
                )
            elif not key.is_open:
                continue
            elif at in skipped:
                batches.fall_back(key, FallbackReason.LARGE)
            else:
                clock: bytes | None = data
                if not self.version_only[at]:
                    key.state, clock = data, _clock_in(data)
                if not key.answers:
                    key.clock = clock
                key.answers[node] = data, came_s
                if (
                    clock is None
                    or (clock != key.clock and not batches.adopt_newest_local_state(key, clock))
                    or not (data or key.request.read.notfound_ok)
                ):
                    batches.hand_over(key, FallbackReason.DIFFER, needs_object=False)
                elif len(key.answers) > len(key.choice.witnesses) and key.state is not None:
                    decided.append(key)
        batches.finish_agreed_reads(decided)

    def _on_failure(self, error: DynamoError) -> None:
        for key in self.keys:
            if key.is_open:
                self._batches.hand_over(
                    key, FallbackReason.FAILED, needs_object=self._node in key.sources
                )
            if key.fallback_read is not None:
                key.fallback_read.on_reply(self._node, error)


def _clock_in(state: bytes) -> bytes | None:
    try:
        return clock_of(state)
    except CodecError:
        return None

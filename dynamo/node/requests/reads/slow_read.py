"""A read that asks all replicas: counts answers, fetches missing values, repairs primaries.

Most reads ask fewer, and come here only if something is unusual (`read_batches.py`).

One replica is asked for the whole object, the others only for its clock. Nearly always all clocks
are equal, and one object crosses the network. If they differ, the objects with unknown values are
fetched (`replies.py`).

A read continues after its answer: when the last reply is in, primaries that are behind are sent the
merged state (`read_repair.py`).

New replicas that are still copying the partition are asked too. A key that they do not hold yet
causes no read repair.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from dynamo.core.cluster.preference_list import Route
from dynamo.core.encoding.codec import clock_of, context_of_clocks, decode_clock, encode_siblings
from dynamo.core.hints.waits import limit_without_grace_ms
from dynamo.core.ids import NodeId
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.quorums.quorum import ReadQuorum
from dynamo.core.quorums.tally import QuorumVerdict
from dynamo.core.receipts import QuorumTrace
from dynamo.core.versioning.siblings import EMPTY, Context, Siblings
from dynamo.errors import (
    BallotTooLow,
    CodecError,
    DeadlineExceeded,
    DynamoError,
    NotReady,
    QuorumError,
    StaleEpoch,
)
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.peers.large_states import SizeCheckedCallback
from dynamo.node.peers.senders import Senders
from dynamo.node.requests.primary_wait import PrimaryWait
from dynamo.node.requests.reads.read_repair import repair_primaries
from dynamo.node.requests.reads.replies import ReadReplies
from dynamo.node.requests.tracing import Replies, TraceRecorder, trace_of_replies
from dynamo.rpc.caller import OnReply
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.replicas import (
    MISSING,
    CopyAfterHintWait,
    CopyReply,
    ReplicaGet,
    TracedWait,
)

log = logging.getLogger(__name__)

OBJECT_WAIT_S = 0.02
"""How long a read that has its quorum of clocks waits for the value before it asks elsewhere."""


class CopyRemoved(Exception):
    """A node reported a clock, but held nothing when it was asked for the object.

    The node has collected a tombstone or delivered a hint. It has not failed, but its copy may have
    moved to a node that had already answered, so the read must be retried.
    """


class MemoryNeeded(Exception):
    """The value is too large to fetch now. The read must wait for memory, and then start again."""

    def __init__(self, size_bytes: int) -> None:
        super().__init__(size_bytes)
        self.size_bytes = size_bytes


def _trace_hint_wait(
    recorder: TraceRecorder, on_reply: OnReply[Any], node: NodeId, reply: Reply | DynamoError
) -> None:
    """Record the hints that a replica waited for, and pass on the rest of its reply."""
    if type(reply) is CopyAfterHintWait:
        recorder.record_awaited_hints(node, reply.awaited_hints)
        reply = CopyReply(reply.data, reply.may_lack)
    on_reply(node, reply)


class SlowPathRead:
    """One read and the answers to it.

    Attributes:
        began_s: when it was sent, on the stopwatch.
        done: gets the merged state of all nodes that answered, or the error. After
            `StaleEpoch`, `BallotTooLow` or `CopyRemoved` the read has to be retried.
        reserve_for_value: returns whether there is memory to fetch a large value from a peer.
    """

    def __init__(
        self,
        ctx: NodeContext,
        time: ClusterTime,
        senders: Senders,
        key: bytes,
        route: Route,
        quorum: ReadQuorum,
        trace_recorder: TraceRecorder | None = None,
        ballot: bytes = b"",
        *,
        has_session: bool = False,
        needs_values: bool = True,
        hint_wait_ms: int = 0,
        primary_wait: PrimaryWait | None = None,
    ) -> None:
        """Prepare the read; `start` sends it.

        Args:
            ctx: the node that coordinates.
            time: the cluster time, which decides when values expire.
            senders: send requests to the replicas.
            key: encoded key.
            route: the nodes to ask.
            quorum: the answers that are needed.
            trace_recorder: the record for the receipt, if the client wants one.
            ballot: the Paxos ballot to send with the read; empty if there is none.
            has_session: the result goes into a session token, which may name only durable writes.
            needs_values: if False, only `context` has a result, and nothing is repaired.
            hint_wait_ms: how long a replica may wait for the key's hints before it answers.
            primary_wait: applies the majority rule, if the request could lose data. The holders
                of the key's hints then get the same grace period.

        Raises:
            QuorumError: too few nodes can be asked. The request had no effect (`definite`).
        """
        preference = route.preference
        self._tally = tally = preference.new_read_tally(quorum, route.slots)
        self._trace_recorder = trace_recorder
        if trace_recorder is not None:
            trace_recorder.record_route(route, quorum.required_acks)
        if tally.verdict is QuorumVerdict.LOST:
            self._trace_lost_quorum()
            what, needed, got = tally.shortfall(before_sending=True)
            raise QuorumError(what, needed=needed, got=got, definite=True)
        self._ctx = ctx
        self._time = time
        self._senders = senders
        self._watcher = senders.stragglers.watcher
        self._key = key
        self.route = route
        self.primary_wait = primary_wait
        self._ballot = ballot
        self._hint_wait_ms = hint_wait_ms
        self._hint_wait = self._compute_hint_wait()
        self._stands_in_for: dict[NodeId, NodeId | None] = dict(route.slots)
        self.began_s = ctx.stopwatch_s()
        self._asked_s: dict[NodeId, float] = {}
        self._replies: Replies = {}
        self._copies = ReadReplies()
        self._refilling_nodes: set[NodeId] = set()
        self._counts_refilling = quorum.counts_refilling
        self._shows_stalled = (
            quorum.sloppy and not (ballot or has_session) and senders.stragglers.is_hedging
        )
        self._fetching_from: dict[NodeId, float] = {}
        self._object_from: set[NodeId] = set()
        self._awaits_object = True
        self._fetch_is_late = False
        self._lacks_memory = False
        self.reserve_for_value: Callable[[int], bool] | None = None
        self._has_object_timer = False  # keeping the timer would form a reference cycle
        self._on_late_state: Callable[[Siblings], None] | None = None
        self._needs_values = needs_values
        self._repairs = ctx.repairs.read_repair and needs_values
        self._repair_until_s = ctx.loop.time() + ctx.cluster.stragglers_s_max
        self.done: asyncio.Future[Siblings] = ctx.loop.create_future()

    def start(self, *, is_local_copy_behind: bool = False) -> None:
        """Send the read to all nodes.

        The node asked for the whole object comes last: it may be this one, which answers at once.
        If the local copy must wait for hints, a peer is asked, since the quorum may be met first.
        """
        nodes = self._stands_in_for
        object_from = self._ctx.me
        if object_from not in nodes or object_from in self.route.preference.newcomers:
            object_from = next(iter(nodes))
        elif is_local_copy_behind:
            peers = (node for node in nodes if node != self._ctx.me and nodes[node] is None)
            object_from = next(peers, object_from)
        if self._trace_recorder is not None:
            for node, stands_in_for in nodes.items():
                self._trace_recorder.record_request(node, stands_in_for)
        if self._needs_values:
            self._object_from.add(object_from)
        for node in nodes:
            if node != object_from:
                self.ask_replica(node)
        self.ask_replica(object_from)

    def continue_from_batch(
        self,
        began_s: float,
        object_from: set[NodeId],
        answers: Mapping[NodeId, tuple[bytes, float]],
        unasked: list[NodeId],
    ) -> None:
        """Instead of `start`: continue the read of a batch, which has asked some of the nodes.

        Args:
            began_s: its start, by the stopwatch.
            object_from: the nodes that were or are to be asked for the object.
            answers: by node, the state or clock that the batch has received, and its arrival time.
            unasked: the nodes to ask now.
        """
        self._asked_s = dict.fromkeys(unasked, self.began_s)
        self._repair_until_s -= self.began_s - began_s
        self.began_s = began_s
        self._object_from = object_from
        for node, (data, came_s) in answers.items():
            self._count(node, CopyReply(data), came_s)
        for node in unasked:  # last, because this node may be one of them and answers at once
            self.ask_replica(node)
        self._advance()

    def ask_replica(self, node: NodeId) -> None:
        """Ask a replica for the whole object if it was chosen to send it, else for its clock."""
        self._send(node, self.on_reply, whole=node in self._object_from)

    def ask_after_skip(self, node: NodeId) -> None:
        """Ask a replica that has skipped the key in a batch, which may have used up some grace."""
        self._hint_wait = self._compute_hint_wait()
        self.ask_replica(node)

    def _send(self, node: NodeId, on_reply: OnReply[Any], *, whole: bool) -> None:
        stands_in_for = self._stands_in_for[node] or ""
        ballot = b"" if stands_in_for else self._ballot
        request = ReplicaGet(
            self._key,
            stands_in_for=stands_in_for,
            version_only=not whole,
            epoch=self.route.epoch,
            ballot=ballot,
            shows_stalled=self._shows_stalled,
        )
        # A node that has answered has already waited for its hints.
        limit_ms, request.hint_grace_ms = (0, 0) if node in self._replies else self._hint_wait
        request.hint_wait_ms = limit_ms
        if self._trace_recorder is not None and limit_ms:
            request.hint_wait_ms = TracedWait(limit_ms)
            on_reply = partial(_trace_hint_wait, self._trace_recorder, on_reply)
        if whole:
            checked = SizeCheckedCallback(on_reply)
            checked.accepts_size = self._accepts_size
            on_reply = checked
        self._senders.send(node, request, self._ctx.config.replica_timeout_s, on_reply)

    def _compute_hint_wait(self) -> tuple[int, int]:
        """The `hint_wait_ms` and `hint_grace_ms` of a request that is sent now."""
        stragglers = self._senders.stragglers
        limit_ms = self._hint_wait_ms
        if not (limit_ms and stragglers.is_hedging):
            return limit_ms, 0
        grace_ms = 0
        if self.primary_wait is not None:
            grace_ms = max(int(1000 * (self.primary_wait.until_s - self._ctx.stopwatch_s())), 0)
        if not grace_ms:
            usual_ms = limit_without_grace_ms(stragglers.delay_s, stragglers.greatest_distance_s)
            limit_ms = min(limit_ms, usual_ms)
        return limit_ms, grace_ms

    def _accepts_size(self, size_bytes: int) -> bool:
        reserve = self.reserve_for_value
        if reserve is not None and not self.done.done() and not reserve(size_bytes):
            self._lacks_memory = True
            self._repairs = False
            self.done.set_exception(MemoryNeeded(size_bytes))
        return not self._lacks_memory

    def on_reply(self, node: NodeId, reply: Reply | DynamoError) -> None:
        """Handle the answer of a node; called once for each."""
        self._count(node, reply, self._ctx.stopwatch_s())
        self._watcher.notify(self)
        self._advance()

    def _count(self, node: NodeId, reply: Reply | DynamoError, came_s: float) -> None:
        whole = node in self._object_from
        if whole:
            self._awaits_object = False
        clock = self._record(node, reply, whole=whole)
        if type(reply) is CopyReply and reply.may_lack:
            self._refilling_nodes.add(node)
        if clock is None or node in self._refilling_nodes:
            self._tally.record_failure(node)
        elif clock == MISSING:
            self._tally.record_not_found(node)
        else:
            self._tally.record_success(node)
        self._replies[node] = reply if clock is None else clock, came_s
        if self._trace_recorder is None:
            return
        if clock is None:
            self._trace_recorder.record_read_failure(node, reply)
        else:
            self._trace_recorder.record_read_answer(node, clock)

    def _record(self, node: NodeId, reply: Reply | DynamoError, *, whole: bool) -> bytes | None:
        """Record what `node` holds. Returns its clock, or None if it failed."""
        if type(reply) is not CopyReply:
            if type(reply) is StaleEpoch:
                self._retry_on_new_epoch()
            elif type(reply) is BallotTooLow and not self.done.done():
                self.done.set_exception(BallotTooLow(node=node))
            return None
        if reply.data == MISSING and node in self.route.preference.newcomers:
            return MISSING
        try:
            self._copies.add(node, reply.data, whole=whole)
        except CodecError as error:
            log.error("replica reply does not decode", extra={"peer": node, "why": str(error)})
            return None
        return self._copies.clocks[node]

    def _retry_on_new_epoch(self) -> None:
        """Fail the read so that it is retried, because the replicas of the key have changed."""
        self._repairs = False
        if not self.done.done():
            self.done.set_exception(StaleEpoch("the placement has changed"))

    def _advance(self) -> None:
        """Resolve `done` if the tally is decided, and repair primaries after the last answer."""
        if not self.done.done():
            verdict = self._tally.verdict
            if verdict is QuorumVerdict.LOST and self._counts_refilling and self._refilling_nodes:
                verdict = self._count_refilling_nodes()
            if verdict is not QuorumVerdict.PENDING and self._awaits_primaries(verdict):
                return
            if verdict is QuorumVerdict.MET:
                if self._trace_recorder is not None:
                    self._finish_traced(self._trace_recorder)
                elif (known := self._merged_state()) is not None:
                    self.done.set_result(known)
            elif verdict is QuorumVerdict.LOST:
                self._give_up()
        elif self._on_late_state is not None and (known := self._merged_state()) is not None:
            self._on_late_state(known)
        if self._repairs and self._copies.differ and self._tally.all_replied:
            self._repair_primaries()

    def report_late_replies(self, on_state: Callable[[Siblings], None] | None) -> None:
        """Pass the merged state of a finished read to `on_state`, now and after each reply."""
        self._on_late_state = on_state
        self._advance()

    def _finish_traced(self, recorder: TraceRecorder) -> None:
        recorder.record_quorum_met()  # the value may arrive after the replies that meet the quorum
        if (known := self._merged_state()) is not None:
            recorder.record_version(clock_of(encode_siblings(known)))
            self.done.set_result(known)

    def _awaits_primaries(self, verdict: QuorumVerdict) -> bool:
        """Whether the read has a result, but the majority rule holds it back."""
        wait = self.primary_wait
        tally = self._tally
        if wait is None or not (verdict is QuorumVerdict.MET or tally.may_answer_not_found):
            return False
        return bool(wait.awaited(self.answered_nodes(), tally.awaited))

    def poll_primaries(self) -> None:
        """Finish the read if it was waiting only for primaries whose grace period has ended."""
        wait = self.primary_wait
        if wait is not None and not wait.poll(self.answered_nodes(), self._tally.awaited):
            self._advance()

    def _count_refilling_nodes(self) -> QuorumVerdict:
        """The quorum verdict if nodes that are rebuilding a lost disk count as stand-ins.

        They are the last resort, so the verdict is `PENDING` until all nodes have answered.
        """
        if not self._tally.all_replied:
            return QuorumVerdict.PENDING
        for node in self._refilling_nodes & self._copies.clocks.keys():
            self._tally.count_as_stand_in(node, has_key=self._copies.clocks[node] != MISSING)
        return self._tally.verdict

    def _give_up(self) -> None:
        if self._tally.failed_only_by_not_found:
            self.done.set_result(EMPTY)
            return
        if self._tally.may_answer_not_found:
            known = self._merged_state()
            if known is None:
                return
            if not len(known) or is_dead(encode_siblings(known), self._time.now_ms()):
                if self._tally.all_replied:
                    self.done.set_result(EMPTY)
                return
        what, needed, got = self._tally.shortfall()
        self._trace_lost_quorum()
        error = QuorumError(what, needed=needed, got=got, definite=True)
        if reasons := self._reasons_for_failures():
            error.reason = "; ".join(sorted(reasons))
            error.add_note(error.reason)
        self.done.set_exception(error)

    def _reasons_for_failures(self) -> set[str]:
        """Why nodes that have answered do not count towards the quorum."""
        reasons = {str(reply) for reply in self.failures().values() if type(reply) is NotReady}
        return reasons | {
            f"{node} may have lost data, and does not count until it is repaired (see `dynamo"
            " status`)"
            for node in self._refilling_nodes
        }

    def _trace_lost_quorum(self) -> None:
        if self._trace_recorder is not None:
            self._trace_recorder.record_quorum_lost()

    def _merged_state(self) -> Siblings | None:
        """The merged state of all nodes that answered.

        None while a value is missing of which only the clock is known. That value is then fetched.
        """
        if not self._needs_values:
            return EMPTY
        merged = self._copies.merge_copies()
        if isinstance(merged, Siblings):
            return merged
        if self._awaits_object and self._object_from == {self._ctx.me}:
            return None  # the object is coming from the local disk; no peer would be quicker
        if not self._has_object_timer:
            self._has_object_timer = True
            self._ctx.loop.call_later(OBJECT_WAIT_S, self._stop_waiting)
        if not self._awaits_object:
            nodes = self._copies.replicas_with_same_clock(merged) if self._fetch_is_late else merged
            self._fetch([node for node in nodes if node not in self._fetching_from])
        return None

    def _stop_waiting(self) -> None:
        self._awaits_object = False
        self._fetch_is_late = bool(self._fetching_from)
        self._advance()

    def _fetch(self, nodes: list[NodeId]) -> None:
        # Record them all before sending, as this node may answer immediately.
        self._fetching_from |= dict.fromkeys(nodes, self._ctx.stopwatch_s())
        if nodes:
            self._watcher.notify(self)
        for node in nodes:
            self._ctx.counters.objects_fetched += 1
            if self._trace_recorder is not None:
                self._trace_recorder.record_fetch_request(node)
            self._send(node, self._on_fetched, whole=True)

    def _on_fetched(self, node: NodeId, reply: Reply | DynamoError) -> None:
        del self._fetching_from[node]
        self._watcher.notify(self)
        clock = self._record(node, reply, whole=True)
        if clock == MISSING and not self.done.done():
            self.done.set_exception(CopyRemoved())
        if not clock:
            del self._copies.clocks[node]
            self._replies[node] = reply, self._ctx.stopwatch_s()
            self._tally.record_failure(node)
        if self._trace_recorder is not None:
            self._trace_recorder.record_fetch_answer(node, self._copies.clocks.get(node), reply)
        self._advance()

    def _repair_primaries(self) -> None:
        """Send the merged state to each primary that is behind."""
        if self._fetching_from or (known := self._merged_state()) is None:
            return
        self._repairs = False
        if self._ctx.loop.time() <= self._repair_until_s:
            slots = self.route.slots
            clocks = self._copies.clocks
            repair_primaries(
                self._ctx,
                self._senders.send_batched,
                self._key,
                known=known,
                slots=slots,
                clocks=clocks,
                trace_recorder=self._trace_recorder,
                read_again=partial(
                    _read_for_repair, self._ctx, self._time, self._senders, self._key, self.route
                ),
            )

    def context(self) -> Context:
        """The causal context of all that the nodes have reported so far."""
        return context_of_clocks(set(self._copies.clocks.values()))

    def answered_primary_count(self) -> int:
        """The number of primaries that have answered from a complete copy of the partition."""
        lacking = self._refilling_nodes.union(self.route.preference.newcomers)
        return sum(
            self._stands_in_for[node] is None and node not in lacking
            for node in self._copies.clocks
        )

    def has_joint_majority(self) -> bool | None:
        """Whether most old and most new replicas have answered; None if nothing is moving."""
        primaries = {node for node in self.answered_nodes() if self._stands_in_for[node] is None}
        return self.route.preference.is_joint_majority(primaries)

    def awaited_nodes(self) -> dict[NodeId, float]:
        """The nodes whose replies are outstanding, with the times at which they were asked."""
        asked_s = {node: self._asked_s.get(node, self.began_s) for node in self._tally.awaited}
        return asked_s | self._fetching_from

    def answered_nodes(self) -> set[NodeId]:
        """The nodes whose replies count towards the quorum."""
        return self._replies.keys() - self.failures().keys()

    def failures(self) -> dict[NodeId, object]:
        """The replies that do not count towards the quorum, by node."""
        return {
            node: reply
            for node, (reply, _) in self._replies.items()
            if not isinstance(reply, bytes) or node in self._refilling_nodes
        }

    def is_unanimous(self) -> bool:
        """Whether all replicas that have answered hold the same version of the key."""
        return not self._copies.differ

    def holders_of(self, state: Siblings) -> set[NodeId]:
        """The primaries that have reported exactly `state`, from a complete copy."""
        wanted = state.clock()
        holders = set()
        for node, encoded in self._copies.clocks.items():
            if self._stands_in_for[node] is None and node not in self._refilling_nodes:
                held = decode_clock(encoded) if encoded else EMPTY.clock()
                if held.covers(wanted) and wanted.covers(held):
                    holders.add(node)
        return holders

    def reply_trace(self) -> QuorumTrace:
        """What the nodes have answered so far."""
        slots = self.route.slots
        return trace_of_replies(self._ctx.me, self.began_s, slots, self._asked_s, self._replies)

    def expire(self) -> None:
        """Fail the read, because its deadline has passed."""
        self.poll_primaries()
        if not self.done.done():
            self._trace_lost_quorum()
            self.done.set_exception(DeadlineExceeded(definite=True))


def _read_for_repair(
    ctx: NodeContext, time: ClusterTime, senders: Senders, key: bytes, route: Route
) -> None:
    """Read a key only to repair it. A read that fails still repairs the primaries that answered."""
    node_count = len(route.slots)
    with suppress(QuorumError):
        read = SlowPathRead(ctx, time, senders, key, route, ReadQuorum(n=node_count, r=node_count))
        read.done.add_done_callback(asyncio.Future.exception)
        read.start()

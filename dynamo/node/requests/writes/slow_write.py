"""Coordinates one write: sends it to replicas, counts answers, replaces nodes that fail.

Most writes need none of this, and come here only if something is unusual (`write_batches.py`).

A write continues after its answer, so that it reaches N nodes and not only W: later replies still
count, and a primary that fails late is still replaced by a stand-in. If there is no stand-in left,
or none is allowed, the coordinator keeps the hint (`coordinator_hints.py`).

Example: the primaries are A, B and C, and W = 2. A and B store the write, and the client gets its
answer. Then C times out. The stand-in D is sent the write, and keeps it as a hint for C.

`core/quorums/replica_failures.py` decides what happens when a replica fails or is a straggler. The
coordinator's own disk is treated like any other replica. A straggler and its stand-in count once.
A write that could lose data also waits for a majority of its primaries (`core/quorums/grace.py`).

If this node is a stand-in itself and has no free space for the hint, the next stand-in takes its
place before anything is sent. If there is none and the other nodes are too few, the write is
refused.
"""

import asyncio
from collections.abc import Callable, Mapping, Set
from functools import partial
from itertools import chain

from dynamo.core.cluster.preference_list import Route
from dynamo.core.encoding.codec import clock_of
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.core.quorums.replica_failures import Action, Failure, QuorumState, choose_action
from dynamo.core.quorums.tally import QuorumVerdict, Tally
from dynamo.core.quorums.timing import ALERT_CHECK_FRACTION, TIMER_SLACK_S
from dynamo.core.receipts import QuorumTrace
from dynamo.core.sizes import USUAL_TIMEOUT_BYTES_MAX
from dynamo.errors import (
    BadRequest,
    DeadlineExceeded,
    DynamoError,
    NoDiskSpace,
    Overloaded,
    QuorumError,
    StaleEpoch,
    StorageError,
    UnknownEpoch,
)
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.peers.request_watcher import RequestWatcher
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.node.requests.primary_wait import PrimaryWait
from dynamo.node.requests.tracing import Replies, TraceRecorder, trace_of_replies
from dynamo.node.requests.writes.coordinator_hints import CheckFreeSpace, CoordinatorHints
from dynamo.node.requests.writes.hooks import WriteHooks
from dynamo.node.requests.writes.write_failures import WriteFailures, too_few_nodes
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import RelayPut, ReplicaPut

_CATCH_UP_POLL_S = 0.02

_QUEUE_PAUSE_S = 0.05
_LARGE_QUEUE_PAUSE_S = 0.25

_RELAYS_MAX = 2
"""The most nodes through which a write is relayed to one straggler."""

_FAILURE_BY_ERROR: Mapping[type[DynamoError], Failure] = {
    BadRequest: Failure.INVALID,
    StaleEpoch: Failure.NEWER_PLACEMENT,
    UnknownEpoch: Failure.OLDER_PLACEMENT,
    Overloaded: Failure.OVERLOADED,
}


class SlowPathWrite:
    """One write and the answers to it.

    Attributes:
        acks: number of nodes that have stored it.
        began_s: when it was sent, on the stopwatch.
        done: resolved when the quorum is met, or failed with the reason why it cannot be met. After
            `StaleEpoch` the same state has to be sent again.
    """

    def __init__(
        self,
        ctx: NodeContext,
        send: Send,
        hooks: WriteHooks,
        key: bytes,
        route: Route,
        quorum: WriteQuorum,
        stand_ins: Callable[[bytes, WriteQuorum], list[NodeId]],
        check_free_space: CheckFreeSpace,
        replaces_until_s: float,
        trace_recorder: TraceRecorder | None = None,
        primary_wait: PrimaryWait | None = None,
    ) -> None:
        """Prepare the write; `start` sends it.

        Args:
            ctx: the node that coordinates; it keeps the hints that no other node takes.
            send: sends a request to a node.
            hooks: handle the refusals of replicas.
            key: encoded key.
            route: the nodes to ask first.
            quorum: the acknowledgements that are needed.
            stand_ins: returns the stand-ins that can be asked now, in order of preference.
            check_free_space: checks whether this node can keep a hint.
            replaces_until_s: loop time after which no node is replaced, because the write may have
                been deleted and collected since.
            trace_recorder: the record for the receipt, if the client wants one.
            primary_wait: applies the majority rule, if the request could lose data.

        Raises:
            QuorumError: too few nodes can be asked. The request had no effect (`definite`).
        """
        self._key = key
        self._quorum = quorum
        self._ctx = ctx
        self._send = send
        self._hooks = hooks
        self._preference = route.preference
        self._stand_ins = stand_ins
        self._hints = CoordinatorHints(ctx, send, hooks, key, check_free_space, trace_recorder)
        self._failures = WriteFailures(hooks, key)
        self._stand_ins_left: list[NodeId] | None = None
        self._replaces_until_s = replaces_until_s
        self.began_s = ctx.stopwatch_s()
        self._asked_s: dict[NodeId, float] = {}
        self._replies: Replies = {}
        self._replied: set[NodeId] = set()
        self._trace_recorder = trace_recorder
        self._primary_wait = primary_wait
        self._state = self._stamp = b""
        self._counts_own_copy = False
        self._has_placement_changed = False
        self._no_space_retries = 0
        self._on_settled: Callable[[], None] | None = None
        self._watcher: RequestWatcher | None = None  # set once `hedge` has run
        self._overloads: dict[NodeId, int] = {}
        self._relays: dict[NodeId, list[NodeId]] = {}
        self.route = route
        # Each node that was asked, with the primary that it stands in for, if any.
        self._stands_in_for: dict[NodeId, NodeId | None] = dict(route.slots)
        if trace_recorder is not None:
            trace_recorder.record_route(route, quorum.awaited_acks)
        try:
            self._tally = new_write_tally(route, quorum)
        except QuorumError:
            self._trace_lost_quorum()
            raise
        self.done: asyncio.Future[None] = ctx.loop.create_future()

    @property
    def stored_by(self) -> set[NodeId]:
        """The nodes that have stored the write."""
        return self._tally.succeeded

    @property
    def acks(self) -> int:
        """Number of nodes that have stored the write, or of machines if quorums count those."""
        return self._preference.quorum_size_of(self._tally.succeeded, self._stands_in_for.items())

    @property
    def is_at_stand_ins_only(self) -> bool:
        """Whether the coordinator is not a primary, and no primary has stored the write so far."""
        took_part = {self._ctx.me, *self._tally.succeeded}
        return took_part.isdisjoint(self._preference.primaries)

    @property
    def is_stored_nowhere(self) -> bool:
        """Whether every node has definitely refused the write, the coordinator included."""
        return self._counts_own_copy and self._is_settled and not self._may_be_stored

    @property
    def _may_be_stored(self) -> bool:
        return self.acks > 0 or self._hints.may_exist or not self._failures.are_definite

    @property
    def _is_settled(self) -> bool:
        return self._tally.all_replied and not self._hints.in_flight

    def call_when_settled(self, callback: Callable[[], None], wait_s_max: float) -> None:
        """Call `callback` once all nodes have replied, or have had as long again as the quorum.

        The time limit keeps a frozen replica from slowing down the writes that follow. The
        callback may be called twice.
        """
        if self._is_settled:
            callback()
            return
        self._on_settled = callback
        wait_s = min(self._ctx.stopwatch_s() - self.began_s, wait_s_max)
        self._ctx.loop.call_later(wait_s, callback)

    def replace_self_if_hint_full(self, state: bytes) -> None:
        """Before sending: if this node is a stand-in without space for the hint, choose another.

        Raises:
            QuorumError: there is no other stand-in, and the other nodes are too few. The request
                had no effect (`definite`).
        """
        me = self._ctx.me
        primary = self._stands_in_for.get(self._ctx.me)
        if primary is None:
            return
        try:
            self._hints.check_free_space(primary, state)
        except StorageError as error:
            stand_in = self._next_stand_in(me)  # never this node, which still has its slot
            del self._stands_in_for[me]
            if stand_in is not None:
                self._stands_in_for[stand_in] = primary
                self._tally.record_stand_in_asked(stand_in, primary)
            else:
                self._tally.record_no_stand_in(primary)
            self._tally.record_failure(me)
            if self._tally.verdict is QuorumVerdict.LOST:
                self._trace_lost_quorum()
                refusal = too_few_nodes(self._tally)
                refusal.reason = f"{me}: {error}"
                raise self._failures.with_cause(refusal, {me: error}) from error

    def start(self, state: bytes, *, stored_by: NodeId | None, stamp: bytes = b"") -> None:
        """Send the write to all its nodes except `stored_by`.

        That is this node if it commits the write itself, and reports the result to `on_reply`.
        """
        self._state = state
        self._stamp = stamp
        self._counts_own_copy = stored_by is not None
        if self._trace_recorder is not None:
            self._note_start(self._trace_recorder)
        ctx = self._ctx
        request = ReplicaPut(self._key, state, "", self.route.epoch, stamp)
        for node, stands_in_for in self._stands_in_for.items():
            if stands_in_for is not None:
                self._ask(node, stands_in_for)
            elif node != stored_by:
                self._send(node, request, ctx.config.replica_timeout_s, self.on_reply)
        for primary in self._preference.primaries_missing_from(self._stands_in_for.items()):
            self._keep_hint(primary)

    def continue_from_batch(
        self,
        state: bytes,
        began_s: float,
        stored: Replies,
        stamp: bytes,
        *,
        hints_in_flight: int,
    ) -> None:
        """Instead of `start`: take over a write that a batch has sent, and its acks (`stored`)."""
        self._state = state
        self._stamp = stamp
        self.began_s = began_s
        self._counts_own_copy = True
        self._hints.in_flight = hints_in_flight
        self._replies |= stored
        for node in stored:
            self._tally.record_success(node)

    def on_hint_reply(self, reply: Done | DynamoError) -> None:
        """Handle the outcome of a hint that the batch has given to this node."""
        self._hints.record_reply(reply)
        self._conclude()

    def _note_start(self, trace_recorder: TraceRecorder) -> None:
        trace_recorder.record_version(clock_of(self._state), self._hooks.paxos_term_of(self._stamp))
        for node, stands_in_for in self._stands_in_for.items():
            trace_recorder.record_request(node, stands_in_for)

    def _ask(self, node: NodeId, stands_in_for: NodeId) -> None:
        stamp = b"" if stands_in_for else self._stamp
        request = ReplicaPut(self._key, self._state, stands_in_for, self.route.epoch, stamp)
        self._send(node, request, self._ctx.config.replica_timeout_s, self.on_reply)

    def on_reply(self, node: NodeId, reply: Done | DynamoError) -> None:
        """Handle a node's acknowledgement or error."""
        if node in self._replied:  # a relayed write can be answered by several paths
            return
        if isinstance(reply, DynamoError):
            self._on_failure(node, reply)
        elif self._record_reply(node, reply):
            self._tally.record_success(node)
            self._advance()

    def _record_reply(self, node: NodeId, reply: Done | DynamoError) -> bool:
        """Record a node's final reply. Returns False if this write has been restarted."""
        self._replied.add(node)
        if self._watcher is not None:
            self._watcher.notify(self)
        if self._trace_recorder is not None:
            self._trace_recorder.record_write_answer(node, reply)
        if not self._has_placement_changed:
            self._replies[node] = reply, self._ctx.stopwatch_s()
        return not self._has_placement_changed

    def _on_failure(self, node: NodeId, error: DynamoError) -> None:
        failure = self._classify(node, error)
        action = self._choose_action(node, failure, {node})
        if action is Action.RETRY:
            self._retry(node, failure, error)
        elif not self._record_reply(node, error):
            return
        elif action is Action.RESTART:
            self._has_placement_changed = True
            self.done.set_exception(StaleEpoch("the placement has changed"))
        elif action is Action.RESEND_UNCOUNTED:
            request = ReplicaPut(self._key, self._state, "")
            self._send(node, request, self._ctx.config.replica_timeout_s, _ignore, Lane.BACKGROUND)
        else:
            self._tally.record_failure(node)
            self._failures.record(node, error, self._stamp)
            if action is not Action.NONE:
                self._replace(node, action)
            self._advance()

    def _classify(self, node: NodeId, error: DynamoError) -> Failure:
        if type(error) is NoDiskSpace and self._hooks.frees_space(self._key):
            return Failure.EVICTING
        if self._hooks.is_catching_up(node, self._key, error):
            return Failure.CATCHING_UP
        kinds = (kind for cls, kind in _FAILURE_BY_ERROR.items() if isinstance(error, cls))
        return next(kinds, Failure.OTHER)

    def _choose_action(self, node: NodeId, failure: Failure, without: Set[NodeId]) -> Action:
        """Look up the action for `node`, assuming that no node in `without` stores the write."""
        if self.done.done():
            quorum = QuorumState.REPORTED
        elif self._tally.needs_any_of(without):
            quorum = QuorumState.SHORT
        else:
            quorum = QuorumState.REACHABLE
        others = self._tally.succeeded.union(self._tally.awaited).difference(without)
        is_evicting = failure is Failure.EVICTING
        return choose_action(
            failure,
            quorum,
            is_stand_in=self._stands_in_for[node] is not None,
            is_covered=self._primary_of(node) in map(self._primary_of, others),
            needs_primaries=self._needs_primaries,
            retries=self._no_space_retries if is_evicting else self._overloads.get(node, 0),
            has_time=self._has_time,
            is_large=len(self._state) > USUAL_TIMEOUT_BYTES_MAX,
        )

    @property
    def _needs_primaries(self) -> bool:
        return not self._quorum.sloppy or self._quorum.pw >= self._quorum.awaited_acks

    def _primary_of(self, node: NodeId) -> NodeId:
        return self._stands_in_for[node] or node

    @property
    def _has_time(self) -> bool:
        return self._ctx.loop.time() <= self._replaces_until_s

    def _retry(self, node: NodeId, failure: Failure, error: DynamoError) -> None:
        if failure is Failure.EVICTING:
            self._no_space_retries += 1
            self._failures.are_definite &= error.definite
            self._resend(node, error)
        elif failure is Failure.OVERLOADED:
            self._overloads[node] = self._overloads.get(node, 0) + 1
            pause_s = (
                _LARGE_QUEUE_PAUSE_S
                if len(self._state) > USUAL_TIMEOUT_BYTES_MAX
                else _QUEUE_PAUSE_S
            )
            self._ctx.loop.call_later(pause_s, self._resend, node, error)
        else:
            self._ctx.loop.call_later(_CATCH_UP_POLL_S, self._resend_if_caught_up, node, error)

    def _resend(self, node: NodeId, error: DynamoError) -> None:
        if self._has_time:
            self._ask(node, self._stands_in_for[node] or NodeId(""))
        else:
            self.on_reply(node, error)

    def _resend_if_caught_up(self, node: NodeId, error: DynamoError) -> None:
        if self.done.done() or self._hooks.is_catching_up(node, self._key, error):
            self.on_reply(node, error)
        else:
            self._resend(node, error)

    def _advance(self) -> None:
        if self._hints.deferred and self._has_time and self._tally.verdict is QuorumVerdict.MET:
            self._hints.keep_deferred(self._state, self._conclude)
        self._conclude()

    def _conclude(self) -> None:
        if self.done.done():
            if self._on_settled is not None and self._is_settled:
                self._on_settled()
            return
        verdict = self._tally.verdict
        if verdict is QuorumVerdict.MET:
            wait = self._primary_wait
            if wait is not None and wait.awaited(self._tally.succeeded, self._tally.awaited):
                return
            if self._trace_recorder is not None:
                self._trace_recorder.record_quorum_met()
            self.done.set_result(None)
        elif verdict is QuorumVerdict.LOST:
            is_nowhere = not self._may_be_stored
            if self._is_settled or not self._failures.expects_more(is_stored_nowhere=is_nowhere):
                self._trace_lost_quorum()
                definite = is_nowhere and self._is_settled
                self.done.set_exception(self._failures.client_error(self._tally, definite=definite))

    def _trace_lost_quorum(self) -> None:
        if self._trace_recorder is not None:
            self._trace_recorder.record_quorum_lost()

    def _replace(self, failed: NodeId, action: Action) -> None:
        """Send a failed node's copy of the write to a stand-in, or keep it here as a hint."""
        me = self._ctx.me
        primary = self._primary_of(failed)
        if action is Action.KEEP_HINT:
            self._tally.record_no_stand_in(primary)
        elif self._ask_stand_in(primary, failed):
            return
        # If this node failed as a stand-in for a large collection, it can still keep a hint,
        # because such a hint needs no chunks.
        if failed != me or (primary != me and self._hooks.is_collection_root(self._state)):
            self._keep_hint(primary)

    def hedge(self, detector: StragglerDetector) -> bool:
        """Route around the stragglers that the quorum needs. Returns whether it is pending."""
        may_relay = detector.is_hedging and self._is_relayable
        if self.done.done() or not self._has_time or (self._needs_primaries and not may_relay):
            return False
        self._watcher = detector.watcher
        detector.watcher.wake_on(self)
        time_left_s = self._replaces_until_s - self._ctx.loop.time()
        detector.watcher.wake_at(self._ctx.stopwatch_s() + time_left_s + 2 * TIMER_SLACK_S)
        required = self._poll_primaries()
        has_relays_left = any(len(self._relays.get(node, ())) < _RELAYS_MAX for node in required)
        is_met = self._tally.verdict is QuorumVerdict.MET
        if is_met and not (may_relay and has_relays_left):
            self._advance()  # there is nothing left to send, so further comparisons are wasted
            return not self.done.done()
        awaited = {node: self._asked_s.get(node, self.began_s) for node in self._tally.awaited}
        # A relay cannot help a primary whose disk has stalled.
        probes_disks = not self._needs_primaries and (
            not detector.is_hedging or self._may_bypass_disks()
        )
        if not (probes_disks or self._needs_primaries):
            detector.watcher.wake_at(self._bypasses_disks_from_s + 2 * TIMER_SLACK_S)
        stragglers, responsive = detector.find(
            awaited, self._next_goal_acks, self._preference, is_write=probes_disks
        )
        for node in [node for node in self._stands_in_for if node in stragglers]:
            action = self._choose_action(node, Failure.STRAGGLING, stragglers)
            is_sent = action is Action.HEDGE and self._ask_stand_in(
                self._primary_of(node), node, responsive
            )
            if is_sent:
                self._ctx.counters.writes_hedged += 1
                # The stand-in may be a straggler too. Usually its reply wakes this write first.
                first_check_s = ALERT_CHECK_FRACTION * detector.delay_s
                detector.watcher.wake_at(self._ctx.stopwatch_s() + first_check_s)
            # A relay makes any failure indefinite, so a sloppy write first meets its quorum.
            if action is Action.RELAY or (is_met and node in required):
                is_sent |= self._relay(node, responsive)
            if is_sent and self._trace_recorder is not None:
                self._trace_recorder.record_straggler(node)
        if stragglers and not is_met and self._tally.verdict is QuorumVerdict.MET:
            detector.watcher.notify(self)  # during a move, a lack of stand-ins lowers the quorum
        self._advance()
        return not self.done.done()

    @property
    def _next_goal_acks(self) -> int:
        """The required acks come first, so that too few nodes for the rest cannot fail a write."""
        quorum = self._quorum
        return quorum.required_acks if self.acks < quorum.required_acks else quorum.awaited_acks

    def _poll_primaries(self) -> Set[NodeId]:
        """Return the primaries that the majority rule still requires, and probe them."""
        if (wait := self._primary_wait) is None:
            return frozenset()
        if self._is_relayable:  # replicas can serve such a write before it is durable
            wait.track_delivery(self._tally.awaited)
        return wait.poll(self._tally.succeeded, self._tally.awaited)

    def _relay(self, primary: NodeId, responsive: Set[NodeId]) -> bool:
        """Send the write to a straggler through other nodes. Returns whether any was asked."""
        ctx = self._ctx
        if primary == ctx.me:
            return False
        used = self._relays.setdefault(primary, [])
        candidates = responsive - {ctx.me, *used}
        nodes = chain(self._preference.primaries, self._preference.stand_ins)
        relays = [node for node in nodes if node in candidates][: _RELAYS_MAX - len(used)]
        request = RelayPut(self._key, self._state, primary, self.route.epoch)
        for relay in relays:
            used.append(relay)
            self._failures.are_definite = False
            ctx.counters.writes_relayed += 1
            if self._trace_recorder is not None:
                self._trace_recorder.record_relay_request(primary, relay)
            on_reply = partial(self._on_relayed_reply, primary)
            self._send(relay, request, ctx.config.replica_timeout_s, on_reply)
        return bool(relays)

    def _on_relayed_reply(self, primary: NodeId, relay: NodeId, reply: Done | DynamoError) -> None:
        if self._trace_recorder is not None:
            self._trace_recorder.record_relay_answer(primary, relay, reply)
        if not isinstance(reply, DynamoError):  # an error may concern only the relay
            self.on_reply(primary, reply)

    @property
    def _is_relayable(self) -> bool:
        # Paxos replaces a cut-off coordinator instead, and a relay lacks a collection's chunks.
        is_self_contained = not (self._stamp or self._hooks.is_collection_root(self._state))
        return is_self_contained and self._is_small

    @property
    def _is_small(self) -> bool:
        return len(self._state) <= min(USUAL_TIMEOUT_BYTES_MAX, self._ctx.config.siblings_bytes_max)

    def _may_bypass_disks(self) -> bool:
        """Primaries cannot serve a large write until it is durable, so it waits longer for them."""
        return self._is_small or self._ctx.stopwatch_s() >= self._bypasses_disks_from_s

    @property
    def _bypasses_disks_from_s(self) -> float:
        return self.began_s + self._ctx.config.replica_timeout_s

    def _ask_stand_in(
        self, primary: NodeId, failed: NodeId, among: Set[NodeId] | None = None
    ) -> bool:
        """Send the write to the next stand-in for `primary`. Returns False if there is none.

        A hedge passes the responsive nodes as `among`.
        """
        node = self._next_stand_in(failed, among)
        if node is None:
            self._tally.record_no_stand_in(primary)
            return False
        self._ctx.counters.stand_ins_asked += 1
        self._stands_in_for[node] = primary
        self._asked_s[node] = self._ctx.stopwatch_s()
        self._tally.record_stand_in_asked(node, primary)
        if self._trace_recorder is not None:
            self._trace_recorder.record_request(node, primary, is_hedge=among is not None)
        self._ask(node, primary)
        return True

    def _next_stand_in(self, failed: NodeId, among: Set[NodeId] | None = None) -> NodeId | None:
        if self._stand_ins_left is None:
            reachable = self._stand_ins(self._key, self._quorum)
            if machines := self._preference.machines:  # a later placement may have more members
                reachable = [node for node in reachable if node in machines]
            self._stand_ins_left = [node for node in reachable if node not in self._stands_in_for]
        # For each primary, the node that was last asked to store its copy: itself or a stand-in.
        places = {
            stands_in_for or node: node for node, stands_in_for in self._stands_in_for.items()
        }
        busy = [node for node in places.values() if node != failed]
        free = (node for node in self._stand_ins_left if among is None or node in among)
        assignments = self._stands_in_for.items()
        eligible = self._preference.eligible_stand_ins(self._primary_of(failed), free, assignments)
        if among is not None and (machines := self._preference.machines):
            # A primary gets only one hedge, so wait for a node that helps to meet `node_confirms`.
            used = {machines[node] for node in busy}
            if len(used) < self._quorum.node_confirms:
                eligible = [node for node in eligible if machines[node] not in used]
        stand_in = self._preference.best_stand_in(eligible, busy)
        if stand_in is not None:
            self._stand_ins_left.remove(stand_in)
        return stand_in

    def _keep_hint(self, primary: NodeId) -> None:
        # The hint of an unacknowledged write must respect this node's Paxos promises
        # (`extensions/space/settled_keys.py`).
        stamp = b"" if self._tally.verdict is QuorumVerdict.MET else self._stamp
        self._hints.keep(primary, self._state, stamp, self._conclude)

    def reply_trace(self) -> QuorumTrace:
        """What the nodes have answered so far."""
        slots = self._stands_in_for.items()
        return trace_of_replies(self._ctx.me, self.began_s, slots, self._asked_s, self._replies)

    def waive_preferred_acks(self) -> None:
        """Stop waiting for more disks than the quorum requires."""
        self._tally.drop_optional_requirements()
        if self._watcher is not None:
            self._watcher.notify(self)
        self._conclude()

    def expire(self) -> None:
        """Report a timeout to the client. The write still goes on to the remaining replicas."""
        self.waive_preferred_acks()  # it may have been waiting only for those, or for a majority
        if not self.done.done():
            self._trace_lost_quorum()
            self.done.set_exception(DeadlineExceeded(acks=self.acks))


def new_write_tally(route: Route, quorum: WriteQuorum) -> Tally:
    """The tally of a write that is about to be sent.

    Raises:
        QuorumError: too few nodes can be asked. The request had no effect (`definite`).
    """
    tally = route.preference.new_tally(quorum, route.slots)
    if tally.verdict is QuorumVerdict.LOST:
        raise too_few_nodes(tally)
    return tally


def _ignore(_node: NodeId, _reply: Done | DynamoError) -> None:
    """Drop the reply to a message that counts towards no quorum."""

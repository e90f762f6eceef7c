"""Tells waiting requests which nodes to route around, long before the failure detector can.

After half of the hedge delay, the nodes that a request is waiting for are probed. If a probe is
still unanswered after the full delay, other nodes are probed for comparison
(`core/quorums/stragglers.py`). All requests share the probes and the verdicts, so only the first
ones to meet a straggler wait for the full delay. Each verdict is a question, on which waiting
requests sleep (`request_watcher.py`). Nothing is sent while no request is waiting.

If hedging is disabled, the same rules apply with `replica_timeout_s` as the delay. That still
matters for the local disk, whose operations never time out.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Set
from functools import partial
from itertools import chain, islice
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec import Struct

from dynamo.core.cluster.preference_list import PreferenceList
from dynamo.core.ids import NodeId
from dynamo.core.quorums.stragglers import USUAL_ROUND_TRIPS, Overdue, span_enough_machines
from dynamo.core.quorums.timing import (
    ALERT_CHECK_FRACTION,
    CHECKS_PER_DELAY,
    HEAD_START,
    LAST_PRIMARY_SILENCE,
    LATE_WITNESS_INTERVALS,
    LOCAL_PAUSE_FRACTION,
    PROBE_FRACTION,
    REPROBE_INTERVALS,
    TIMER_SLACK_S,
    serve_uncommitted_after_s,
)
from dynamo.errors import DynamoError
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.heartbeats import Heartbeats
from dynamo.node.peers.prober import Prober, Probers
from dynamo.node.peers.request_watcher import Check, Question, RequestWatcher
from dynamo.node.peers.silent_peers import SilentPeers
from dynamo.rpc.messages.base import R, Request
from dynamo.rpc.peers import Peers

SPARE_WITNESSES: Final = 8
"""How many nodes a request probes for comparison, in addition to the number in its quorum."""

WITNESS_PROBES_MAX: Final = 24
"""The maximum comparison probes per check interval, regardless of load and cluster size."""

_BUSY_ROUND_TRIPS: Final = 4
_SILENT_ROUND_TRIPS: Final = 3

_NOBODY: Final = frozenset[NodeId]()
_ASKED_S: Final = attrgetter("asked_s")


class _Waiter(Struct, frozen=True, gc=False):
    """A request that has awaited a node since `asked_s`, with its key's preference list."""

    asked_s: float
    preference: PreferenceList | None


class StragglerVerdict(NamedTuple):
    """The awaited nodes that are stragglers, and responsive nodes that could replace them."""

    stragglers: Set[NodeId]
    responsive: Set[NodeId]


class StragglerDetector:
    """Finds stragglers on behalf of waiting requests. Times are stopwatch readings.

    Attributes:
        is_hedging: the settings allow hedging.
        probers: send the probes, which other callers can share.
        resumed_s: this node was paused until then, so no earlier time is held against a peer.
        serve_uncommitted_after_s: how long a replica waits for its disk before it serves a write.
        silent_peers: the stragglers that have used up their grace period.
        watcher: runs the checks that were passed to `watch`.
        unwatch: stops such a check.
    """

    def __init__(
        self, ctx: NodeContext, view: ClusterView, send: Send, peers: Peers, heartbeats: Heartbeats
    ) -> None:
        self._ctx = ctx
        self.is_hedging = ctx.config.hedge_delay_s > 0
        self._view = view
        self._send = send
        self._peers = peers
        self._heartbeats = heartbeats
        self.serve_uncommitted_after_s = serve_uncommitted_after_s(ctx.config.hedge_delay_s)
        self.probers = Probers(ctx, view, send, peers)
        self._reads, self._writes = self.probers.reads, self.probers.writes
        for prober in (self._reads, self._writes):
            prober.on_answer = partial(self._on_probe_answered, prober)
        self.silent_peers = SilentPeers(view, self._reads)
        self.watcher = RequestWatcher(ctx, self._interval_s, self._on_timer, self._has_view_changed)
        self.unwatch = self.watcher.remove
        self.resumed_s = self._alert_until_s = self._budget_until_s = -math.inf
        self._compares_until_s = -math.inf
        self._probes_left = 0
        self._witnesses: dict[tuple[Prober, NodeId], Set[NodeId]] = {}  # against each suspect
        self._turn = 0  # rotates through the waiters, whose preference lists supply witnesses
        self._checked_view: object = None

    @property
    def delay_s(self) -> float:
        """The hedge delay. It grows when even the fastest peer is slow, as under overload."""
        config = self._ctx.config
        if not self.is_hedging:
            return config.replica_timeout_s
        busy_s = _BUSY_ROUND_TRIPS * self._heartbeats.fastest_peer_s - config.hedge_delay_s
        if busy_s <= config.hedge_delay_s <= config.replica_timeout_s:
            return config.hedge_delay_s
        return min(max(config.hedge_delay_s, busy_s), config.replica_timeout_s)

    @property
    def grace_s(self) -> float:
        """How long a primary may be unresponsive before all requests can do without it."""
        config = self._ctx.config
        return min(config.primary_grace_s, config.replica_timeout_s) if self.is_hedging else 0.0

    def stalled_peers(self) -> Set[NodeId]:
        """The peers whose heartbeats suggest a stall as long as the grace period. Sends nothing.

        The stall may have begun one heartbeat interval before the first unanswered heartbeat.
        """
        if not self.is_hedging:
            return set()
        limit_s = max(self.grace_s - self._ctx.config.heartbeat_interval_s, self.delay_s)
        return self._heartbeats.nodes_unanswered_for(limit_s) & self._view.peers()

    def is_past_grace(self, node: NodeId) -> bool:
        """Whether a node has been unresponsive for the grace period. May send a probe."""
        return self.watcher.ask(Question(self._is_past_grace, node))

    def responsive_at_s(self, node: NodeId) -> float:
        """When the last probe that a node has answered was sent."""
        return self.watcher.ask(Question(self._responsive_at_s, node))

    def count_stalled_requests(self) -> int:
        """The number of requests, or batches of requests, that are waiting for a straggler."""
        if not (self._reads.log.overdue or self._writes.log.overdue):
            return 0
        overdue = chain(self._reads.log.overdue.items(), self._writes.log.overdue.items())
        return self.watcher.count_sleepers({node for node, late in overdue if late.is_confirmed})

    def is_own_disk_stalled(self) -> bool:
        """Whether a write has found this node to be a straggler, and its disk is still stuck."""
        overdue = self._writes.log.overdue.get(self._ctx.me)
        return overdue is not None and overdue.is_confirmed and overdue.failed_s == math.inf

    def distance_s(self, node: NodeId) -> float:
        """The shortest recent round trip to a peer."""
        return min(self._heartbeats.recent_round_trips_s(node))

    @property
    def greatest_distance_s(self) -> float:
        """The greatest `distance_s` of any reachable peer."""
        return self._heartbeats.farthest_peer_s

    def watch(self, check: Check, since_s: float) -> None:
        """Start `check` once a request that was sent at `since_s` may have met a straggler."""
        share = ALERT_CHECK_FRACTION if since_s < self._alert_until_s else PROBE_FRACTION
        self.watcher.add(check, since_s + share * self.delay_s)

    def find(
        self,
        awaited: Mapping[NodeId, float],
        needed: int,
        preference: PreferenceList | None = None,
        *,
        is_write: bool = False,
    ) -> StragglerVerdict:
        """Find the stragglers among the awaited nodes, and send any probes that are due.

        Args:
            awaited: the nodes that have not replied, with the times at which they were asked.
            needed: the request's quorum.
            preference: the key's preference list, whose first nodes are probed for comparison.
            is_write: if true, a node counts as responsive only if its disk is responsive too.
        """
        stragglers = set[NodeId]()
        responsive = set[NodeId]()
        for node, asked_s in sorted(awaited.items()):
            question = Question(self._find_witnesses, node, (needed, is_write))
            if witnesses := self.watcher.ask(question, _Waiter(asked_s, preference)):
                stragglers.add(node)
                responsive |= witnesses
        if stragglers and self._has_more_nodes_than_witnesses(needed):
            self._probe_witnesses(self._writes if is_write else self._reads, needed, preference)
        return StragglerVerdict(stragglers, responsive - stragglers)

    def are_silent(self, stragglers: Iterable[NodeId], delays: float) -> bool:
        """Whether these nodes have sent nothing at all for this many hedge delays.

        A straggler that is not silent is merely slow, and will probably reply.
        """
        questions = [Question(self._is_silent, node, (delays,)) for node in sorted(stragglers)]
        verdicts = list(map(self.watcher.ask, questions))  # pings them all
        return all(verdicts)

    async def call_responsive(
        self,
        requests: Mapping[NodeId, Request[R]],
        timeout_s: float,
        is_enough: Callable[[NodeId, R | DynamoError], bool] = lambda _node, _reply: False,
        *,
        first_reply_s: float = 0.0,
    ) -> dict[NodeId, R | DynamoError]:
        """Like `call_all`, but return once only stragglers are left, or `is_enough` is true.

        While no node has answered, even stragglers are awaited for `first_reply_s`.
        """
        replies: dict[NodeId, R | DynamoError] = {}
        done = self._ctx.loop.create_future()
        sent_s = self._ctx.stopwatch_s()
        awaited = dict.fromkeys(requests, sent_s)

        def on_reply(node: NodeId, reply: R | DynamoError) -> None:
            del awaited[node]
            if not done.done():
                replies[node] = reply
                if is_enough(node, reply) or not awaited:
                    done.set_result(None)
                self.watcher.notify(done)

        def check() -> bool:
            self.watcher.wake_on(done)
            has_answer = not all(isinstance(reply, DynamoError) for reply in replies.values())
            if not has_answer and self._ctx.stopwatch_s() + TIMER_SLACK_S < sent_s + first_reply_s:
                self.watcher.wake_at(sent_s + first_reply_s)
                return not done.done()
            # Two witnesses, because this node alone does not show that the network is working.
            if not done.done() and self.find(awaited, 2).stragglers == awaited.keys():
                done.set_result(None)
            return not done.done()

        for node, request in requests.items():
            self._send(node, request, timeout_s, on_reply)
        if awaited:
            self.watch(check, sent_s)
            try:
                await done
            finally:
                self.unwatch(check)
        return replies

    # -- the questions that waiting requests share -------------------------------------------------

    def _find_witnesses(
        self, waiters: list[_Waiter], node: NodeId, needed: int, is_write: bool
    ) -> Set[NodeId]:
        """The nodes that show `node` to be a straggler; empty if it is not one. Sends due probes.

        The verdict for the oldest waiter holds for all: later requests need not wait again.
        """
        now_s = self._ctx.stopwatch_s()
        delay_s = self.delay_s
        prober = self._writes if is_write else self._reads
        asked_s = min(map(_ASKED_S, waiters))
        if now_s < (probe_s := asked_s + PROBE_FRACTION * delay_s) - TIMER_SLACK_S:
            self.watcher.review_at(probe_s)
        else:
            self._probe(prober, node, now_s)
        self._witnesses.pop((prober, node), None)
        if (shared := self._overdue(prober, node, now_s)) is None:
            return _NOBODY
        overdue = shared.for_request(asked_s)
        usual_s = USUAL_ROUND_TRIPS * self._heartbeats.usual_round_trip_s(node)
        if now_s < (
            suspect_s := max(overdue.comparable_from_s(delay_s), overdue.probed_s + usual_s)
        ):
            self.watcher.review_at(suspect_s + TIMER_SLACK_S)
            return _NOBODY
        witnesses = prober.log.witnesses_against(overdue, now_s, delay_s)
        self._witnesses[prober, node] = witnesses
        self._turn += 1
        self._probe_witnesses(prober, needed, waiters[self._turn % len(waiters)].preference)
        if node in witnesses or not self._suffice(witnesses, needed, now_s - overdue.since_s):
            return _NOBODY
        shared.since_s = overdue.since_s
        shared.is_confirmed = True
        self._alert_until_s = now_s + self._ctx.config.replica_timeout_s
        if node not in self.silent_peers.nodes and self._has_been_silent_for_grace(node):
            self.silent_peers.add(node)
            self.watcher.review_soon()  # the peer's grace period has just ended
        return witnesses

    def _is_past_grace(self, _details: object, node: NodeId) -> bool:
        now_s = self._ctx.stopwatch_s()
        self._probe(self._reads, node, now_s)
        if (overdue := self._overdue(self._reads, node, now_s)) is None:
            return False
        since_s = overdue.probed_s
        # Heartbeats date a stall that began before any request noticed it. The probe confirms that
        # their replies are not merely waiting to be read after a pause of this node.
        if now_s - since_s >= HEAD_START * self.delay_s:
            heartbeat_s = now_s - self._heartbeats.unanswered_s(node)
            since_s = min(since_s, max(heartbeat_s, overdue.excused_s))
        return now_s - since_s >= self.grace_s

    def _responsive_at_s(self, _details: object, node: NodeId) -> float:
        return self._reads.log.responsive_at_s(node)

    def _is_silent(self, _details: object, node: NodeId, delays: float) -> bool:
        ctx = self._ctx
        now_s = self._ctx.stopwatch_s()
        delay_s = self.delay_s
        if node == ctx.me or (overdue := self._overdue(self._reads, node, now_s)) is None:
            return False
        silent_s = min(now_s - overdue.since_s, self._peers.activity_of(node).since_reply_s)
        # A probe may be waiting for the node's disk, but a heartbeat is answered immediately.
        pings = self.probers.pings
        if silent_s >= self._interval_s():
            pings.probe(node)
        usual_s = _SILENT_ROUND_TRIPS * self._heartbeats.recent_round_trips_s(node)[-1]
        pinged_s = pings.log.sent_s[node] if node in pings.log.overdue else now_s
        is_ping_overdue = now_s - pinged_s >= HEAD_START * delay_s
        return is_ping_overdue and silent_s >= max(delays * delay_s, usual_s)

    # -- evidence ----------------------------------------------------------------------------------

    def _has_been_silent_for_grace(self, node: NodeId) -> bool:
        """Whether every wait that a sloppy request could owe this peer is over."""
        grace_s = self.grace_s
        if node == self._ctx.me or self._peers.activity_of(node).since_reply_s < grace_s:
            return False
        if not (self.is_hedging and self._is_past_grace(None, node)):
            return False
        return self._is_silent(None, node, LAST_PRIMARY_SILENCE)

    def _suffice(self, witnesses: Set[NodeId], needed: int, overdue_s: float) -> bool:
        """Whether there are enough witnesses.

        A machine counts once: always if quorums count machines, and otherwise in the grace period.
        """
        if self._view.ring.units.are_machines:
            return self._view.ring.units.can_meet_quorum(witnesses, needed)
        if len(witnesses) < needed:
            return False
        placement = self._view.ring.placement
        reachable = self._view.reachable
        if placement is None or not placement.machines or overdue_s >= self.grace_s:
            return True
        machines = {node: name for node, name in placement.machines.items() if node in reachable}
        return span_enough_machines(witnesses, needed, machines)

    def _interval_s(self) -> float:
        return self.delay_s / CHECKS_PER_DELAY

    def _on_timer(self, late_s: float) -> None:
        now_s = self._ctx.stopwatch_s()
        delay_s = self.delay_s
        pause_s = LOCAL_PAUSE_FRACTION * delay_s
        if late_s > pause_s:  # this node was stalled, which says nothing about its peers
            self.resumed_s = now_s - pause_s
        for prober in (self._reads, self._writes):
            if prober.log.overdue:
                prober.log.forget_failures(now_s - delay_s)

    def _has_view_changed(self) -> bool:
        view = self._view
        if self._checked_view == (view.reachable, view.ring):
            return False
        self._checked_view = set(view.reachable), view.ring
        return True

    def _overdue(self, prober: Prober, node: NodeId, now_s: float) -> Overdue | None:
        """The node's oldest relevant probe. A node that cannot serve reads cannot store writes."""
        found = filter(None, (prober.log.overdue.get(node), self._reads.log.overdue.get(node)))
        if overdue := min(found, default=None):
            receiving_s = now_s - self._peers.activity_of(node).since_bulk_received_s
            overdue.excuse_until(max(self.resumed_s, receiving_s))
        return overdue

    def _has_more_nodes_than_witnesses(self, needed: int) -> bool:
        """If so, each request needs probes of its own stand-ins, and not just the shared ones."""
        return len(self._view.ring.nodes) > needed + SPARE_WITNESSES

    def _probe_witnesses(
        self, prober: Prober, needed: int, preference: PreferenceList | None
    ) -> None:
        now_s = self._ctx.stopwatch_s()
        view = self._view
        interval_s = self._interval_s()
        if now_s >= self._budget_until_s - TIMER_SLACK_S:
            self._budget_until_s = now_s + interval_s
            self._probes_left = WITNESS_PROBES_MAX
            self._compares_until_s = self._budget_until_s + self.delay_s
        late_before_s = now_s - LATE_WITNESS_INTERVALS * interval_s
        late = {
            node for node, overdue in prober.log.overdue.items() if overdue.probed_s < late_before_s
        }
        promising = view.reachable - late
        unless_after_s = now_s - REPROBE_INTERVALS * interval_s
        nodes: Iterable[NodeId]
        if preference is None:
            nodes = view.ring.units.interleave(view.ring.nodes)
        else:
            nodes = chain(preference.primaries, preference.stand_ins)
        for node in islice(filter(promising.__contains__, nodes), needed + SPARE_WITNESSES):
            is_due = prober.log.sent_s.get(node, -math.inf) <= unless_after_s
            if is_due and self._probes_left and prober.probe(node):
                self._probes_left -= 1

    def _probe(self, prober: Prober, node: NodeId, now_s: float) -> bool:
        """Probe a node, at most once per check interval. Returns whether a probe was sent."""
        return prober.probe(node, unless_after_s=now_s - REPROBE_INTERVALS * self._interval_s())

    def _on_probe_answered(self, prober: Prober, node: NodeId) -> None:
        """Review the verdicts immediately if this reply may add a witness to one of them."""
        if self._ctx.stopwatch_s() >= self._compares_until_s:
            self._witnesses.clear()
        for (used_prober, _), witnesses in self._witnesses.items():
            if used_prober is prober and node not in witnesses:
                self.watcher.review_soon()

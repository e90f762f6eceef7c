"""Chooses the primary that a write is forwarded to.

A forwarded write cannot be retried, because it might then take effect twice. It is therefore sent
only to a node that has just shown that it is responsive. A probe has no effect, so any number of
primaries can be tried. Concurrent writes share a probe, and on a busy connection the replies to
earlier writes make it unnecessary.
"""

import math
from collections.abc import Callable
from itertools import takewhile
from typing import Final

from dynamo.core.cluster.preference_list import Route
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import majority
from dynamo.core.quorums.timing import (
    CONFIRMING_SILENCE,
    NEW_TERM_SILENCE,
    PROBE_FRACTION,
    TIMER_SLACK_S,
    early_bypass_s,
)
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.senders import Senders
from dynamo.node.requests.key_request import AnyWriteRequest
from dynamo.node.requests.tracing import Trace

FRESH_S: Final = 0.005
"""A reply shows that a node is responsive if it answers a message that was sent this recently."""

OnSelected = Callable[[NodeId | None], None]
"""Receives the node to forward to, or None if the write must do without all candidates."""


class CoordinatorSelector:
    """Selects a responsive coordinator for each forwarded write. Times are on the stopwatch."""

    def __init__(self, ctx: NodeContext, view: ClusterView, senders: Senders) -> None:
        self.ctx = ctx
        self.view = view
        self.detector = senders.stragglers
        self.prober = senders.stragglers.probers.reads
        self.early_bypass_s = early_bypass_s(ctx.config.hedge_delay_s)
        self._forwarded_at_s: dict[NodeId, float] = {}

    def select(
        self, request: AnyWriteRequest, route: Route, nodes: list[NodeId], on_selected: OnSelected
    ) -> None:
        """Choose among `nodes`, which are in order of preference. May call back immediately."""
        now_s = self.ctx.stopwatch_s()
        forwarded_s = self._forwarded_at_s.get(nodes[0], -math.inf)
        is_fresh = now_s - max(forwarded_s, self.prober.log.responsive_at_s(nodes[0])) <= FRESH_S
        if is_fresh or not (self.detector.is_hedging and request.may_bypass_stragglers):
            on_selected(nodes[0])
        else:
            _Selection(self, request, route, nodes, on_selected, now_s).start()

    def record_reply(self, node: NodeId, sent_s: float) -> None:
        """Record that a node has successfully handled a write that was forwarded at `sent_s`."""
        if sent_s > self._forwarded_at_s.get(node, -math.inf):
            self._forwarded_at_s[node] = sent_s


class _Selection:
    """Probes the first candidate for one write, and the others too if it is late."""

    def __init__(
        self,
        selector: CoordinatorSelector,
        request: AnyWriteRequest,
        route: Route,
        nodes: list[NodeId],
        on_selected: OnSelected,
        now_s: float,
    ) -> None:
        self._selector = selector
        self._request = request
        self._route = route
        self._nodes = nodes
        self._on_selected: OnSelected | None = on_selected
        self._began_s = now_s
        self._awaited = set(nodes)
        self._unprobed = nodes[1:]

    def start(self) -> None:
        selector = self._selector
        selector.ctx.deadlines.add(self, self._request.deadline_s)
        selector.detector.watch(self._check, self._waiting_since_s(self._nodes[0]))
        selector.prober.subscribe(self._nodes[0], self._began_s - FRESH_S, self._on_probed)
        if self._has_sender_awaited_silence():  # only an unanswered ping confirms the silence
            selector.detector.probers.pings.probe(self._nodes[0])

    def expire(self) -> None:
        """Return the write to the forwarder, which reports the timeout without sending it."""
        self._finish(self._nodes[0])

    def _on_probed(self, node: NodeId, _is_answered: bool) -> None:
        # After a failed probe, a node that is still connected is offered the write anyway: either
        # it rejects the write without effect, or it is very slow and no other node was faster.
        self._awaited.remove(node)
        is_preferred = node == self._nodes[0] or not self._request.needs_first_primary
        if is_preferred and node in self._selector.view.reachable:
            self._finish(node)
        elif self._check():
            self._selector.detector.watcher.notify(self)

    def _waiting_since_s(self, node: NodeId) -> float:
        sooner_s = self._selector.early_bypass_s
        return self._began_s - max(sooner_s - self._selector.detector.distance_s(node), 0.0)

    def _check(self) -> bool:
        selector = self._selector
        detector = self._selector.detector
        detector.watcher.wake_on(self)
        awaited = {node: self._waiting_since_s(node) for node in self._awaited}
        needed = self._request.write.required_acks
        now_s = selector.ctx.stopwatch_s()
        stragglers, _ = detector.find(awaited, needed, self._route.preference)
        reachable = [node for node in self._nodes if node in selector.view.reachable]
        left = [node for node in reachable if node not in stragglers]
        late_s = self._began_s + PROBE_FRACTION * detector.delay_s
        if now_s < late_s - TIMER_SLACK_S and self._nodes[0] in left:
            detector.watcher.wake_at(late_s)
        else:
            while self._unprobed:
                selector.prober.subscribe(self._unprobed.pop(0), self._began_s, self._on_probed)
        if left and left[0] not in awaited:
            self._finish(left[0])
        elif not left and (not reachable or self._may_do_without(reachable)):
            self._finish(None)
        return self._on_selected is not None

    def _may_do_without(self, stragglers: list[NodeId]) -> bool:
        request = self._request
        quorum = self._request.write
        is_primary = self._route.can_coordinate(self._selector.ctx.me)
        if not is_primary and (quorum.pw or not quorum.sloppy):
            return False
        delays = request.steps.silence_before_takeover(request, is_primary=is_primary)
        if self._has_sender_awaited_silence():
            delays = min(delays, CONFIRMING_SILENCE)
        if delays and not self._selector.detector.are_silent(stragglers, delays):
            return False
        return is_primary or not self._awaits_primaries(stragglers)

    def _has_sender_awaited_silence(self) -> bool:
        sender = self._request.forwarded
        silence_s = NEW_TERM_SILENCE * self._selector.detector.delay_s
        return sender is not None and sender.message.waited_ms >= 1000 * silence_s

    def _awaits_primaries(self, stragglers: list[NodeId]) -> bool:
        """Whether the majority rule keeps this node from coordinating without a copy of the key.

        If most primaries are down, the write waits for the others only after it has been sent. A
        slow coordinator would add several round trips, and still would not reach a majority.
        """
        selector = self._selector
        request = self._request
        preference = self._route.preference
        if len(stragglers) < majority(len(preference.replica_sets[0])):
            return False
        wait = request.new_primary_wait(selector.ctx, selector.detector, request.write, preference)
        return wait is not None and bool(wait.poll(frozenset(), set(stragglers)))

    def _finish(self, node: NodeId | None) -> None:
        selector = self._selector
        request = self._request
        on_selected = self._on_selected
        assert on_selected is not None, "nothing calls back a finished selection"
        self._on_selected = None
        selector.ctx.deadlines.remove(self)
        selector.detector.unwatch(self._check)
        for awaited in self._awaited.difference(self._unprobed):
            selector.prober.unsubscribe(awaited, self._on_probed)
        if node != self._nodes[0]:
            if not request.attempt.has_bypassed_primary:
                selector.ctx.counters.coordinators_bypassed += 1
            request.attempt.has_bypassed_primary = True
            if request.trace is not None:
                self._record_bypassed(request.trace, node)
        on_selected(node)

    def _record_bypassed(self, trace: Trace, selected: NodeId | None) -> None:
        for node in takewhile(lambda candidate: candidate != selected, self._nodes):
            if node not in self._unprobed:
                trace.record_bypass(node, self._selector.ctx.me, self._began_s)

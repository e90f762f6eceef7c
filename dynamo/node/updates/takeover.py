"""Decides when a conditional write may proceed without a node that could be coordinating its key.

Skipping a working coordinator can produce a second winner, and a late reply does not show that a
node has stopped working. A write therefore skips a reachable node only if all of these hold:

1. The connection to that node has not recently carried a large value, which delays other messages.
2. The node has sent nothing on any connection for the write's *patience*, or it is lagging.
3. Unless it is lagging, another peer has answered a later ping. Otherwise this node may be the slow
   one. If quorums count machines, a peer on this machine says nothing about a node on another.

An unreachable node is skipped immediately, unless it is still sending requests and has only just
been disconnected: the failure detector resets a connection that a large value blocks for too long.

A node is also skipped if it answers a much later ping before it answers the request. Its link is
then not the cause, and it may never reply, as when it cannot store the request's placement.
"""

import asyncio
import math
from collections.abc import Mapping
from itertools import islice
from typing import Final

from dynamo.core.cluster.failure_detector import PeerStatus
from dynamo.core.ids import NodeId
from dynamo.core.quorums.stragglers import USUAL_ROUND_TRIPS
from dynamo.core.quorums.timing import HEAD_START
from dynamo.errors import (
    BallotTooLow,
    DynamoError,
    Overloaded,
    PeerError,
    TimeoutWithCause,
)
from dynamo.node.calls import fan_out
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.links import PeerLinks
from dynamo.node.peers.prober import PING_TIMEOUT_S_MIN
from dynamo.node.peers.senders import Senders
from dynamo.node.peers.straggler_detector import SPARE_WITNESSES
from dynamo.rpc.messages.base import R, Request

PATIENCE_S_MAX: Final = PING_TIMEOUT_S_MIN

BULK_DELAY_S_MAX: Final = 3.0
"""How long a large value excuses late replies. The failure detector handles longer silences."""

RECONNECT_S_MAX: Final = 1.0
"""How long a write waits for a new connection to a node that is still sending requests."""

_CHECK_INTERVAL_S: Final = 0.025


def patience_for(left_s: float) -> float:
    """How many seconds of silence a conditional write with so much time left tolerates."""
    return min(PATIENCE_S_MAX, max(left_s, 0.0) / 3)


class TakeoverGuard:
    """Waits for other coordinators. Times other than deadlines are stopwatch readings."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, links: PeerLinks, senders: Senders
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._peers = links.peers
        self._instances = links.instances
        self._heartbeats = links.heartbeats
        self._send = senders.send
        self._pings = senders.stragglers.probers.pings
        self._lost_at_s: dict[NodeId, float] = {}
        links.heartbeats.on_peer_status.append(self._on_peer_status)

    def is_present(self, node: NodeId) -> bool:
        """Whether a node is reachable, or is running and likely to be reconnected shortly."""
        if node in self._view.reachable:
            return True
        lost_for_s = self._ctx.stopwatch_s() - self._lost_at_s.get(node, -math.inf)
        return lost_for_s < RECONNECT_S_MAX and self._since_heard_s(node) < PATIENCE_S_MAX

    async def skip_silent(self, nodes: list[NodeId], deadline_s: float) -> list[NodeId]:
        """Ping the nodes, and return the first one that replies, with all that follow it.

        Raises:
            DeadlineExceeded: a node has neither replied nor become silent. Nothing was written.
        """
        ctx = self._ctx
        asked_s = ctx.stopwatch_s()
        patience_s = patience_for(deadline_s - ctx.clock_s())
        answers = {node: ctx.loop.create_future() for node in nodes}

        def on_probed(node: NodeId, is_answered: bool) -> None:
            if is_answered:
                answers[node].set_result(None)

        for node in nodes:
            self._pings.subscribe(node, asked_s, on_probed)
        try:
            for position, node in enumerate(nodes):
                # On a very slow link every ping times out, so any sufficiently late reply counts.
                while not (answers[node].done() or self._has_replied(node, asked_s + patience_s)):
                    if (left_s := deadline_s - ctx.clock_s()) <= 0:
                        raise TimeoutWithCause(
                            f"timed out waiting for {node}, which coordinates the key's"
                            " conditional writes; retry with a longer timeout",
                            definite=True,
                        )
                    if self._may_skip(node, asked_s, patience_s):
                        break
                    await asyncio.wait([answers[node]], timeout=min(_CHECK_INTERVAL_S, left_s))
                else:
                    return nodes[position:]
        finally:
            for node in nodes:
                self._pings.unsubscribe(node, on_probed)
        return []

    async def call_unless_silent(
        self, requests: Mapping[NodeId, Request[R]], deadline_s: float
    ) -> dict[NodeId, R | DynamoError]:
        """Like `call_all`, but omit the nodes that may be skipped.

        Raises:
            BallotTooLow: a request to any other node was lost, so the write must start again.
        """
        left_s = deadline_s - self._ctx.clock_s()
        patience_s = patience_for(left_s)
        asked_s = {node: self._awaited_since_s(node) for node in requests}
        stuck_from_s = self._ctx.stopwatch_s() + patience_s
        calls = {node: fan_out(self._send, [(node, requests[node])], left_s) for node in requests}
        replies: dict[NodeId, R | DynamoError] = {}
        for node, call in calls.items():
            while not (call.done() or self._may_skip(node, asked_s[node], patience_s)):
                if self._has_answered_ping(node, stuck_from_s):
                    break
                await asyncio.wait([call], timeout=_CHECK_INTERVAL_S)
            if not call.done():
                continue
            [reply] = call.result()
            if not isinstance(reply, PeerError | Overloaded):
                replies[node] = reply
            elif not self._may_skip(node, asked_s[node], patience_s):
                raise BallotTooLow(f"{node} may be coordinating a write to the key: {reply}")
        return replies

    def is_lagging(self, node: NodeId) -> bool:
        """Whether a node is lagging, and no large value on its connection explains that."""
        return node in self._view.lagging and not self._carries_large_value(node)

    def _may_skip(self, node: NodeId, asked_s: float, patience_s: float) -> bool:
        """Apply the module's rules to a node that has owed a reply since `asked_s`."""
        if node not in self._view.reachable:
            return not self.is_present(node)
        now_s = self._ctx.stopwatch_s()
        if self.is_lagging(node):
            return now_s - asked_s >= patience_s
        if self._carries_large_value(node):
            return False
        silent_since_s = max(asked_s, now_s - self._since_heard_s(node))
        round_trip_s = self._heartbeats.recent_round_trips_s(node)[-1]
        limit_s = max(patience_s, USUAL_ROUND_TRIPS * round_trip_s)
        compared_s = silent_since_s + HEAD_START * limit_s
        has_witness = now_s >= compared_s and self._find_witness(node, compared_s)
        return has_witness and now_s - silent_since_s >= limit_s

    def _has_answered_ping(self, node: NodeId, since_s: float) -> bool:
        """Whether a node has answered a ping sent since then. Sends one when that time has come."""
        if self._ctx.stopwatch_s() < since_s or self._carries_large_value(node):
            return False
        if self._pings.log.responsive_at_s(node) >= since_s:
            return True
        self._pings.probe(node)
        return False

    def _find_witness(self, suspect: NodeId, since_s: float) -> bool:
        """Whether another peer has answered a ping sent since then. If not, ping some peers."""
        log = self._pings.log
        view = self._view
        remote = view.ring.units.outside_unit_of(view.me, view.reachable)
        comparable = remote if suspect in remote else view.reachable
        peers = view.ring.units.interleave(sorted(comparable - {view.me, suspect}))
        if any(log.responsive_at_s(peer) >= since_s for peer in peers):
            return True
        unasked = (peer for peer in peers if log.may_probe(peer, since_s))
        for peer in islice(unasked, SPARE_WITNESSES):
            self._pings.probe(peer)
        return False

    def _awaited_since_s(self, node: NodeId) -> float:
        """When a node's oldest pending heartbeat or ping was sent; now if there is none."""
        since_s = self._ctx.stopwatch_s() - self._heartbeats.unanswered_s(node)
        if self._pings.log.may_probe(node, math.inf):
            return since_s
        return min(since_s, self._pings.log.sent_s[node])

    def _has_replied(self, node: NodeId, since_s: float) -> bool:
        return self._ctx.stopwatch_s() - self._peers.activity_of(node).since_reply_s > since_s

    def _since_heard_s(self, node: NodeId) -> float:
        return self._ctx.loop.time() - self._instances.last_heard_s(node)

    def _carries_large_value(self, node: NodeId) -> bool:
        activity = self._peers.activity_of(node)
        return min(activity.since_bulk_sent_s, activity.since_bulk_received_s) < BULK_DELAY_S_MAX

    def _on_peer_status(self, node: NodeId, status: PeerStatus) -> None:
        if status is PeerStatus.UP:
            self._lost_at_s.pop(node, None)
        else:
            self._lost_at_s.setdefault(node, self._ctx.stopwatch_s())

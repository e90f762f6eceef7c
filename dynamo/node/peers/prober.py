"""Sends every probe with which a request checks whether a node is responding.

All requests share the probes, and a node has at most one of each kind in flight, whatever the
request rate. A reply shows only that the node was responsive after its probe was sent. A caller
that needs newer evidence therefore waits for the next probe, which follows that reply immediately.
"""

import math
from collections import defaultdict
from collections.abc import Callable
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.core.quorums.stragglers import ProbeLog
from dynamo.errors import DynamoError
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.rpc.messages.base import Done, Request
from dynamo.rpc.messages.membership import Heartbeat
from dynamo.rpc.messages.replicas import Probe
from dynamo.rpc.peers import Peers

PING_TIMEOUT_S_MIN: Final = 1.0
"""A ping may take this long even if `replica_timeout_s` is shorter."""

OnProbed = Callable[[NodeId, bool], None]
"""Receives the node, and whether it has answered its probe."""


class Prober:
    """Sends the probes of one kind. Times are stopwatch readings.

    Attributes:
        log: the probes in flight, and the latest replies.
        on_answer: called with the node after each successful probe.
    """

    def __init__(
        self,
        ctx: NodeContext,
        send: Send,
        peers: Peers,
        make_message: Callable[[], Request[Done]],
        timeout_s: float,
    ) -> None:
        self.log = ProbeLog()
        self.on_answer: Callable[[NodeId], None] = lambda _node: None
        self._ctx = ctx
        self._send = send
        self._peers = peers
        self._make_message = make_message
        self._timeout_s = timeout_s
        self._waiters = defaultdict[NodeId, dict[OnProbed, float]](dict)

    def probe(self, node: NodeId, unless_after_s: float = math.inf) -> bool:
        """Send a probe, unless one is in flight or was sent after the given time.

        Returns whether it was sent.
        """
        if not self.log.may_probe(node, unless_after_s):
            return False
        now_s = self._ctx.stopwatch_s()
        overdue = self.log.record_probe(node, now_s)
        if (sending_s := self._peers.activity_of(node).bulk_sending_s) > 0:
            overdue.excuse_until(now_s + sending_s)
        self._ctx.counters.straggler_probes += 1
        self._send(node, self._make_message(), self._timeout_s, self._on_reply)
        return True

    def subscribe(self, node: NodeId, since_s: float, on_probed: OnProbed) -> None:
        """Call back once, when a probe that was sent at `since_s` or later has ended.

        A caller that stops waiting, for example at its deadline, must call `unsubscribe`.
        """
        self._waiters[node][on_probed] = since_s
        if node in self.log.overdue:
            self.log.forget_failures(since_s - self._ctx.config.hedge_delay_s)
        self.probe(node)

    def unsubscribe(self, node: NodeId, on_probed: OnProbed) -> None:
        """Cancel a callback, if it is still pending."""
        self._waiters[node].pop(on_probed, None)

    def _on_reply(self, node: NodeId, reply: Done | DynamoError) -> None:
        sent_s = self.log.sent_s[node]
        waiters = self._waiters[node]
        if is_answered := not isinstance(reply, DynamoError):
            self.log.record_reply(node, self._ctx.stopwatch_s())
            self.on_answer(node)
        else:
            self.log.record_failure(node, self._ctx.stopwatch_s())
        for on_probed, since_s in list(waiters.items()):
            if since_s <= sent_s and waiters.pop(on_probed, None) is not None:
                on_probed(node, is_answered)
        if waiters:
            self.probe(node)


class Probers:
    """A node's probers, one for each kind of probe.

    Attributes:
        pings: a node answers these immediately, whatever the state of its disk.
        reads: these need the current placement, and wait for slow disk reads.
        writes: these also wait for a disk flush.
    """

    def __init__(self, ctx: NodeContext, view: ClusterView, send: Send, peers: Peers) -> None:
        timeout_s = ctx.config.replica_timeout_s

        def disk_prober(*, flushes: bool) -> Prober:
            return Prober(ctx, send, peers, lambda: Probe(view.ring.epoch, flushes), timeout_s)

        ping_timeout_s = max(timeout_s, PING_TIMEOUT_S_MIN)
        self.pings = Prober(ctx, send, peers, Heartbeat, ping_timeout_s)
        self.reads = disk_prober(flushes=False)
        self.writes = disk_prober(flushes=True)

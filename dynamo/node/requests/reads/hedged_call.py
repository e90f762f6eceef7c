"""A batch of reads to one peer, with a timer that reports a late answer, for hedged requests.

The reads of the batch share the timer, and give one sample of the peer's latency.
"""

from collections.abc import Callable
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError, PeerLost
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.requests.reads.background_read_repair import is_valid_batch_reply
from dynamo.node.requests.reads.latencies import PeerLatencies
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.replicas import CopiesReply, ReplicaGets

TIMER_S_MIN: Final = 0.001
"""The resolution of uvloop's timers. They can fire early by as much."""


class HedgedCall:
    """One batched read request to a peer, with timers for a late answer and for the deadline."""

    def __init__(
        self,
        ctx: NodeContext,
        latencies: PeerLatencies,
        node: NodeId,
        *,
        on_answer: Callable[[CopiesReply, float], None],
        on_failure: Callable[[DynamoError], None],
        on_overdue: Callable[[], None],
        on_deadline: Callable[[], None],
    ) -> None:
        """Prepare the call; `send` begins it.

        Args:
            ctx: the node that coordinates.
            latencies: say how long to wait for the peer, and record how long it took.
            node: the peer.
            on_answer: gets a valid answer and its arrival time, also after the deadline.
            on_failure: gets the error instead.
            on_overdue: called if the peer takes longer than its 95th percentile.
            on_deadline: called if the deadline passes first.
        """
        self._ctx = ctx
        self._latencies = latencies
        self._node = node
        self._on_answer = on_answer
        self._on_failure = on_failure
        self._on_overdue = on_overdue
        self.expire = on_deadline
        self._is_overdue = False

    def send(
        self, send: Send, message: ReplicaGets, deadline_s: float, patience_s_max: float
    ) -> None:
        """Send the message, and start the timers.

        `patience_s_max` limits the percentile, which a past fault may have inflated.
        """
        ctx = self._ctx
        self._key_count = len(message.keys)
        self._sent_s = ctx.stopwatch_s()
        patience_s = max(min(self._latencies.p95_s(self._node), patience_s_max), TIMER_S_MIN)
        self._timer = ctx.loop.call_later(patience_s, self._on_timer, self._sent_s + patience_s)
        ctx.deadlines.add(self, deadline_s)
        send(self._node, message, ctx.config.replica_timeout_s, self._on_reply)

    def _on_timer(self, due_s: float) -> None:
        if due_s - self._ctx.stopwatch_s() > TIMER_S_MIN / 4:
            self._timer = self._ctx.loop.call_later(TIMER_S_MIN, self._on_timer, due_s)
            return
        self._is_overdue = True
        self._latencies.record_overdue(self._node)
        self._on_overdue()

    def _on_reply(self, node: NodeId, reply: Reply | DynamoError) -> None:
        ctx = self._ctx
        self._timer.cancel()
        ctx.deadlines.remove(self)
        if is_valid_batch_reply(reply, self._key_count):
            came_s = ctx.stopwatch_s()
            self._latencies.record_answer(node, came_s - self._sent_s, was_overdue=self._is_overdue)
            self._on_answer(reply, came_s)
            return
        # A failure counts as a timeout, so that a peer that refuses quickly is not preferred.
        self._latencies.record_answer(
            node, ctx.config.replica_timeout_s, was_overdue=self._is_overdue
        )
        error = reply if isinstance(reply, DynamoError) else PeerLost("malformed reply")
        self._on_failure(error)

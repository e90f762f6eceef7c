"""The progress of one write in a batch, and its hand-over to the slow path."""

from collections.abc import Set

from msgspec import Struct

from dynamo.core.cluster.preference_list import Route, Slot
from dynamo.core.cluster.route_rules import COMPLETE, LACKS_PRIMARIES, QuorumRule, slots_in
from dynamo.core.ids import NodeId
from dynamo.core.receipts import QuorumTrace
from dynamo.errors import DynamoError
from dynamo.node.calls import DONE
from dynamo.node.context import NodeContext
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.node.requests.key_request import AnyWriteRequest
from dynamo.node.requests.phases import WritingPhase
from dynamo.node.requests.primary_wait import PrimaryWait
from dynamo.node.requests.tracing import Replies, trace_of_replies
from dynamo.node.requests.writes.hooks import WriteHooks
from dynamo.node.requests.writes.slow_write import SlowPathWrite
from dynamo.node.requests.writes.writer import Writer
from dynamo.rpc.messages.base import Done

ReplyTimes = dict[Slot, float]
"""When each node replied to a batch, on the stopwatch."""


class BatchedWrite(Struct, eq=False):
    """One write in a batch.

    Attributes:
        route: the nodes that it goes to.
        rule: says which acknowledgements suffice.
        acked: a bit for each slot of `route` whose node has stored this write.
        hint_count: how many hints this node keeps for it, for primaries without a stand-in.
        hint_replies: the outcomes of those hints so far.
        is_pending: the batch still owes its client a response.
        primary_wait: set while only the majority rule delays that response.
        slow_write: receives all further replies, once the write has been handed over.
    """

    request: AnyWriteRequest
    route: Route
    rule: QuorumRule
    acked: int = 0
    hint_count: int = 0
    hint_replies: tuple[Done | DynamoError, ...] = ()
    is_pending: bool = True
    primary_wait: PrimaryWait | None = None
    slow_write: SlowPathWrite | None = None

    def needs_collection_hint(self, hooks: WriteHooks) -> bool:
        """Whether it is a large collection with a primary down, whose hint awaits the quorum."""
        is_root = hooks.is_collection_root(self.request.attempt.written)
        return is_root and set(self.route.slots) != set(self.route.preference.slots)

    def stored_and_awaited(self) -> tuple[set[NodeId], set[NodeId]]:
        """The nodes that have stored the write, and those that have not replied."""
        stored = {node for node, _ in slots_in(self.route, self.acked)}
        return stored, dict(self.route.slots).keys() - stored

    def awaits_primaries(self, ctx: NodeContext, detector: StragglerDetector) -> bool:
        """Whether the majority rule holds back a write that has met its quorum."""
        request = self.request
        wait = self.primary_wait = self.primary_wait or request.new_primary_wait(
            ctx, detector, request.write, self.route.preference
        )
        return wait is not None and bool(wait.awaited(*self.stored_and_awaited()))

    def is_released(self, hooks: WriteHooks) -> bool:
        """Whether the majority rule has held the write back, and no longer does. May probe."""
        if (wait := self.primary_wait) is None:
            return False
        attempt = self.request.attempt
        stored, awaited = self.stored_and_awaited()
        if not (attempt.stamp or hooks.is_collection_root(attempt.written)):
            wait.track_delivery(awaited)  # replicas can serve such a write before it is durable
        return not wait.poll(stored, awaited)

    def needs_any_of(self, nodes: Set[NodeId]) -> bool:
        """Whether the write would still be waiting after all other nodes have stored it."""
        others = [1 << at for at, (node, _) in enumerate(self.route.slots) if node not in nodes]
        progress = self.rule(self.acked | sum(others))
        if progress is LACKS_PRIMARIES:
            return self.request.could_lose_data
        return progress is not COMPLETE

    def on_hint_reply(self, reply: Done | DynamoError) -> None:
        """Record the outcome of a hint on this node, which decides if a failure is definite."""
        if self.slow_write is None:
            self.hint_replies += (reply,)
        else:
            self.slow_write.on_hint_reply(reply)

    def hand_over(self, writer: Writer, sent_s: float, replied_s: ReplyTimes) -> SlowPathWrite:
        """Continue as a `SlowPathWrite`. Even an acknowledged write must still reach N nodes."""
        request = self.request
        attempt = self.request.attempt
        self.slow_write = write = writer.new_write(request, self.route, self.primary_wait)
        write.continue_from_batch(
            attempt.written,
            sent_s,
            self._replies(replied_s),
            attempt.stamp,
            hints_in_flight=self.hint_count,
        )
        if self.is_pending:
            request.phase = WritingPhase(write)
        else:
            write.done.set_result(None)
        for reply in self.hint_replies:
            write.on_hint_reply(reply)
        return write

    def reply_trace(self, me: NodeId, sent_s: float, replied_s: ReplyTimes) -> QuorumTrace:
        """The acknowledgements so far, for logs."""
        return trace_of_replies(me, sent_s, self.route.slots, {}, self._replies(replied_s))

    def _replies(self, replied_s: ReplyTimes) -> Replies:
        return {slot.node: (DONE, replied_s[slot]) for slot in slots_in(self.route, self.acked)}

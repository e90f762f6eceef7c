"""The progress of one read in a batch, and its alternatives to a late primary."""

import math

from msgspec import Struct

from dynamo.core.cluster.preference_list import Route
from dynamo.core.cluster.route_rules import BELOW_QUORUM, COMPLETE, LACKS_PRIMARIES, QuorumRule
from dynamo.core.ids import NodeId
from dynamo.core.receipts import QuorumTrace
from dynamo.node.context import NodeContext
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.node.requests.key_request import AnyKeyRequest
from dynamo.node.requests.reads.finality import Promise
from dynamo.node.requests.reads.latencies import ReplicaChoice
from dynamo.node.requests.reads.slow_read import SlowPathRead
from dynamo.node.requests.tracing import Replies, trace_of_replies
from dynamo.rpc.messages.replicas import CopiesReply


class BatchedRead(Struct, eq=False):
    """One read in a batch.

    Attributes:
        sources: the nodes that are asked for the object. The others are asked for its clock.
        answers: by node, the object or clock that it has returned, and the arrival time.
        answered: the same nodes, as a bit mask for `rule`.
        hedges: how many extra primaries were asked because others were slow.
        state: the object, once a source has answered; empty if the read needs only clocks.
        clock: the clock of the first answer.
        leaves_at_s: when it stops waiting for an overdue primary, and asks the stand-ins too.
        is_open: the batch may still complete this read.
        is_late: a check is waiting for one of its replicas, and must hear of any progress.
        is_unanimous: all answers so far have the same clock.
        promised: for a linearizable read, the highest Paxos term and floor of the nodes that have
            answered; None if one of them has not reported its promises.
        fallback_read: the slow-path read of all replicas, which gets all later answers.
    """

    request: AnyKeyRequest
    me: NodeId
    route: Route
    rule: QuorumRule
    choice: ReplicaChoice
    sources: tuple[NodeId, ...]
    answers: dict[NodeId, tuple[bytes, float]]
    answered: int = 0
    state: bytes | None = None
    clock: bytes | None = None
    hedges: int = 0
    leaves_at_s: float = math.inf
    is_open: bool = True
    is_late: bool = False
    is_unanimous: bool = True
    promised: Promise | None = (b"", 0)
    fallback_read: SlowPathRead | None = None

    def asked_nodes(self) -> list[NodeId]:
        """The primaries that have been asked so far."""
        source, clock_replicas, spares, _ = self.choice
        return [source, *clock_replicas, *spares[: self.hedges]]

    def record_promises(self, reply: CopiesReply, at: int) -> None:
        """Add a peer's promises for the key at position `at` of its reply to `promised`."""
        if self.promised is None or at >= len(reply.terms):
            self.promised = None
        else:
            term, floor_us = self.promised
            self.promised = max(term, reply.terms[at]), max(floor_us, reply.floor_us)

    def spares_to_replace(self, late: NodeId) -> list[NodeId]:
        """The next primaries, whose answers would complete the read without `late`, if any."""
        bits = self.choice.bits
        spares = self.choice.spares[self.hedges :]
        if not spares or (late in self.sources and spares[0] in self.route.preference.newcomers):
            return []
        mask = sum([bits[node] for node in self.asked_nodes() if node != late])
        for count, spare in enumerate(spares, start=1):
            mask |= bits[spare]
            if self.rule(mask) is COMPLETE:
                return spares[:count]
        return []

    def earliest_without_s(
        self, late: NodeId, ctx: NodeContext, detector: StragglerDetector
    ) -> float:
        """From when all other nodes, including stand-ins, could complete the read; inf if never."""
        progress = self.rule(~self.choice.bits[late])
        request = self.request
        if progress is LACKS_PRIMARIES and (
            wait := request.new_primary_wait(ctx, detector, request.read, self.route.preference)
        ):
            return wait.until_s
        return math.inf if progress is BELOW_QUORUM else -math.inf

    def reply_trace(self) -> QuorumTrace:
        """The replicas' answers so far, for a receipt. All show the first answer's vector clock."""
        slots = [(node, None) for node in self.asked_nodes()]
        replies: Replies = {node: (self.clock or b"", at) for node, (_, at) in self.answers.items()}
        return trace_of_replies(self.me, self.request.began_s, slots, {}, replies)

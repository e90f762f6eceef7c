"""Read repair for the primaries that a read did not ask.

Each such primary is asked for its clock of the key soon after the answer, together with the keys of
other reads. If it differs from what the read returned, all primaries are read anew and repaired. So
every read compares every primary that can be reached. Only the checks of the last `DELAY_S` are
lost when the coordinator's process exits.

The checks also measure the latency of peers that reads avoid, so that a peer which has recovered is
asked again. If read repair is off, they are sent without keys, for this measurement alone.
"""

import asyncio
from functools import partial
from typing import TypeGuard

from dynamo.core.ids import NodeId
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.reads.latencies import PeerLatencies
from dynamo.node.requests.reads.quorum_read import QuorumRead, ReadServices, read_for_repair
from dynamo.rpc.messages.base import ANY_EPOCH, Reply
from dynamo.rpc.messages.replicas import KEYS_MAX, CopiesReply, ReplicaGets

DELAY_S = 0.02
"""The longest time that a read-repair check of a key waits to share a message with others."""

_Expected = dict[bytes, tuple[bytes, int]]
"""By encoded key, the vector clock that a read returned, and the key's number of replicas."""


def is_valid_batch_reply(reply: Reply | DynamoError, keys: int) -> TypeGuard[CopiesReply]:
    """Whether `reply` is a valid answer to a batch of `keys` reads."""
    return type(reply) is CopiesReply and len(reply.data) == keys >= len(reply.skipped)


class BackgroundReadRepair:
    """Compares the results of reads with the primaries that were not asked, for read repair."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        services: ReadServices,
        latencies: PeerLatencies,
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._services = services
        self._latencies = latencies
        self._open: dict[NodeId, _Expected] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._keys_in_repair: set[bytes] = set()

    def check_primaries_missed_by(self, read: QuorumRead) -> None:
        """Soon ask the primaries that a read has not heard from whether they have its result."""
        if read.choice is None:  # it has asked all nodes, and repairs them itself
            return
        clock = next(iter(read.clocks.values()))
        for node in read.choice.bits:
            if node in read.replies or node in read.route.preference.joining_replicas:
                continue
            expected = self._open.setdefault(node, {})
            if self._timer is None:
                self._timer = self._ctx.loop.call_later(DELAY_S, self._send_all)
            if self._ctx.repairs.read_repair:
                expected[read.key] = clock, read.quorum.n
                if len(expected) >= KEYS_MAX:
                    self._send(node)

    def _send_all(self) -> None:
        self._timer = None
        for node in list(self._open):
            self._send(node)

    def _send(self, node: NodeId) -> None:
        ctx = self._ctx
        expected = self._open.pop(node)
        request = ReplicaGets(list(expected), [True] * len(expected), ANY_EPOCH)
        compare = partial(self._compare, expected, ctx.stopwatch_s())
        self._services.senders.send(node, request, ctx.config.replica_timeout_s, compare)

    def _compare(
        self, expected: _Expected, sent_s: float, node: NodeId, reply: Reply | DynamoError
    ) -> None:
        if not is_valid_batch_reply(reply, len(expected)):
            self._latencies.record_answer(node, self._ctx.config.replica_timeout_s)
            return
        self._latencies.record_answer(node, self._ctx.stopwatch_s() - sent_s)
        clocks = reply.data
        skipped = reply.skipped
        for position, (key, (clock, n)) in enumerate(expected.items()):
            if (
                clocks[position] != clock or position in skipped
            ) and key not in self._keys_in_repair:
                self._repair(key, n)

    def _repair(self, key: bytes, n: int) -> None:
        route = self._view.route(key, n, sloppy=False)
        self._keys_in_repair.add(key)
        read = read_for_repair(self._ctx, self._services, key, route, n)
        read.done.add_done_callback(partial(self._on_repair_done, key))

    def _on_repair_done(self, key: bytes, done: asyncio.Future[Siblings]) -> None:
        self._keys_in_repair.discard(key)
        done.exception()  # a read that fails still repairs the primaries that answered

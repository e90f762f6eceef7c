"""Decides how a request travels over a link that is slow or suspected to be.

    a repair            waits for room in the window, and may take as long as it makes progress
    a client's request  is sent as usual unless the link is known to be slow, and keeps its deadline

A request or reply that exceeds the window travels in pieces (`calls.py`). If only large replies are
known to block the link, clients' reads are split, but their writes are not.

A request that waits here may contain a value that is deleted meanwhile. Its keys are therefore held
until the call has ended, which postpones the collection of their tombstones (step 8 in
`node/tombstones/collector.py`). The one message that has an effect keeps its usual time limit.
"""

from collections.abc import Callable
from itertools import count
from typing import Any, Final

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError, Overloaded
from dynamo.node.context import NodeContext
from dynamo.node.peers.slow_links.calls import SlowLinkCall, may_have_large_reply
from dynamo.node.peers.slow_links.held_keys import KeyHolder, keys_in
from dynamo.node.transfers.measured_link import MeasuredLink
from dynamo.node.transfers.message_sizes import payload_bytes
from dynamo.rpc.caller import OnReply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Reply, Request
from dynamo.rpc.peers import Peers

UNQUEUED_BYTES_MAX: Final = 512
"""A repair up to this size costs no more than a client's small request, and does not wait."""

CALLS_MAX: Final = 256
"""The most calls in progress on one link, in each lane."""

CALL_BYTES_MAX: Final = 64 * 2**20
"""The size of those calls' requests. The last call that is accepted may exceed it."""


class SlowLinkSender:
    """Sends the requests that `Peers` diverts because their link is being measured."""

    def __init__(
        self,
        ctx: NodeContext,
        peers: Peers,
        holder: KeyHolder,
        usual_round_trip_s: Callable[[NodeId], float],
    ) -> None:
        self._ctx = ctx
        self._links = ctx.slow_links
        self._send_whole = peers.send_whole
        self._holder = holder
        self._usual_round_trip_s = usual_round_trip_s
        self._transfer_ids = count(holder.process // 2)  # so a restarted node reuses none
        peers.on_bulk_delayed = self.suspect_link
        peers.on_crowded_out = self._record_crowding
        self._links.begin_measuring = self.suspect_link
        peers.divert(self._links.by_peer, self.send)

    def suspect_link(self, node: NodeId, is_reset: bool = False) -> None:
        """Begin to measure the link to a peer, or continue to do so."""
        link = self._links.link_to(node)
        if link is None:
            link = self._links.by_peer[node] = MeasuredLink(
                node,
                self._send_whole,
                timeout_s=self._ctx.config.replica_timeout_s,
                usual_round_trip_s=lambda: self._usual_round_trip_s(node),
            )
        link.record_suspicion(is_reset=is_reset)

    def _record_crowding(self, node: NodeId) -> None:
        self.suspect_link(node)
        self._links.by_peer[node].is_crowded = True

    def can_split_repairs(self, node: NodeId) -> bool:
        """Whether a repair of any size that is sent to this peer now travels in pieces."""
        return self._links.link_to(node) is not None

    def send(
        self,
        node: NodeId,
        request: Request[Any],
        timeout_s: float,
        on_reply: OnReply[Any],
        lane: Lane = Lane.CLIENT,
    ) -> None:
        """Like `Peers.send`, for a peer whose link is being measured."""
        link = self._links.link_to(node)
        if link is None or timeout_s <= 0 or self._is_sent_as_usual(link, request, lane):
            self._send_whole(node, request, timeout_s, on_reply)
            return
        transfer_id = next(self._transfer_ids)
        call = SlowLinkCall(self._ctx, link, request, timeout_s, transfer_id, lane)
        try:
            self._begin(link, call, on_reply)
        except Overloaded as error:
            self._ctx.loop.call_soon(on_reply, node, error.with_traceback(None))

    def _is_sent_as_usual(self, link: MeasuredLink, request: Request[Any], lane: Lane) -> bool:
        for_repair = lane is Lane.BACKGROUND
        if not for_repair and not link.splits_client_calls:
            is_large_read = link.is_crowded and may_have_large_reply(request)
            return request.is_write or not is_large_read
        bytes_max = UNQUEUED_BYTES_MAX if for_repair else link.whole_bytes_max(is_repair=False)
        return not may_have_large_reply(request) and payload_bytes(request) <= bytes_max

    def _begin(self, link: MeasuredLink, call: SlowLinkCall, on_reply: OnReply[Any]) -> None:
        if link.call_counts[call.lane] >= CALLS_MAX or link.call_bytes[call.lane] >= CALL_BYTES_MAX:
            raise Overloaded(f"too many requests are waiting for {link.describe()}")
        self._ctx.tasks.spawn(self._run(link, call, on_reply), f"slow call to {link.node}")
        self._count(link, call, 1)

    async def _run(self, link: MeasuredLink, call: SlowLinkCall, on_reply: OnReply[Any]) -> None:
        outcome: Reply | DynamoError
        try:
            outcome = await call.run()
        except DynamoError as error:
            outcome = error.with_traceback(None)
        finally:
            self._count(link, call, -1)
        on_reply(link.node, outcome)

    def _count(self, link: MeasuredLink, call: SlowLinkCall, change: int) -> None:
        link.call_counts[call.lane] += change
        link.call_bytes[call.lane] += change * payload_bytes(call.request)
        if call.request.is_write:
            self._holder.record_keys_in_transit(keys_in(call.request), change)
            if call.lane is Lane.CLIENT:
                self._links.writes_in_pieces[link.node] += change

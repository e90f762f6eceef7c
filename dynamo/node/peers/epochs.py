"""Makes replicas and coordinators use the same version (*epoch*) of the placement.

Every request whose reply counts towards a quorum carries the epoch of its sender's placement. The
receiver compares that epoch with its own:

    equal, or the partition has not changed      the receiver serves the request
    the sender is behind                         the receiver rejects it; the sender fetches the
                                                 newer placement and retries
    the receiver is behind                       the receiver rejects it; the sender sends its
                                                 placement and repeats the request

A node uses a placement only once it is on disk, so that after a restart the node still rejects what
it rejected before. Whichever node is behind, the placement is transferred on the sender's
connection, because the link in the other direction may be cut.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from dynamo.core.cluster.gossip_records import (
    PLACEMENT,
    GossipRecord,
    decode_gossip_record,
    encode_gossip_record,
)
from dynamo.core.cluster.placement import decode_placement
from dynamo.core.cluster.preference_list import Route
from dynamo.core.cluster.replica_counts import lookup_by_bucket_or_type
from dynamo.core.ids import NodeId
from dynamo.errors import (
    CodecError,
    DeadlineExceeded,
    DynamoError,
    Overloaded,
    StaleEpoch,
    UnknownEpoch,
)
from dynamo.node.calls import DONE
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.node.part import Handlers, IncomingCall, Part, immediate_handler
from dynamo.node.peers.outgoing import FollowUps, OutgoingCall
from dynamo.rpc.caller import OnReply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import ANY_EPOCH, EpochCheck, R, Reply, Request
from dynamo.rpc.messages.placement import LearnPlacement, PlacementReply, ReadPlacement
from dynamo.rpc.peers import Peers
from dynamo.rpc.server import Respond

log = logging.getLogger(__name__)

LEARN_S_MAX = 2.0
"""Timeout for sending or fetching a placement, including its commit."""

BEHIND_REQUESTS_MAX = 8192
"""The maximum number of requests that may wait for one peer to learn the placement.

Further requests fail immediately.
"""

READINGS_MAX = 3
"""How many peers may be asked for a newer placement concurrently.

Asking several means that an unresponsive peer causes no delay.
"""

CATCH_UP_S = 0.5
"""How long a request that was rejected for its outdated epoch waits for the newer placement.

The request is then retried with the old placement. Either it is rejected again, which starts
another fetch of the placement, or the node that rejected it is gone.
"""


class EpochSynchroniser(Part):
    """Checks the placement epoch of requests, and updates whichever node is behind."""

    def __init__(
        self, view: ClusterView, gossip_record_store: GossipRecordStore, peers: Peers
    ) -> None:
        """Create the synchroniser. It adopts each new placement once that has been stored."""
        self._view = view
        self._peers = peers
        self._clock_s = asyncio.get_running_loop().time
        self.follow_ups: FollowUps = {UnknownEpoch: self._update_peer, StaleEpoch: self._catch_up}
        self._reading_from: set[NodeId] = set()
        self._peers_behind: dict[NodeId, list[Callable[[DynamoError | None], object]]] = {}
        # Waiting for a placement to become durable: the peers that sent it, and local requests.
        self._waiting_senders: dict[NodeId, tuple[int, Respond]] = {}
        self._epoch_waiters: dict[asyncio.Future[None], int] = {}
        gossip_record_store.on_stored.append(self.on_gossip_record_stored)
        view.on_placement.append(self._on_placement)

    def handlers(self) -> Handlers:
        return {LearnPlacement: self._learn_placement, ReadPlacement: immediate_handler(self._read)}

    # -- incoming requests -----------------------------------------------------------------------

    def check_request_epoch(self, request: Request[Any]) -> None:
        """Check that a request's placement epoch allows this node to serve it.

        Raises:
            UnknownEpoch: this node must learn a newer placement first.
            StaleEpoch: the sender must learn a newer placement first.
        """
        epoch = getattr(request, "epoch", ANY_EPOCH)
        ring = self._view.ring
        if epoch in (ring.epoch, ANY_EPOCH):
            return
        # Hints belong to no replica set, so stand-ins store and return them in any epoch.
        if getattr(request, "stands_in_for", None) and not self._may_predate_n_val(request):
            return
        if epoch > ring.epoch:
            self._note_peer_epoch(epoch)
            raise UnknownEpoch(
                f"unknown placement epoch {epoch}; the current epoch is {ring.epoch}"
            )
        fields: Any = request  # `fence` says which fields the request has
        match fence := request.fence:
            case EpochCheck.KEY | EpochCheck.KEYS:
                keys = [fields.key] if fence is EpochCheck.KEY else fields.keys
                has_changed = any(
                    ring.last_change_epoch(ring.partition_of(key)) > epoch for key in keys
                )
            case EpochCheck.PARTITION:
                has_changed = ring.last_change_epoch(fields.partition % ring.partitions) > epoch
            case _:
                has_changed = fence is EpochCheck.ALL
        if has_changed:
            raise StaleEpoch(f"stale placement epoch {epoch}; the current epoch is {ring.epoch}")

    def _may_predate_n_val(self, hint: Any) -> bool:  # noqa: ANN401  `fence` says which fields it has
        """Whether a hint may be routed with a former, lower N (`streaming/older_hints.py`)."""
        placement = self._view.ring.placement
        if placement is None or not hint.is_write or hint.epoch > placement.epoch:
            return False
        keys = hint.keys if hint.fence is EpochCheck.KEYS else [hint.key]
        counts = (lookup_by_bucket_or_type(placement.counts, key) for key in keys)
        return any(count and count.n > count.former for count in counts)

    def _note_peer_epoch(self, epoch: int) -> None:
        self._view.peer_epoch = max(self._view.peer_epoch, epoch)

    def _learn_placement(self, request: LearnPlacement, incoming: IncomingCall) -> None:
        record = decode_gossip_record(request.gossip_record)
        if record.name[:1] != PLACEMENT:
            raise CodecError("gossiped record is not a placement")
        self._view.merge_gossip_record(record)
        if incoming.node in self._waiting_senders:  # the peer has given up its earlier message
            epoch, respond = self._waiting_senders.pop(incoming.node)
            respond(UnknownEpoch(f"placement epoch {epoch} has not been saved to disk yet"))
        self._waiting_senders[incoming.node] = decode_placement(record).epoch, incoming.respond
        self._on_placement()

    def _read(self, _request: ReadPlacement) -> PlacementReply:
        placement = self._view.ring.placement
        return PlacementReply(
            b"" if placement is None else encode_gossip_record(placement.to_gossip_record())
        )

    # -- stored placements -----------------------------------------------------------------------

    def on_gossip_record_stored(self, record: GossipRecord) -> None:
        """Handle a gossip record that is now on disk. If it is a placement, start using it."""
        if record.name[:1] == PLACEMENT:
            self._view.adopt_stored_placement(decode_placement(record))

    def _on_placement(self) -> None:
        in_use = self._view.ring.epoch
        for node, (epoch, respond) in list(self._waiting_senders.items()):
            if epoch <= in_use:
                del self._waiting_senders[node]
                respond(DONE)
        for changed, epoch in self._epoch_waiters.items():
            if epoch <= in_use and not changed.done():
                changed.set_result(None)

    async def wait_for_later_epoch(self, epoch: int, until_s: float) -> bool:
        """Wait until this node uses a placement after `epoch`. Returns False if `until_s` passes.

        This only waits. The placement is fetched once each time a peer rejects a request as
        outdated, so repeat the request to fetch it again.
        """
        if self._view.ring.epoch <= epoch:
            changed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._epoch_waiters[changed] = epoch + 1
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(until_s):
                        await changed
            finally:
                del self._epoch_waiters[changed]
        return self._view.ring.epoch > epoch

    async def wait_for_newer_placement(self, refused: Route, until_s: float) -> None:
        """Wait until a request that was rejected because of its epoch can be retried.

        Raises:
            DeadlineExceeded: `until_s` came first. The request had no effect (`definite`).
        """
        clock_s = asyncio.get_running_loop().time
        again_s = clock_s() + CATCH_UP_S
        has_changed = await self.wait_for_later_epoch(refused.epoch, min(again_s, until_s))
        if clock_s() >= until_s or (again_s >= until_s and not has_changed):
            raise DeadlineExceeded(definite=True)

    # -- outgoing requests -----------------------------------------------------------------------

    def send(
        self,
        node: NodeId,
        request: Request[Any],
        timeout_s: float,
        on_reply: OnReply[Any],
        lane: Lane = Lane.CLIENT,
    ) -> None:
        """Send a request. If the peer's placement is outdated, send it ours and retry.

        If the peer does not adopt the placement in time, `on_reply` gets `UnknownEpoch`.
        """
        call = OutgoingCall(
            node, request, timeout_s, on_reply, lane, self._clock_s(), self.follow_ups
        )
        self._peers.send(node, request, timeout_s, call.receive, lane)

    def _update_peer(self, call: OutgoingCall, refusal: UnknownEpoch) -> None:
        """Send the placement to a peer that does not know it, and then the request again."""
        node = call.node
        if not call.placement_sends_left or getattr(call.request, "epoch", ANY_EPOCH) == ANY_EPOCH:
            call.on_reply(node, refusal)
            return
        call.placement_sends_left -= 1
        waiting = [call]

        def told(error: DynamoError | None) -> None:
            timer.cancel()
            if waiting:  # runs once: on the reply or the timer, whichever is first
                self._send_again(waiting.pop(), error)

        late = UnknownEpoch(f"{node} did not receive the placement in time")
        timer = asyncio.get_running_loop().call_at(call.sent_s + call.timeout_s, told, late)
        self._send_placement(node, told)

    def _send_again(self, call: OutgoingCall, error: DynamoError | None) -> None:
        node = call.node
        remaining_s = call.sent_s + call.timeout_s - self._clock_s()
        if error is None and remaining_s > 0:
            self._peers.send(node, call.request, remaining_s, call.receive, call.lane)
        else:
            call.receive(node, error or UnknownEpoch(f"{node} received the placement too late"))

    def call(self, node: NodeId, request: Request[R], timeout_s: float) -> Awaitable[R]:
        """Like `send`, but return the reply or raise the error, as `Peers.call` does."""
        return self._peers.call(node, request, timeout_s, Lane.CLIENT, self.send)

    def _send_placement(self, node: NodeId, told: Callable[[DynamoError | None], object]) -> None:
        """Send a peer this node's placement, once for all requests that wait for it."""
        placement = self._view.ring.placement
        assert placement is not None, "requests name the epoch of a placement"
        waiting = self._peers_behind.setdefault(node, [])
        if len(waiting) >= BEHIND_REQUESTS_MAX:
            why = f"{len(waiting)} requests are already waiting for {node} to receive the placement"
            told(UnknownEpoch(why))
            return
        waiting.append(told)
        if len(waiting) > 1:
            return

        def learnt(node: NodeId, reply: Reply | DynamoError) -> None:
            error = None
            if reply != DONE:
                error = UnknownEpoch(f"failed to send the placement to {node}: {reply}"[:500])
            for told in self._peers_behind.pop(node):
                told(error)

        request = LearnPlacement(encode_gossip_record(placement.to_gossip_record()))
        self._peers.send(node, request, LEARN_S_MAX, learnt, Lane.BACKGROUND)

    def _catch_up(self, call: OutgoingCall, refusal: StaleEpoch) -> None:
        """Fetch the newer placement from a node that rejected a request, unless it has arrived."""
        refused_epoch = getattr(call.request, "epoch", ANY_EPOCH)
        self._note_peer_epoch(refused_epoch + 1)
        if self._view.known_epoch <= refused_epoch:
            self._fetch_placement(call.node)
        call.on_reply(call.node, refusal)

    def _fetch_placement(self, node: NodeId) -> None:
        if node in self._reading_from or len(self._reading_from) >= READINGS_MAX:
            return
        self._reading_from.add(node)

        def read(node: NodeId, reply: PlacementReply | DynamoError) -> None:
            self._reading_from.discard(node)
            if isinstance(reply, DynamoError) or not reply.gossip_record:
                return
            try:
                self._view.merge_gossip_record(decode_gossip_record(reply.gossip_record))
            except (CodecError, Overloaded) as error:
                log.error("placement rejected", extra={"peer": node, "reason": str(error)})

        self._peers.send(node, ReadPlacement(), LEARN_S_MAX, read, Lane.BACKGROUND)

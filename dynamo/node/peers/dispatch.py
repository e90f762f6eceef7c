"""Sends this node's requests to peers and to itself. `inbound.py` handles incoming requests.

A request to a peer takes this path:

    dispatch.py         handles the request locally if this node is the receiver
    rpc/peers.py        finds the connection
    slow_links/         only on a slow link: waits for room on it, and sends a large call in pieces
    rpc/caller.py       frames the request, and turns what comes back into its reply or an error

Three more layers take part only if the request or its reply calls for them (`outgoing.py`):

    chunked_puts.py     supplies the chunks of a large collection (in `node/chunks/`)
    large_states.py     sends and fetches a large state in parts
    epochs.py           sends the current placement to an outdated peer, and retries
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.rollback_check import RollbackCheck
from dynamo.node.part import Handlers, IncomingCall
from dynamo.node.peers.cold_reads import defer_if_space_short, handle_when_fetched
from dynamo.node.peers.epochs import EpochSynchroniser
from dynamo.node.peers.hint_wait import HintWait
from dynamo.node.peers.large_states import LargeStateTransfer
from dynamo.node.peers.outgoing import OutgoingCall
from dynamo.rpc.caller import OnReply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Request
from dynamo.rpc.messages.replicas import ReplicaPut
from dynamo.rpc.peers import Peers
from dynamo.storage.objects import ObjectStore


class FlushCheck(Protocol):
    """Refuses requests that could miss a flush (`node/flush/lost_flushes.py`)."""

    has_passed: bool

    def refusal_of(self, request: Request[Any]) -> DynamoError | None:
        """The error for a request that must be refused. Not needed once the check has passed."""


class RequestDispatcher:
    """Sends a request to a peer, or dispatches it to the local handler.

    Attributes:
        awaited_hints: set once it has been built, since it sends requests itself.
        offer_chunks: sends a peer the new chunks that a write refers to. Also set later.
        follow_ups: what to do about the replies that do not end a call.
    """

    def __init__(
        self,
        view: ClusterView,
        objects: ObjectStore,
        epochs: EpochSynchroniser,
        rollback_check: RollbackCheck,
        lost_flushes: FlushCheck,
        peers: Peers,
        large: LargeStateTransfer,
        handlers: Handlers,
    ) -> None:
        self.awaited_hints: HintWait | None = None
        self.offer_chunks: Callable[[OutgoingCall], None] = lambda _call: None
        self.follow_ups = epochs.follow_ups | large.follow_ups
        self._me = view.me
        self._epochs = epochs
        self._rollback_check = rollback_check
        self._lost_flushes = lost_flushes
        self._fetcher = objects.fetcher
        self._space = objects.space
        self._chunk_cache = objects.chunks.cache
        self._peers = peers
        self._large = large
        self._handlers = handlers
        self._loop = asyncio.get_running_loop()

    def send(
        self,
        node: NodeId,
        request: Request[Any],
        timeout_s: float,
        on_reply: OnReply[Any],
        lane: Lane = Lane.CLIENT,
        supplies_chunks: bool = True,
    ) -> None:
        """Send a request to a node. For a local read, `on_reply` may run before this returns.

        Without `supplies_chunks`, a write fails at a replica that lacks its chunks.
        """
        rollback_check = self._rollback_check
        is_mine = node == self._me
        if not rollback_check.has_passed and rollback_check.must_refuse_until_confirmed(
            request, is_taken=is_mine
        ):
            self._loop.call_soon(on_reply, node, rollback_check.refusal_error())
            return
        lost_flushes = self._lost_flushes
        # Its own copy must not count for a read, and its peers' copies not for its writes.
        is_checked = not lost_flushes.has_passed and is_mine != request.is_write
        if is_checked and (refusal := lost_flushes.refusal_of(request)):
            self._loop.call_soon(on_reply, node, refusal)
            return
        now_s = self._loop.time()
        call = OutgoingCall(
            node, request, timeout_s, on_reply, lane, now_s, self.follow_ups, supplies_chunks
        )
        if is_mine:
            self._handle_own(call)
            return
        if self._chunk_cache.receivers:
            self.offer_chunks(call)
        if type(request) is ReplicaPut and len(request.state) > self._large.plain_bytes_max:
            self._large.put(call)
        else:
            self._peers.send(node, request, timeout_s, call.receive, lane)

    def _handle_own(self, call: OutgoingCall) -> None:
        request = call.request
        # Of the follow-ups, only the one for the chunks of a write concerns this node itself.
        call.placement_sends_left = 0
        respond = partial(call.receive if request.is_write else call.on_reply, self._me)
        incoming = IncomingCall(self._me, call.sent_s + call.timeout_s, respond)
        hints = self.awaited_hints
        if hints and hints.by_holder and hints.delay_read(request, incoming, self._fetch_own):
            return
        space = self._space
        if space.is_near and defer_if_space_short(space, request, incoming, self._fetch_own):
            return
        try:
            self._fetch_own(request, incoming)
        except DynamoError as error:
            self._loop.call_soon(respond, error)

    def _fetch_own(self, request: Request[Any], incoming: IncomingCall) -> None:
        if self._fetcher.is_fetch_needed:
            handle_when_fetched(self._fetcher, request, incoming, self._answer_own, is_own=True)
        else:
            self._answer_own(request, incoming)

    def _answer_own(self, request: Request[Any], incoming: IncomingCall) -> None:
        self._epochs.check_request_epoch(request)
        self._handlers[type(request)](request, incoming)

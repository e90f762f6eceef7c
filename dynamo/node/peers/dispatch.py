"""Sends this node's requests to peers and to itself. `inbound.py` handles incoming requests.

A request to a peer passes through these layers, each of which passes on whatever it does not
handle:

    put_batches.py      batches the small writes of one event loop iteration
    chunked_puts.py     supplies the chunks of a large collection (in `node/extensions/chunks/`)
    dispatch.py         handles the request locally if this node is the receiver
    large_states.py     splits a large state into parts
    epochs.py           sends the current placement to an outdated peer, and retries
    rpc/peers.py        finds the connection
    slow_links/         only on a slow link: waits for room on it, and sends a large call in pieces
    rpc/caller.py       frames the request, and turns what comes back into its reply or an error
"""

import asyncio
from functools import partial
from typing import Any, Protocol

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.node.calls import Send
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.rollback_check import RollbackCheck
from dynamo.node.part import Handlers, IncomingCall
from dynamo.node.peers.cold_reads import defer_if_space_short, handle_when_fetched
from dynamo.node.peers.epochs import EpochSynchroniser
from dynamo.node.peers.hint_wait import HintWait
from dynamo.rpc.caller import OnReply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Request
from dynamo.storage.objects import ObjectStore


class FlushCheck(Protocol):
    """Refuses requests that could miss a flush (`extensions/flush/lost_flushes.py`)."""

    has_passed: bool

    def refusal_of(self, request: Request[Any]) -> DynamoError | None:
        """The error for a request that must be refused. Not needed once the check has passed."""


class RequestDispatcher:
    """Sends a request to a peer, or dispatches it to the local handler.

    Attributes:
        awaited_hints: set once it has been built, since it sends requests itself.
    """

    def __init__(
        self,
        view: ClusterView,
        objects: ObjectStore,
        epochs: EpochSynchroniser,
        rollback_check: RollbackCheck,
        lost_flushes: FlushCheck,
        to_peer: Send,
        handlers: Handlers,
    ) -> None:
        self.awaited_hints: HintWait | None = None
        self._view = view
        self._epochs = epochs
        self._rollback_check = rollback_check
        self._lost_flushes = lost_flushes
        self._fetcher = objects.fetcher
        self._space = objects.space
        self._send_to_peer = to_peer
        self._handlers = handlers
        self._loop = asyncio.get_running_loop()

    def send(
        self,
        node: NodeId,
        request: Request[Any],
        timeout_s: float,
        on_reply: OnReply[Any],
        lane: Lane = Lane.CLIENT,
    ) -> None:
        """Send a request to a node. For a local read, `on_reply` may run before this returns."""
        rollback_check = self._rollback_check
        is_mine = node == self._view.me
        if not rollback_check.has_passed and rollback_check.must_refuse_until_confirmed(
            request, is_taken=is_mine
        ):
            self._loop.call_soon(on_reply, node, rollback_check.refusal_error())
            return
        lost_flushes = self._lost_flushes
        if not lost_flushes.has_passed:
            # Its own copy must not count for a read, and its peers' copies not for its writes.
            is_checked = (is_mine and not request.is_write) or (not is_mine and request.is_write)
            if is_checked and (refusal := lost_flushes.refusal_of(request)):
                self._loop.call_soon(on_reply, node, refusal)
                return
        if not is_mine:
            self._send_to_peer(node, request, timeout_s, on_reply, lane)
            return
        incoming = IncomingCall(node, self._loop.time() + timeout_s, partial(on_reply, node))
        hints = self.awaited_hints
        if hints and hints.by_holder and hints.delay_read(request, incoming, self._fetch_own):
            return
        if self._space.is_near and defer_if_space_short(
            self._space, request, incoming, self._fetch_own
        ):
            return
        try:
            self._fetch_own(request, incoming)
        except DynamoError as error:
            self._loop.call_soon(on_reply, node, error)

    def _fetch_own(self, request: Request[Any], incoming: IncomingCall) -> None:
        if self._fetcher.is_fetch_needed:
            handle_when_fetched(self._fetcher, request, incoming, self._answer_own, is_own=True)
        else:
            self._answer_own(request, incoming)

    def _answer_own(self, request: Request[Any], incoming: IncomingCall) -> None:
        self._epochs.check_request_epoch(request)
        self._handlers[type(request)](request, incoming)

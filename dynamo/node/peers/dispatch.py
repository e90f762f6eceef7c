"""Hands each request to the part that answers it, whether a peer or this node itself asks.

A request to a peer passes these layers; each passes on what it does not handle:

    put_batches.py      joins the small writes of one turn of the loop (of clients, and hints)
    chunked_puts.py     supplies the chunks of a large collection (in `node/chunks/`)
    dispatch.py         answers here if this node is the receiver
    large_states.py     cuts a large state into parts
    epochs.py           brings a peer that is behind up to the placement, and sends again
    rpc/peers.py        finds the connection
    rpc/caller.py       frames the request, and turns what comes back into its reply or an error
"""

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Any, Final

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError, NotReady
from dynamo.node.context import NodeContext
from dynamo.node.generations.guard import GenerationGuard
from dynamo.node.membership.own_record import OwnRecord
from dynamo.node.membership.restore import BackupCheck
from dynamo.node.part import Handlers, IncomingCall, Part, merged
from dynamo.node.peers.cold_reads import holds_back, waits_for_space
from dynamo.node.peers.large_states import LargeStateTransfer
from dynamo.rpc.caller import OnReply
from dynamo.rpc.messages.base import EpochCheck, Request
from dynamo.rpc.messages.membership import GossipExchange, GossipOffer, Heartbeat
from dynamo.rpc.messages.replicas import ReplicaGet
from dynamo.rpc.server import Respond

_ALLOWED_FROM_REMOVED: Final = frozenset({Heartbeat, GossipOffer, GossipExchange})
"""The messages still accepted from a removed node.

One of release 0.1.0 is not refused in the handshake, and learns of its removal only by gossip.
"""


class Dispatch:
    """The table of handlers, and the checks that every request passes."""

    def __init__(
        self,
        ctx: NodeContext,
        transfer: LargeStateTransfer,
        own: OwnRecord,
        restore: BackupCheck,
        generations: GenerationGuard,
    ) -> None:
        self._view = ctx.view
        self._epochs = ctx.epochs
        self._transfer = transfer
        self._own_record = own
        self._restore = restore
        self._witnesses = ctx.witnesses
        self._fetcher = ctx.stores.objects.fetcher
        self._space = ctx.stores.objects.space
        self._acceptor = ctx.terms.acceptor
        self._guard_generation = generations.guarded
        self._loop = asyncio.get_running_loop()
        self._handlers: Handlers = {}
        self._handlers_for_peers: Handlers = {}

    def serve(self, parts: Iterable[Part]) -> None:
        """Register the handlers of these parts. Large states are split only for peers."""
        self._handlers = merged(parts)
        self._handlers_for_peers = {**self._handlers, **self._transfer.handlers()}

    def handle(
        self, peer: NodeId, request: Request[Any], deadline_s: float, respond: Respond
    ) -> None:
        """Answer a peer. If this raises an error, it becomes the answer."""
        asked = IncomingCall(peer, deadline_s, respond)
        if not (self._space.is_near and waits_for_space(self._space, request, asked, self._fetch)):
            self._fetch(request, asked)

    def _fetch(self, request: Request[Any], asked: IncomingCall) -> None:
        if type(request) is ReplicaGet and self._acceptor.holds_back(request, asked, self._fetch):
            return
        if not (
            self._fetcher.is_needed and holds_back(self._fetcher, request, asked, self._answer)
        ):
            self._answer(request, asked)

    def _answer(self, request: Request[Any], asked: IncomingCall) -> None:
        peer = asked.node
        if self._view.is_removed(peer) and type(request) not in _ALLOWED_FROM_REMOVED:
            raise NotReady(f"{peer} was removed from the cluster")
        if request.is_write and self._own_record.removed:
            raise NotReady(f"{self._view.me} was removed from the cluster")
        if not self._restore.is_accepted and request.fence is not EpochCheck.NONE:
            raise NotReady(f"the backup of {self._view.me} may not belong to those of the others")
        if not self._witnesses.are_enough and self._witnesses.holds_back(request, is_taken=True):
            raise self._witnesses.refusal()
        self._epochs.check(request)
        self._handlers_for_peers[type(request)](request, self._guard_generation(request, asked))

    def send(
        self, node: NodeId, request: Request[Any], timeout_s: float, on_reply: OnReply[Any]
    ) -> None:
        """Send a request to a node. This node itself may answer reads before this returns."""
        witnesses, is_mine = self._witnesses, node == self._view.me
        if not witnesses.are_enough and witnesses.holds_back(request, is_taken=is_mine):
            self._loop.call_soon(on_reply, node, witnesses.refusal())
            return
        if not is_mine:
            self._transfer.send(node, request, timeout_s, on_reply)
            return
        asked = IncomingCall(node, self._loop.time() + timeout_s, partial(on_reply, node))
        if self._space.is_near and waits_for_space(self._space, request, asked, self._fetch_own):
            return
        try:
            self._fetch_own(request, asked)
        except DynamoError as error:
            self._loop.call_soon(on_reply, node, error)

    def _fetch_own(self, request: Request[Any], asked: IncomingCall) -> None:
        if not (
            self._fetcher.is_needed
            and holds_back(self._fetcher, request, asked, self._answer_own, is_own=True)
        ):
            self._answer_own(request, asked)

    def _answer_own(self, request: Request[Any], asked: IncomingCall) -> None:
        self._epochs.check(request)
        self._handlers[type(request)](request, asked)

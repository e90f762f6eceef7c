"""Forwards writes to a primary of their key, which coordinates them.

The new version then continues from the primary's copy. Any other coordinator would add an actor to
the key's clock. A batch makes the first attempt. If that fails, the slow path continues with the
reply, and does not send the write again.

An update that needs a term goes to the first primary that any path reaches, so that no two nodes
outbid each other. With the primaries A, B, C and the link from B to A cut, B sends through C. It
begins a term itself only if nobody can pass the update on. Each step leads to an earlier primary.
"""

from contextlib import suppress
from functools import partial
from itertools import dropwhile, takewhile
from typing import Any

from dynamo.core.cluster.ring import Route
from dynamo.core.codec import decode_clock, encode_context
from dynamo.core.datatypes.operations import Result, Update
from dynamo.core.datatypes.versions import pack, unpacker
from dynamo.core.ids import NodeId
from dynamo.core.quorum import N_MAX
from dynamo.core.receipts import QuorumTrace
from dynamo.errors import (
    CodecError,
    DeadlineExceeded,
    DynamoError,
    NotReady,
    OutcomeUnknown,
    Outranked,
    Overloaded,
    PeerError,
    PlacementAhead,
    PlacementPassed,
    QuorumError,
)
from dynamo.node.context import NodeContext
from dynamo.node.requests.key_request import Accept, AnyKeyRequest, FallBack, FallbackReason
from dynamo.node.requests.phases import QUEUED, Forwarded
from dynamo.node.requests.writes.version_generator import Store
from dynamo.rpc.messages.base import Request
from dynamo.rpc.messages.replicas import ForwardPut, ForwardUpdate, PutDone, UpdateDone

_unpack_results = unpacker(list[Result], "the results of an update")


class WriteForwarder:
    """Sends writes to other nodes, which coordinate them."""

    def __init__(self, ctx: NodeContext, accept: Accept, fall_back: FallBack) -> None:
        self._ctx = ctx
        self._accept = accept
        self._fall_back = fall_back

    def begin(self, request: AnyKeyRequest, route: Route, node: NodeId) -> None:
        """Forward a write of a batch to the first node of `coordinators_before`."""
        ctx = self._ctx
        if (remaining_s := request.deadline_s - ctx.loop.time()) <= 0 or request.on_done is None:
            self._fall_back(request, FallbackReason.LATE)
            return
        message = self._build_message(request, node, route.epoch)
        ctx.send(node, message, remaining_s, partial(self._on_answer, request, route))

    def _on_answer(
        self,
        request: AnyKeyRequest,
        route: Route,
        node: NodeId,
        reply: PutDone | UpdateDone | DynamoError,
    ) -> None:
        if not isinstance(reply, DynamoError):
            with suppress(OutcomeUnknown):
                _apply_answer(request, node, reply)
                if request.attempt.written or not request.return_state:
                    self._accept([request])
                    return
        # A write that was certainly not sent is sent by the slow path, which waits for a
        # connection.
        if not (isinstance(reply, PeerError) and reply.definite):
            request.phase = Forwarded(route, reply)
        self._fall_back(request, FallbackReason.FAILED)

    async def forward(self, request: AnyKeyRequest, route: Route) -> bool:
        """Offer a write to the primaries that come before this node, in their order.

        Returns False if certainly no primary has tried the write, so that this node has to
        coordinate it.
        """
        ctx = self._ctx
        while True:
            try:
                nodes = coordinators_before(ctx.me, route)
                is_done = await self._forward_to_any(request, nodes, route.epoch)
            except PlacementPassed:  # nothing was stored
                await ctx.epochs.catch_up(route, request.deadline_s)
            except QuorumError as error:
                # this node may reach more replicas
                if error.definite and route.is_coordinator(ctx.me):
                    return False
                raise
            else:
                if is_done or route.epoch == ctx.view.ring.epoch:
                    return is_done
            route = ctx.view.route(request.encoded, request.write.n, sloppy=request.write.sloppy)
            if route.is_coordinator(ctx.me) and not request.needs_first_primary:
                return False

    async def detour(self, request: AnyKeyRequest, route: Route) -> bool:
        """Send an update to unreachable primaries that rank before this node, via later primaries.

        Returns False if certainly no primary has tried the update.
        """
        ctx, primaries = self._ctx, route.preference.primaries
        earlier = [*takewhile(ctx.me.__ne__, primaries)]
        if ctx.view.reachable.issuperset(earlier):
            return False
        try:
            for node in primaries[len(earlier) + 1 :]:
                if node in ctx.view.reachable and await self._forward_to(
                    request, node, route.epoch, True
                ):
                    return True
        except PlacementPassed:
            await ctx.epochs.catch_up(route, request.deadline_s)
            raise Outranked from None
        return False

    async def pass_on(self, request: AnyKeyRequest, route: Route) -> bool:
        """Offer an update that this node cannot coordinate to the later primaries.

        Only the client's node may do so, or the update could go round in a circle. Returns False if
        certainly no primary has tried the update.
        """
        later = [*dropwhile(self._ctx.me.__ne__, route.preference.primaries)][1:]
        nodes = [node for node in later if node in self._ctx.view.reachable]
        with suppress(PlacementPassed):
            return await self._forward_to_any(request, nodes, route.epoch)
        return False

    async def relay(self, request: AnyKeyRequest, route: Route, sender: NodeId) -> None:
        """Relay an update to the primaries that rank before `sender`, which cannot reach them.

        Raises:
            NotReady: no primary before the sender has tried the update.
        """
        earlier = [*takewhile(sender.__ne__, route.preference.primaries)]
        nodes = [node for node in coordinators_before(self._ctx.me, route) if node in earlier]
        try:
            if await self._forward_to_any(request, nodes, route.epoch):
                return
        except QuorumError as error:
            if not error.definite:
                raise
        raise NotReady(f"{self._ctx.me} reaches no coordinator that comes before {sender}")

    async def _forward_to_any(
        self, request: AnyKeyRequest, nodes: list[NodeId], epoch: int
    ) -> bool:
        """Offer the write to each node in turn. Returns whether one has coordinated it.

        If a primary reaches too few replicas, the next one is asked, because it may reach more.

        Raises:
            PlacementPassed: the key has other primaries by now; nothing was stored.
            Overloaded: two primaries have too much to do. No more are asked, because that would
                load all of them; or there are no others. Definite: the write was not tried.
            QuorumError: every primary that can be reached reaches too few replicas.
            DynamoError: the write failed at the primary, or its outcome is unknown.
        """
        overloaded: Overloaded | None = None
        too_few: QuorumError | None = None
        for node in nodes:
            try:
                if await self._forward_to(request, node, epoch):
                    return True
            except Overloaded as error:
                if overloaded is not None or request.mode.needs_term:
                    raise
                overloaded = error
            except QuorumError as error:
                if not error.definite:
                    raise
                too_few = error
        if refused := overloaded or too_few:
            raise refused
        return False

    async def _forward_to(
        self, request: AnyKeyRequest, node: NodeId, epoch: int, is_relay: bool = False
    ) -> bool:
        """Forward the write to `node`. False if it cannot be reached or does not serve."""
        ctx = self._ctx
        reply: Any
        if isinstance(request.phase, Forwarded):
            reply, request.phase = request.phase.reply, QUEUED
        else:
            sent_s, remaining_s = ctx.stopwatch_s(), request.deadline_s - ctx.loop.time()
            if remaining_s <= 0:
                raise DeadlineExceeded(definite=True)
            message: Request[Any] = self._build_message(request, node, epoch, is_relay)
            try:
                reply = await ctx.epochs.call(node, message, remaining_s)
            except DynamoError as error:
                reply = error.with_traceback(None)
            if request.trace is not None:
                request.trace.receipt_came(node, ctx.me, reply.receipt, ctx.stopwatch_s() - sent_s)
        if not isinstance(reply, DynamoError):
            _apply_answer(request, node, reply)
            return True
        is_lost = isinstance(reply, PeerError)
        if isinstance(reply, PlacementAhead | NotReady) or (is_lost and reply.definite):
            return False
        if is_lost and ctx.loop.time() >= request.deadline_s:
            raise DeadlineExceeded
        if is_lost:
            raise OutcomeUnknown(f"the connection to {node}, which coordinated the write, was lost")
        reply.receipt = ""  # the client gets only the validated receipt in the trace
        raise reply

    def _build_message(
        self, request: AnyKeyRequest, node: NodeId, epoch: int, is_relay: bool = False
    ) -> ForwardPut | ForwardUpdate:
        """Build the message that forwards a write to `node`, and count it in the metrics."""
        me, change, w = self._ctx.me, request.change, request.write
        self._ctx.counters.coord_redirs += 1
        request.account = partial(QuorumTrace, coordinator=node, forwarded_by=me)
        if request.trace is not None:
            request.trace.forwarded(node, me)
        key, is_traced = request.encoded, request.trace is not None
        quorum = [w.n, w.w, w.pw, w.dw, w.node_confirms, int(w.sloppy)]
        if isinstance(change, Store):
            context = encode_context(change.context) if change.context else b""
            policy, returns = change.conflicts, request.return_state
            return ForwardPut(key, change.value, context, quorum, policy, returns, is_traced, epoch)
        known, r = encode_context(request.known) if request.known else b"", request.read
        return ForwardUpdate(
            key, pack(change), known, r.needed, r.pr, quorum, is_traced, epoch, is_relay
        )


def relayed_for(request: AnyKeyRequest) -> NodeId | None:
    """The sender of an update that this node is only to relay; otherwise None."""
    if request.forwarded is None:
        return None
    sender, message = request.forwarded
    return sender if type(message) is ForwardUpdate and message.is_relay else None


def coordinators_before(me: NodeId, route: Route) -> list[NodeId]:
    """The primaries before `me` in the route that can coordinate from their own copies."""
    newcomers = route.preference.newcomers
    nodes = [node for node, primary in route.slots if primary is None and node not in newcomers]
    return [*takewhile(me.__ne__, nodes)]


def _apply_answer(request: AnyKeyRequest, node: NodeId, reply: PutDone | UpdateDone) -> None:
    """Give a key request the answer of the node that has coordinated it.

    Raises:
        OutcomeUnknown: the answer is invalid. A `CodecError` would mean that nothing was stored.
    """
    request.acks = min(max(reply.acks, 0), N_MAX)
    if isinstance(reply, PutDone):
        request.attempt.written = reply.state
        return
    assert isinstance(request.change, Update), "the reply fits its request"
    try:
        decode_clock(reply.clock)
        request.clock, request.results = reply.clock, _unpack_results(reply.results)
        if len(request.results) != len(request.change.operations):
            raise CodecError(f"{len(request.results)} results")
    except CodecError as error:
        raise OutcomeUnknown(f"{node} stored the update, but its answer makes no sense") from error

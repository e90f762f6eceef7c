"""Forwards writes to a primary of their key, which coordinates them.

The new version then continues from the primary's copy. Any other coordinator would add an actor to
the key's clock. A batch makes the first attempt. If that fails, a task continues with the
reply, and does not send the write again. `coordinator_selector.py` chooses among the primaries.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any

from dynamo.core.cluster.preference_list import Route
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import N_MAX
from dynamo.core.receipts import QuorumTrace
from dynamo.errors import (
    DeadlineExceeded,
    DynamoError,
    NotReady,
    OutcomeUnknown,
    OutOfSpace,
    Overloaded,
    PeerError,
    PeerLost,
    QuorumError,
    StaleEpoch,
    UnknownEpoch,
)
from dynamo.node.calls import call
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.senders import Senders
from dynamo.node.requests.key_request import AnyWriteRequest, Finish, RunInTask
from dynamo.node.requests.phases import QUEUED, ForwardedPhase
from dynamo.node.requests.writes.coordinator_selector import CoordinatorSelector
from dynamo.process.ticks import FREEZE_S_MIN
from dynamo.rpc.caller import OnReply
from dynamo.rpc.messages.base import Request
from dynamo.rpc.messages.replicas import ForwardWrite, WriteDone

BuildForwardMessage = Callable[[Any, list[int], int], ForwardWrite]
"""Builds the message that forwards a write to its coordinator, like `WriteSteps.to_message`."""


class WriteForwarder:
    """Sends writes to other nodes, which coordinate them."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        senders: Senders,
        finish: Finish,
        run_in_task: RunInTask,
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._senders = senders
        self._finish = finish
        self._run_in_task = run_in_task
        self._selector = CoordinatorSelector(ctx, view, senders)

    def begin(self, request: AnyWriteRequest, route: Route, nodes: list[NodeId]) -> None:
        """Forward a batched write to the first responsive primary among `nodes`."""
        if request.steps.skips_probe(request):
            self._send(request, route, nodes[0])
        else:
            self._selector.select(request, route, nodes, partial(self._send, request, route))

    def _send(self, request: AnyWriteRequest, route: Route, node: NodeId | None) -> None:
        ctx = self._ctx
        remaining_s = request.deadline_s - ctx.loop.time()
        # After a freeze, a task gives `api/freezes.py` time to cancel the write.
        is_old = ctx.stopwatch_s() - request.began_s > FREEZE_S_MIN
        if node is None or remaining_s <= 0 or request.on_done is None or is_old:
            self._run_in_task(request)
            return
        try:
            message = self._build_message(request, node, route.epoch)
        except DynamoError:  # a task raises this error again
            self._run_in_task(request)
            return
        on_answer = partial(self._on_answer, request, route, ctx.stopwatch_s())
        if request.steps.is_repeatable(request):
            self._send_repeatable(request, node, message, remaining_s, on_answer)
        else:
            self._senders.send(node, message, remaining_s, on_answer)

    def _send_repeatable(
        self,
        request: AnyWriteRequest,
        node: NodeId,
        message: Request[Any],
        timeout_s: float,
        on_reply: OnReply[Any],
    ) -> None:
        """Forward a repeatable request, and treat it as lost if its coordinator goes silent."""
        detector = self._senders.stragglers
        awaited = {node: self._ctx.stopwatch_s()}

        def reply_once(node: NodeId, reply: WriteDone | DynamoError) -> None:
            if awaited.pop(node, None) is not None:
                detector.unwatch(give_up_if_silent)
                on_reply(node, reply)

        def give_up_if_silent() -> bool:
            stragglers, _ = detector.find(awaited, request.write.required_acks)
            delays = request.steps.silence_before_takeover(request, is_primary=True)
            if stragglers and detector.are_silent(stragglers, delays):
                request.attempt.has_bypassed_primary = True
                reply_once(node, PeerLost(f"{node} has stopped responding"))
            return bool(awaited)

        detector.watch(give_up_if_silent, awaited[node])
        self._senders.send(node, message, timeout_s, reply_once)

    def _on_answer(
        self,
        request: AnyWriteRequest,
        route: Route,
        sent_s: float,
        node: NodeId,
        reply: WriteDone | DynamoError,
    ) -> None:
        if request.trace is not None:
            request.trace.add_forwarded_receipt(node, self._ctx.me, reply, sent_s)
        if not isinstance(reply, DynamoError):
            self._selector.record_reply(node, sent_s)
            with suppress(OutcomeUnknown):
                request.acks = min(max(reply.acks, 0), N_MAX)
                if request.steps.apply_forwarded_reply(request, node, reply):
                    self._finish([request])
                    return
        # If the write was certainly not sent, a task sends it, waiting for a connection.
        # Otherwise a task continues with this reply.
        if not (isinstance(reply, PeerError) and reply.definite):
            request.phase = ForwardedPhase(route, node, reply)
        self._run_in_task(request)

    def route_to_forward(self, request: AnyWriteRequest) -> Route | None:
        """The route for forwarding a write; None if this node coordinates the write itself."""
        if isinstance(request.phase, ForwardedPhase):
            return request.phase.route
        if request.phase is not QUEUED:  # a batch has begun to coordinate it
            return None
        route = self._view.route(request.encoded, request.write.n, sloppy=request.write.sloppy)
        is_for_here = route.can_coordinate(self._ctx.me) and not request.needs_first_primary
        return None if is_for_here else route

    async def forward(self, request: AnyWriteRequest, route: Route) -> bool:
        """Offer a write to the primaries that precede this node in the route, one after the other.

        Returns False if certainly no primary has tried the write, so that this node has to
        coordinate it.
        """
        ctx = self._ctx
        while True:
            try:
                nodes = primaries_before_me(ctx.me, route)
                is_done = await self.forward_to_any(request, nodes, route)
            except StaleEpoch:  # nothing was stored
                await self._senders.epochs.wait_for_newer_placement(route, request.deadline_s)
            except OutOfSpace:
                raise
            except (Overloaded, QuorumError) as error:
                if error.definite and self._should_coordinate_locally(request, route, error):
                    return False
                if not _waive_preferred_acks(request, error):
                    raise
            else:
                if is_done or route.epoch == self._view.ring.epoch:
                    return is_done
            route = self._view.route(request.encoded, request.write.n, sloppy=request.write.sloppy)
            if route.can_coordinate(ctx.me) and not request.needs_first_primary:
                return False

    def _should_coordinate_locally(
        self, request: AnyWriteRequest, route: Route, refusal: DynamoError
    ) -> bool:
        """Whether this node should coordinate a write that the primaries before it have refused."""
        is_primary = route.can_coordinate(self._ctx.me)
        quorum = request.write
        if isinstance(refusal, QuorumError):  # this node may reach more replicas
            may_waive = quorum.preferred_acks and not request.attempt.waives_preferred_acks
            if may_waive and request.steps.needs_local_copy(request):
                return is_primary  # otherwise ask the primaries again, without the built-in `dw`
            return is_primary or quorum.sloppy
        others = self._view.reachable & {
            *route.preference.stand_ins,
            *route.preference.joining_replicas,
        }
        are_enough = route.preference.quorum_size_of(others) >= quorum.awaited_acks
        has_others = is_primary or (are_enough and not quorum.pw)
        return quorum.sloppy and request.steps.may_skip_overloaded(request) and has_others

    async def forward_to_any(
        self,
        request: AnyWriteRequest,
        nodes: list[NodeId],
        route: Route,
        to_message: BuildForwardMessage | None = None,
    ) -> bool:
        """Offer the write to each responsive node in turn. Returns whether one coordinated it.

        If a primary reaches too few replicas, the next one is asked, because it may reach more.

        Raises:
            StaleEpoch: the key has other primaries by now; nothing was stored.
            Overloaded: the primaries have too much to do, and certainly have not tried the write.
                With a strict quorum only two are asked, since it needs one of those anyway.
            QuorumError: every primary that can be reached reaches too few replicas.
            DynamoError: the write failed at the primary, or its outcome is unknown.
        """
        overloaded: Overloaded | None = None
        too_few: QuorumError | None = None
        while nodes and (node := await self._select(request, route, nodes)):
            nodes = [other for other in nodes if other != node]
            try:
                if await self.forward_to_node(request, node, route.epoch, to_message):
                    return True
            except Overloaded as error:
                is_hopeless = overloaded is not None and not request.write.sloppy
                if is_hopeless or not request.steps.may_skip_overloaded(request):
                    raise
                overloaded = error
            except QuorumError as error:
                if not error.definite or isinstance(error, OutOfSpace):
                    raise
                too_few = error
        if refused := overloaded or too_few:
            raise refused
        return False

    async def _select(
        self, request: AnyWriteRequest, route: Route, nodes: list[NodeId]
    ) -> NodeId | None:
        if isinstance(request.phase, ForwardedPhase):
            return request.phase.node
        selected: asyncio.Queue[NodeId | None] = asyncio.Queue(1)
        self._selector.select(request, route, nodes, selected.put_nowait)
        return await selected.get()

    async def forward_to_node(
        self,
        request: AnyWriteRequest,
        node: NodeId,
        epoch: int,
        to_message: BuildForwardMessage | None = None,
    ) -> bool:
        """Forward the write to `node`. False if it cannot be reached or does not serve."""
        ctx = self._ctx
        reply: Any
        if isinstance(request.phase, ForwardedPhase):
            reply = request.phase.reply
            request.phase = QUEUED
        else:
            sent_s = ctx.stopwatch_s()
            remaining_s = request.deadline_s - ctx.loop.time()
            if remaining_s <= 0:
                raise DeadlineExceeded(definite=True)
            message: Request[Any] = self._build_message(request, node, epoch, to_message)
            try:
                if request.steps.is_repeatable(request):
                    send = partial(self._send_repeatable, request)
                    reply = await call(send, node, message, remaining_s)
                else:
                    reply = await self._senders.epochs.call(node, message, remaining_s)
            except DynamoError as error:
                reply = error.with_traceback(None)
            if request.trace is not None:
                request.trace.add_forwarded_receipt(node, ctx.me, reply, sent_s)
        if not isinstance(reply, DynamoError):
            request.acks = min(max(reply.acks, 0), N_MAX)
            request.steps.apply_forwarded_reply(request, node, reply)
            return True
        is_lost = isinstance(reply, PeerError)
        if isinstance(reply, UnknownEpoch | NotReady) or (is_lost and reply.definite):
            return False
        if is_lost and request.steps.is_repeatable(request):
            return False
        if is_lost and ctx.loop.time() >= request.deadline_s:
            raise DeadlineExceeded
        if is_lost:
            raise OutcomeUnknown(f"lost the connection to {node}, which was coordinating the write")
        reply.receipt = ""  # the client gets only the validated copy in `request.trace`
        raise reply

    def _build_message(
        self,
        request: AnyWriteRequest,
        node: NodeId,
        epoch: int,
        to_message: BuildForwardMessage | None = None,
    ) -> ForwardWrite:
        """Build the message that forwards a write to `node`, and count it in the metrics."""
        if request.forwarded is not None:
            self._ctx.freezes.require_fresh(request.forwarded.sent_s)
        me = self._ctx.me
        w = request.write
        self._ctx.counters.coord_redirs += 1
        request.reply_trace = partial(QuorumTrace, coordinator=node, forwarded_by=me)
        if request.trace is not None:
            request.trace.record_forward(node, me)
        quorum = [w.n, w.w, w.pw, w.dw, w.node_confirms, int(w.sloppy)]
        if w.preferred_acks and not request.attempt.waives_preferred_acks:
            quorum.append(w.preferred_acks)
        message: ForwardWrite = (to_message or request.steps.to_message)(request, quorum, epoch)
        began_s = min(request.began_s, request.first_step_began_s)
        message.waited_ms = int(1000 * (self._ctx.stopwatch_s() - began_s))
        return message


def _waive_preferred_acks(request: AnyWriteRequest, refusal: DynamoError) -> bool:
    """Let a write that the primaries have refused try again without the built-in `dw`, once."""
    attempt = request.attempt
    is_short = isinstance(refusal, QuorumError) and refusal.definite
    if not (is_short and request.write.preferred_acks) or attempt.waives_preferred_acks:
        return False
    attempt.waives_preferred_acks = True
    return True


def primaries_before_me(me: NodeId, route: Route) -> list[NodeId]:
    """The primaries that precede `me` in the route, except those still copying the partition."""
    joining_replicas = route.preference.joining_replicas
    nodes = [
        node for node, primary in route.slots if primary is None and node not in joining_replicas
    ]
    return list(takewhile(me.__ne__, nodes))

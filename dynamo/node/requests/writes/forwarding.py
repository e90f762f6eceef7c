"""Forwards writes to a primary of their key, which coordinates them.

The new version then continues from the primary's copy. Any other coordinator would add an actor to
the key's clock. A batch makes the first attempt; whatever else than success comes of it, the job
takes as the answer to its own first attempt.

An update that needs a term goes to the first primary that any path reaches, so that no two nodes
outbid each other. With the primaries A, B, C and the link from B to A cut, B sends through C. It
begins a term itself only if nobody can pass the update on. Each step leads to an earlier primary.
"""

from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any

from dynamo.core.cluster.ring import Route
from dynamo.core.codec import decode_clock, encode_context
from dynamo.core.datatypes.operations import Result, Update
from dynamo.core.datatypes.versions import pack, unpacker
from dynamo.core.ids import NodeId
from dynamo.core.quorum import N_MAX
from dynamo.core.receipts import Account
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
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.job import Accept, AnyJob, FallBack, Reason
from dynamo.node.requests.writes.version_generator import Store
from dynamo.rpc.messages.base import Request
from dynamo.rpc.messages.replicas import ForwardPut, ForwardUpdate, PutDone, UpdateDone

_unpack_results = unpacker(list[Result], "the results of an update")


class WriteForwarder:
    """Sends writes to other nodes, which coordinate them."""

    def __init__(self, env: Environment, accept: Accept, fall_back: FallBack) -> None:
        self._env = env
        self._accept = accept
        self._fall_back = fall_back

    def begin(self, job: AnyJob, route: Route, node: NodeId) -> None:
        """Forward a write of a batch to the first node of `coordinators_before`."""
        env = self._env
        if (remaining_s := job.deadline_s - env.loop.time()) <= 0 or job.on_done is None:
            self._fall_back(job, Reason.LATE)
            return
        message = self._message(job, node, route.epoch)
        env.send(node, message, remaining_s, partial(self._answered, job, route))

    def _answered(
        self, job: AnyJob, route: Route, node: NodeId, reply: PutDone | UpdateDone | DynamoError
    ) -> None:
        if not isinstance(reply, DynamoError):
            with suppress(OutcomeUnknown):
                _take(job, node, reply)
                if job.written or not job.return_state:
                    self._accept([job])
                    return
        if not (isinstance(reply, PeerError) and reply.definite):  # the job waits for a dial
            job.route, job.answer = route, reply
        self._fall_back(job, Reason.FAILED)

    async def forward(self, job: AnyJob, route: Route) -> bool:
        """Offer a write to the primaries that come before this node, in their order.

        Returns False if certainly none has tried, so that this node has to coordinate it.
        """
        env = self._env
        while True:
            try:
                nodes = coordinators_before(env.me, route)
                is_done = await self._to_one_of(job, nodes, route.epoch)
            except PlacementPassed:  # nothing was stored
                await env.catch_up(route, job.deadline_s)
            except QuorumError as error:
                if error.definite and route.is_coordinator(env.me):  # it may reach more replicas
                    return False
                raise
            else:
                if is_done or route.epoch == env.view.ring.epoch:
                    return is_done
            route = env.view.route(job.encoded, job.write.n, sloppy=job.write.sloppy)
            if route.is_coordinator(env.me) and not job.is_ordered:
                return False

    async def detour(self, job: AnyJob, route: Route) -> bool:
        """Offer an update to the earlier primaries that are out of reach, through the later ones.

        Returns False if certainly none has tried.
        """
        env, primaries = self._env, route.preference.primaries
        earlier = [*takewhile(env.me.__ne__, primaries)]
        if env.view.reachable.issuperset(earlier):
            return False
        try:
            for node in primaries[len(earlier) + 1 :]:
                if node in env.view.reachable and await self._to(job, node, route.epoch, True):
                    return True
        except PlacementPassed:
            await env.catch_up(route, job.deadline_s)
            raise Outranked from None
        return False

    async def relay(self, job: AnyJob, route: Route, sender: NodeId) -> None:
        """The other end of `detour`.

        Raises:
            NotReady: no primary before the sender has tried the update.
        """
        earlier = [*takewhile(sender.__ne__, route.preference.primaries)]
        nodes = [node for node in coordinators_before(self._env.me, route) if node in earlier]
        try:
            if await self._to_one_of(job, nodes, route.epoch):
                return
        except QuorumError as error:
            if not error.definite:
                raise
        raise NotReady(f"{self._env.me} reaches no coordinator that comes before {sender}")

    async def _to_one_of(self, job: AnyJob, nodes: list[NodeId], epoch: int) -> bool:
        """If a primary reaches too few replicas, the next one is asked, because it may reach more.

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
                if await self._to(job, node, epoch):
                    return True
            except Overloaded as error:
                if overloaded is not None or job.mode.needs_term:
                    raise
                overloaded = error
            except QuorumError as error:
                if not error.definite:
                    raise
                too_few = error
        if refused := overloaded or too_few:
            raise refused
        return False

    async def _to(self, job: AnyJob, node: NodeId, epoch: int, is_relay: bool = False) -> bool:
        """Forward the write to `node`. False if it cannot be reached or does not serve."""
        env = self._env
        reply: Any = job.answer
        job.answer = None
        if reply is None:
            sent_s, remaining_s = env.stopwatch_s(), job.deadline_s - env.loop.time()
            if remaining_s <= 0:
                raise DeadlineExceeded(definite=True)
            message: Request[Any] = self._message(job, node, epoch, is_relay)
            try:
                reply = await env.epochs.call(node, message, remaining_s)
            except DynamoError as error:
                reply = error.with_traceback(None)
            if job.trace is not None:
                job.trace.receipt_came(node, env.me, reply.receipt, env.stopwatch_s() - sent_s)
        if not isinstance(reply, DynamoError):
            _take(job, node, reply)
            return True
        is_lost = isinstance(reply, PeerError)
        if isinstance(reply, PlacementAhead | NotReady) or (is_lost and reply.definite):
            return False
        if is_lost and env.loop.time() >= job.deadline_s:
            raise DeadlineExceeded
        if is_lost:
            raise OutcomeUnknown(f"the connection to {node}, which coordinated the write, was lost")
        reply.receipt = ""  # the trace has it, checked; this one must not reach the client
        raise reply

    def _message(
        self, job: AnyJob, node: NodeId, epoch: int, is_relay: bool = False
    ) -> ForwardPut | ForwardUpdate:
        """Note an attempt, and make its message; `forwarded.py` has the inverse."""
        me, change, w = self._env.me, job.change, job.write
        self._env.counters.coord_redirs += 1
        job.account = partial(Account, coordinator=node, forwarded_by=me)
        if job.trace is not None:
            job.trace.forwarded(node, me)
        key, is_traced = job.encoded, job.trace is not None
        quorum = [w.n, w.w, w.pw, w.dw, w.node_confirms, int(w.sloppy)]
        if isinstance(change, Store):
            context = encode_context(change.context) if change.context else b""
            policy, returns = change.conflicts, job.return_state
            return ForwardPut(key, change.value, context, quorum, policy, returns, is_traced, epoch)
        known, r = encode_context(job.known) if job.known else b"", job.read
        return ForwardUpdate(
            key, pack(change), known, r.needed, r.pr, quorum, is_traced, epoch, is_relay
        )


def relayed_for(job: AnyJob) -> NodeId | None:
    """The node that has sent an update only to have it passed on."""
    if job.forwarded is None:
        return None
    sender, request = job.forwarded
    return sender if type(request) is ForwardUpdate and request.is_relay else None


def coordinators_before(me: NodeId, route: Route) -> list[NodeId]:
    """The nodes that can coordinate a write from their own copies, up to this one."""
    newcomers = route.preference.newcomers
    nodes = [node for node, primary in route.slots if primary is None and node not in newcomers]
    return [*takewhile(me.__ne__, nodes)]


def _take(job: AnyJob, node: NodeId, reply: PutDone | UpdateDone) -> None:
    """Give a job the answer of the node that has coordinated it.

    Raises:
        OutcomeUnknown: it makes no sense. A `CodecError` would mean that nothing was stored.
    """
    job.acks = min(max(reply.acks, 0), N_MAX)
    if isinstance(reply, PutDone):
        job.written = reply.state
        return
    assert isinstance(job.change, Update), "the reply fits its request"
    try:
        decode_clock(reply.clock)
        job.clock, job.results = reply.clock, _unpack_results(reply.results)
        if len(job.results) != len(job.change.operations):
            raise CodecError(f"{len(job.results)} results")
    except CodecError as error:
        raise OutcomeUnknown(f"{node} stored the update, but its answer makes no sense") from error

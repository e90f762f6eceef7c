"""Lets replicas and coordinators use the same placement for a partition.

Every request whose answer counts towards a quorum names the epoch of its sender's placement.
The asked node compares it with its own:

    the same, or the partition has not changed since    it answers
    the sender is behind                                it refuses; the sender reads the newer
                                                        placement and makes the request anew
    the asked node is behind                            it refuses; the sender tells it the
                                                        placement and sends the same again

A placement is used only when it is on disk, so that a restart forgets no refusal. The sender does
both kinds of catching up on the connection that it dialled, because the other direction may be cut.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from dynamo.core.cluster.facts import PLACEMENT, Fact, decode_fact, encode_fact
from dynamo.core.cluster.placement import decode_placement
from dynamo.core.ids import NodeId
from dynamo.errors import CodecError, DynamoError, Overloaded, PlacementAhead, PlacementPassed
from dynamo.node.calls import DONE, OnReply
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.fact_memory import FactMemory
from dynamo.node.part import Asked, Handlers, Part, answered_by
from dynamo.rpc.failures import FailureCode
from dynamo.rpc.messages import (
    ANY_EPOCH,
    AskVote,
    Failed,
    ForwardPut,
    LearnPlacement,
    ListKeys,
    ListTreeKeys,
    PlacementHeld,
    ReadPlacement,
    ReadTrees,
    ReplicaGet,
    ReplicaGetPart,
    ReplicaPut,
    ReplicaPutPart,
    Reply,
    Request,
)
from dynamo.rpc.peers import Peers

log = logging.getLogger(__name__)

_T = TypeVar("_T")

LEARN_S_MAX = 2.0
"""Time limit for telling or reading a placement, which includes a commit."""

_OF_KEY = ReplicaPut | ReplicaGet | ReplicaPutPart | ReplicaGetPart | ForwardPut
_OF_ALL = ReadTrees | ListTreeKeys | AskVote


def _settle(future: asyncio.Future[_T], result: _T) -> None:
    if not future.done():  # otherwise nobody waits any more
        future.set_result(result)


class Epochs(Part):
    """Sends requests that name an epoch, and checks those of others."""

    def __init__(self, view: ClusterView, memory: FactMemory, peers: Peers) -> None:
        """Send nothing yet. `memory` tells which placement is on disk."""
        self._view = view
        self._peers = peers
        self._is_reading = False
        self._behind: dict[NodeId, list[Callable[[DynamoError | None], object]]] = {}
        self._waiting: list[tuple[int, Callable[[], object]]] = []
        memory.on_stored.append(self.stored)
        view.on_placement.append(self._on_placement)

    def handlers(self) -> Handlers:
        return {LearnPlacement: self._learn, ReadPlacement: answered_by(self._read)}

    # -- requests of others ----------------------------------------------------------------------

    def check(self, request: Request) -> None:
        """Check that this node may answer a request of a peer.

        Raises:
            PlacementAhead: it must learn a newer placement first.
            PlacementPassed: the sender must.
        """
        epoch: int = getattr(request, "epoch", ANY_EPOCH)
        ring = self._view.ring
        # Hints belong to no replica set, so stand-ins take and show them at any time.
        if epoch in (ring.epoch, ANY_EPOCH) or getattr(request, "stands_in_for", None):
            return
        if epoch > ring.epoch:
            raise PlacementAhead(f"epoch {epoch} is not known, but {ring.epoch}")
        if isinstance(request, _OF_KEY):
            is_passed = ring.changed(ring.partition_of(request.key)) > epoch
        elif isinstance(request, ListKeys):
            is_passed = ring.changed(request.partition % ring.partitions) > epoch
        else:
            is_passed = isinstance(request, _OF_ALL)
        if is_passed:
            raise PlacementPassed(f"epoch {epoch} has passed, now is {ring.epoch}")

    def _learn(self, request: LearnPlacement, asked: Asked) -> None:
        fact = decode_fact(request.fact)
        if fact.name[:1] != PLACEMENT:
            raise CodecError("not a placement")
        self._view.learn(fact)
        self._when(decode_placement(fact).epoch, lambda: asked.respond(DONE))

    def _read(self, _request: ReadPlacement) -> PlacementHeld:
        placement = self._view.ring.placement
        return PlacementHeld(b"" if placement is None else encode_fact(placement.to_fact()))

    # -- what is on disk -------------------------------------------------------------------------

    def stored(self, fact: Fact) -> None:
        """A fact is on disk, so this node uses it if it is a placement."""
        if fact.name[:1] == PLACEMENT:
            self._view.placement_is_stored(decode_placement(fact))

    def _on_placement(self) -> None:
        waiting, self._waiting = self._waiting, []
        for epoch, use in waiting:
            self._when(epoch, use)

    def _when(self, epoch: int, use: Callable[[], object]) -> None:
        """Call `use` as soon as this node uses this epoch or a later one."""
        if self._view.ring.epoch >= epoch:
            use()
        else:
            self._waiting.append((epoch, use))

    async def after(self, epoch: int, until_s: float) -> bool:
        """Wait until this node uses a later epoch. Returns whether it does in time."""
        changed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waits = (epoch + 1, partial(_settle, changed, None))
        if self._view.ring.epoch > epoch:
            return True
        self._waiting.append(waits)
        try:
            async with asyncio.timeout_at(until_s):
                await changed
        except TimeoutError:
            return False
        finally:
            if waits in self._waiting:
                self._waiting.remove(waits)
        return True

    # -- requests to others ----------------------------------------------------------------------

    def send(self, node: NodeId, request: Request, timeout_s: float, on_reply: OnReply) -> None:
        """Send a request. If the node is behind, it is told the placement, and asked again."""
        if getattr(request, "epoch", ANY_EPOCH) == ANY_EPOCH:
            self._peers.send(node, request, timeout_s, on_reply)
            return
        until_s = asyncio.get_running_loop().time() + timeout_s

        def received(node: NodeId, reply: Reply | DynamoError) -> None:
            if type(reply) is Failed:
                if reply.code == FailureCode.PLACEMENT_AHEAD:
                    self._teach(node, told)
                    return
                if reply.code == FailureCode.PLACEMENT_PASSED:
                    self._catch_up(node)
            on_reply(node, reply)

        def told(error: DynamoError | None) -> None:
            remaining_s = until_s - asyncio.get_running_loop().time()
            if error is None and remaining_s > 0:
                self._peers.send(node, request, remaining_s, on_reply)
            else:
                on_reply(node, error or PlacementAhead(f"{node} did not learn the placement"))

        self._peers.send(node, request, timeout_s, received)

    async def call(self, node: NodeId, request: Request, timeout_s: float) -> Reply:
        """The same, and wait for the answer, which may be `Failed`. Waits for a dial in progress.

        Raises:
            DynamoError: there was no answer.
        """
        until_s = asyncio.get_running_loop().time() + timeout_s
        reply = await self._peers.call(node, request, timeout_s)
        if isinstance(reply, Failed) and reply.code == FailureCode.PLACEMENT_PASSED:
            self._catch_up(node)
        if not isinstance(reply, Failed) or reply.code != FailureCode.PLACEMENT_AHEAD:
            return reply
        taught: asyncio.Future[DynamoError | None] = asyncio.get_running_loop().create_future()
        self._teach(node, partial(_settle, taught))
        if error := await taught:
            raise error
        remaining_s = max(until_s - asyncio.get_running_loop().time(), 0.0)
        return await self._peers.call(node, request, remaining_s)

    def _teach(self, node: NodeId, told: Callable[[DynamoError | None], object]) -> None:
        """Tell a node this one's placement, once for all requests that wait for it."""
        placement = self._view.ring.placement
        assert placement is not None, "requests name the epoch of a placement"
        if node in self._behind:
            self._behind[node].append(told)
            return
        self._behind[node] = [told]

        def learnt(node: NodeId, reply: Reply | DynamoError) -> None:
            error = None if reply == DONE else PlacementAhead(f"{node} cannot learn: {reply}"[:500])
            for told in self._behind.pop(node):
                told(error)

        request = LearnPlacement(encode_fact(placement.to_fact()))
        self._peers.send(node, request, LEARN_S_MAX, learnt)

    def _catch_up(self, node: NodeId) -> None:
        """Read the placement of a node that knows a newer one."""
        if self._is_reading:
            return
        self._is_reading = True

        def read(node: NodeId, reply: Reply | DynamoError) -> None:
            self._is_reading = False
            if not isinstance(reply, PlacementHeld) or not reply.fact:
                return
            try:
                self._view.learn(decode_fact(reply.fact))
            except (CodecError, Overloaded) as error:
                log.error("a placement was refused", extra={"peer": node, "reason": str(error)})

        self._peers.send(node, ReadPlacement(), LEARN_S_MAX, read)

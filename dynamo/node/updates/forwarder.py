"""Forwards updates to the primary that should coordinate them.

An update that needs a Paxos term goes to the first primary that is reachable directly or through
another primary. Otherwise two coordinators would keep preempting each other with higher terms. With
the primaries A, B, C and the link from B to A cut, B sends through C. B begins a term itself only
if no node can relay the update. A relay only forwards to primaries that rank before the sender, so
an update cannot circle.

A conditional put or delete with sloppy quorums goes to the first primary that answers, or else to
the first stand-in. Once it is sent it cannot be offered to another node, which might apply it a
second time. So the nodes are probed first, and silent ones are skipped (`takeover.py`).
"""

from functools import partial
from itertools import takewhile

from dynamo.core.cluster.preference_list import Route, Slot
from dynamo.core.datatypes.versions import pack
from dynamo.core.encoding.codec import encode_context
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, BallotTooLow, NotReady, QuorumError, StaleEpoch
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.paxos.terms import TermRegistry
from dynamo.node.peers.senders import Senders
from dynamo.node.requests.phases import QUEUED
from dynamo.node.requests.writes.forwarder import (
    BuildForwardMessage,
    WriteForwarder,
    primaries_before_me,
)
from dynamo.node.updates.request import AnyUpdateRequest
from dynamo.node.updates.takeover import TakeoverGuard
from dynamo.rpc.messages.replicas import ForwardUpdate


def to_message(
    request: AnyUpdateRequest, quorum: list[int], epoch: int, *, is_relay: bool = False
) -> ForwardUpdate:
    """The message that asks a primary to coordinate an update, or only to relay it."""
    if request.members:
        request.require_no_member_cancelled()
    key = request.encoded
    update = pack(request.change)
    is_traced = request.trace is not None
    known = encode_context(request.known) if request.known else b""
    r = request.read
    return ForwardUpdate(
        key, update, known, r.required_acks, r.pr, quorum, is_traced, epoch, is_relay
    )


class UpdateForwarder:
    """Wraps `WriteForwarder`, and routes updates around a cut link or a failed local disk."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        senders: Senders,
        terms: TermRegistry,
        forwarder: WriteForwarder,
        takeover: TakeoverGuard,
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._epochs = senders.epochs
        self._takeover = takeover
        self._terms = terms
        self._forwarder = forwarder

    async def forward(self, request: AnyUpdateRequest) -> bool:
        """Forward an update if another node should coordinate it. Returns whether one did."""
        if (route := self._forwarder.route_to_forward(request)) is None:
            return False
        bytes_max = self._ctx.config.siblings_bytes_max
        quorum = request.write
        if request.phase is QUEUED and (size := len(pack(request.change))) > bytes_max:
            raise BadRequest(f"update is too large: {size} bytes, the limit is {bytes_max}")
        if request.probes_coordinator:
            route = await self._without_silent_nodes(route, request.deadline_s)
        if await self._forwarder.forward(request, route):
            return True
        would_outbid = request.mode.needs_term and self._terms.current_term(request.encoded) is None
        return would_outbid and await self._forward_via_relay(
            request, self._view.route(request.encoded, quorum.n, sloppy=quorum.sloppy)
        )

    def would_bounce(self, request: AnyUpdateRequest, sender: NodeId) -> bool:
        """Whether this node would return an update to a sender that is unaware of its lag."""
        me = self._ctx.me
        if me not in self._view.lagging:
            return False
        route = self._view.route(request.encoded, request.write.n, sloppy=request.write.sloppy)
        is_earlier = me in takewhile(sender.__ne__, route.preference.primaries)
        return is_earlier and primaries_before_me(me, route)[:1] == [sender]

    async def _without_silent_nodes(self, route: Route, deadline_s: float) -> Route:
        """Probe the nodes that rank before this one, and return the route without those that fail.

        Stand-ins count as primaries in that route, so that they can coordinate the write.
        """
        me = self._ctx.me
        joining_replicas = route.preference.joining_replicas
        slots = sorted(route.slots, key=lambda slot: slot.stands_in_for is not None)
        earlier = list(
            takewhile(me.__ne__, (node for node, _ in slots if node not in joining_replicas))
        )
        remaining = await self._takeover.skip_silent(earlier, deadline_s)
        candidates = [Slot(node, None) for node in remaining]
        own = [slot for slot in slots if slot.node == me]
        return Route((*candidates, *own), route.preference, route.epoch)

    async def _forward_via_relay(self, request: AnyUpdateRequest, route: Route) -> bool:
        """Send an update to unreachable primaries that rank before this node, via later primaries.

        Returns False if certainly no primary has tried the update.
        """
        ctx = self._ctx
        primaries = self._view.sort_lagging_last(route.preference.primaries)
        earlier = list(takewhile(ctx.me.__ne__, primaries))
        if self._view.reachable.issuperset(earlier) and not request.attempt.has_bypassed_primary:
            return False
        later = [node for node in primaries[len(earlier) + 1 :] if node in self._view.reachable]
        return await self._offer(request, later, route, partial(to_message, is_relay=True))

    async def _offer(
        self,
        request: AnyUpdateRequest,
        nodes: list[NodeId],
        route: Route,
        build_message: BuildForwardMessage | None = None,
    ) -> bool:
        """Offer an update to these nodes, and make it start over if the placement has changed."""
        try:
            return await self._forwarder.forward_to_any(request, nodes, route, build_message)
        except StaleEpoch:
            await self._epochs.wait_for_newer_placement(route, request.deadline_s)
            raise BallotTooLow from None

    async def offer_to_other_primaries(self, request: AnyUpdateRequest, route: Route) -> bool:
        """Offer an update that this node cannot coordinate to the other primaries.

        Only the node that received the update from the client may do so, or the update could go
        round in a circle. Returns False if certainly no primary has tried the update.
        """
        primaries = self._view.sort_lagging_last(route.preference.primaries)
        earlier = list(takewhile(self._ctx.me.__ne__, primaries))
        later = primaries[len(earlier) + 1 :]
        # The earlier ones have had their turn, unless the ranking has changed in the meantime.
        nodes = [node for node in (*later, *earlier) if node in self._view.reachable]
        return await self._offer(request, nodes, route)

    async def relay(self, request: AnyUpdateRequest, route: Route, sender: NodeId) -> None:
        """Relay an update to the primaries that rank before `sender`, which cannot reach them.

        Raises:
            NotReady: no primary before the sender has tried the update.
        """
        earlier = list(
            takewhile(sender.__ne__, self._view.sort_lagging_last(route.preference.primaries))
        )
        nodes = [node for node in primaries_before_me(self._ctx.me, route) if node in earlier]
        try:
            if await self._forwarder.forward_to_any(request, nodes, route):
                return
        except QuorumError as error:
            if not error.definite:
                raise
        raise NotReady(f"{self._ctx.me} cannot reach any coordinator that precedes {sender}")

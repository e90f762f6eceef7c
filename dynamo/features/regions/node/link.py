"""The connections to other regions: one from this node to a contact in each, and theirs to it.

A contact is any node whose address is on a region's card. If it fails, the next one is dialled.
Frames, calls and the age limit of messages are those between peers, but the port, the handshake and
the handlers are not. So another region cannot ask for gossip records, reports or hints.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from dynamo.core.cluster.levels import ReleaseInfo
from dynamo.core.ids import Address, NodeId
from dynamo.core.regions.region_config import RegionId
from dynamo.errors import BadRequest, DynamoError, NotReady, PeerLost, PeerUnreachable
from dynamo.features.regions.messages.handshake import RegionHandshakeParty, split_peer_name
from dynamo.features.regions.messages.requests import RegionPing, RegionPingReply
from dynamo.node.calls import call
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import HandlerTable, IncomingCall
from dynamo.node.peers.links import TLS_S_MAX
from dynamo.node.transfers.window import CongestionWindow, TrafficLane
from dynamo.rpc.caller import PeersLimits
from dynamo.rpc.handshake import HANDSHAKE_S_MAX
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.messages.base import REQUESTS, R, Request
from dynamo.rpc.peers import Peers
from dynamo.rpc.region_wire import RegionWire
from dynamo.rpc.server import RpcServer, ServerLimits
from dynamo.settings.toml_files import parse_address

CALL_S_MAX: Final = 15.0
"""Timeout of a request to another region that carries no object states.

The node that receives it may have to ask its peers several times.
"""

PINGS_APART_MAX: Final = 5
"""After this many pings in a row in which a remote node says it is cut off, another is dialled.

Cut off means that it reaches fewer than half of its own region's nodes. The same node is used again
if the region has no other address.
"""

PING_S_MAX: Final = 3.0
FIRST_WINDOW_BYTES: Final = 64 * 2**10

DELAY_S_MAX: Final = 0.5
"""The target for the delay that replication adds to the link's round trip."""

BYTES_PER_S_MIN: Final = 400_000
"""The bandwidth assumed for the link, to extend a ping's timeout by the data ahead of it."""


class RegionContact:
    """The state of this node's connection to one region.

    Attributes:
        slot: selects which of the region's addresses is dialled; raised to try the next one.
        problem: why the last ping has failed; "" if it was answered.
        window: limits the bytes in flight.
        turns: a lock for each size class of large keys, common to all shares
            (`sending/large_keys.py`).
        carried: counts the answered messages that went through the congestion window.
        pings_apart: consecutive pings in which the contact reported being cut off from its own
            region.
    """

    def __init__(self, slot: int, stragglers_s_max: float) -> None:
        self.slot = slot
        self.problem = "no connection has been attempted yet"
        self.window = CongestionWindow(min(DELAY_S_MAX, stragglers_s_max / 4), FIRST_WINDOW_BYTES)
        self.turns = defaultdict[int, asyncio.Lock](asyncio.Lock)
        self.carried = self.pings_apart = 0


class RegionLink:
    """Calls other regions, and hands their calls to `handlers`.

    Attributes:
        handlers: the requests that other regions may make.
        expulsions: for each region that refuses this one permanently, its last reason.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        wire: RegionWire,
        program: Callable[[], ReleaseInfo],
        unfit: Callable[[], str],
    ) -> None:
        """`unfit` says why this node must not use the link now; "" if it may."""
        self.handlers: HandlerTable = {}
        self.wire = wire
        self._view = view
        self._stragglers_s_max = ctx.cluster.stragglers_s_max
        self._clock_s = asyncio.get_running_loop().time
        self._contacts: dict[RegionId, RegionContact] = {}
        self._instances = PeerProcessRegistry(silence_s=0)
        self._party = RegionHandshakeParty(
            view.me, view.regions, program, unfit, has_tls=wire.has_tls
        )
        self.expulsions = self._party.expulsions
        wire.trust(lambda: [region.card for region in view.regions.region_config.regions.values()])
        self._peers = Peers(
            wire,
            self._party,
            self._instances,
            resolve=self._resolve,
            rng=ctx.rng,
            limits=PeersLimits(
                frame_bytes_max=ctx.frame_bytes_max, dial_timeout_s=HANDSHAKE_S_MAX + TLS_S_MAX
            ),
        )
        self._server = RpcServer(
            wire,
            self._party,
            self._instances,
            dict.fromkeys(REQUESTS.values(), self._handle),
            limits=ServerLimits(frame_bytes_max=ctx.frame_bytes_max),
        )
        self._peers.proven_by = self._server.proven_by = wire.proven_names
        self.listen = self._server.start

    @property
    def bytes_out(self) -> int:
        """The bytes sent to other regions, in requests and replies."""
        return self._peers.bytes_out + self._server.bytes_out

    def reconnect(self) -> None:
        """Close the connections in both directions, so that new handshakes check feature levels."""
        self._instances.disconnect_unwanted(lambda _claim: True)

    async def close(self) -> None:
        """End all connections."""
        await self._peers.close()
        await self._server.close()

    def _handle(self, request: Request[Any], incoming: IncomingCall) -> None:
        region, node = split_peer_name(incoming.node)
        # Check again, because the region config may have changed since the handshake.
        if refusal := self._party.why_refused(region, node):
            raise NotReady(refusal)
        if type(request) not in self.handlers:
            raise BadRequest(
                f"{type(request).__name__} requests are not accepted from other regions"
            )
        from_region = IncomingCall(NodeId(region), incoming.deadline_s, incoming.respond)
        self.handlers[type(request)](request, from_region)

    # -- calling ---------------------------------------------------------------------------------

    def connection_state(self, region: RegionId) -> RegionContact:
        """The state of the connection to a region.

        The nodes of this region start at different addresses of that region.
        """
        if region not in self._contacts:
            slot = sum(peer < self._view.me for peer in self._view.peers())
            self._contacts[region] = RegionContact(slot, self._stragglers_s_max)
        return self._contacts[region]

    def is_up(self, region: RegionId) -> bool:
        """Whether a region is linked, and has answered the last ping."""
        return (
            region in self._view.regions.region_config.linked_regions
            and not self.connection_state(region).problem
        )

    def can_replicate_to(self, origin: bytes, region: RegionId, keys: Sequence[bytes] = ()) -> bool:
        """Whether a region is reachable and allowed to receive these keys of a shared bucket."""
        config = self._view.regions.region_config
        return config.may_replicate_keys(origin, region, keys) and self.is_up(region)

    def keep_connected(self) -> None:
        """Dial the contacts of the linked and paused regions, and no others."""
        self._peers.keep_connected_to(
            map(self._contact_name, self._view.regions.region_config.dialled_regions)
        )

    def _contact_name(self, region: RegionId) -> NodeId:
        card = self._view.regions.region_config.regions[region].card
        return NodeId(
            f"{card.name}/{self.connection_state(region).slot % max(len(card.addresses), 1)}"
        )

    def _resolve(self, dialled: NodeId) -> Address | None:
        name, slot = dialled.split("/")
        region_config = self._view.regions.region_config
        with suppress(LookupError, ValueError):
            card = region_config.regions[region_config.region_named(name) or RegionId("")].card
            return parse_address(card.addresses[int(slot)])
        return None

    async def call(self, region: RegionId, request: Request[R], timeout_s: float = CALL_S_MAX) -> R:
        """Send a request in this event loop iteration, and wait for the reply.

        Raises:
            DynamoError: the region may not be talked to, has not answered, or has refused.
        """
        dialled = self._contact_name(region)
        self._check(region, dialled)
        reply = await call(self._peers.send, dialled, request, timeout_s)
        self._check(region, dialled)
        return reply

    async def call_in_window(
        self, region: RegionId, request: Request[R], lane: TrafficLane, size_bytes: int
    ) -> R:
        """Like `call`, for a request that the congestion window has admitted. Updates the window.

        A write times out after `stragglers_s_max`, and any other request after `CALL_S_MAX`.
        """
        contact = self.connection_state(region)
        sent_s = self._clock_s()
        flight = contact.window.on_sent(lane, size_bytes)
        try:
            timeout_s = self._stragglers_s_max if request.is_write else CALL_S_MAX
            reply = await self.call(region, request, timeout_s)
        except PeerLost:
            contact.window.on_lost(flight)
            raise
        finally:
            contact.window.on_ended(flight)
        contact.carried += 1
        # Subtract the receiver's own time: a slow disk there is no congestion of the link.
        there_s = getattr(reply, "took_ms", 0) / 1000
        contact.window.on_arrived(flight, self._clock_s() - sent_s - there_s)
        return reply

    def _check(self, region: RegionId, dialled: NodeId) -> None:
        answered, node = self._party.answered.get(dialled, (region, ""))
        if refusal := self._party.why_refused(region, node):
            raise PeerUnreachable(refusal)
        if answered != region and dialled in self._peers.connected_peers:
            self._peers.reset_connection(dialled)
            raise PeerUnreachable(
                "the existing connection belongs to a removed region with the same name"
            )

    async def ping(self, region: RegionId) -> RegionPingReply | None:
        """Ping the node that this one dials in a region. Returns its reply, or None.

        If the ping fails, the region's next address is dialled, unless the link was only busy.
        """
        contact = self.connection_state(region)
        dialled = self._contact_name(region)
        carried = contact.carried
        try:
            if dialled not in self._peers.connected_peers:
                await self._peers.wait_for_dial(dialled)
            timeout_s = min(
                PING_S_MAX + contact.window.in_flight_bytes / BYTES_PER_S_MIN, CALL_S_MAX
            )
            sent_s = self._clock_s()
            pong = await self.call(region, RegionPing(), timeout_s)
        except DynamoError as error:
            is_busy = contact.carried > carried and dialled in self._peers.connected_peers
            if not (is_busy and isinstance(error, PeerLost)):
                contact.problem = str(error)
                self._switch_contact(region)
            return None
        contact.problem = ""
        contact.window.on_ping(self._clock_s() - sent_s)
        contact.pings_apart = contact.pings_apart + 1 if pong.is_apart else 0
        if contact.pings_apart >= PINGS_APART_MAX:
            self._switch_contact(region)
        return pong

    def _switch_contact(self, region: RegionId) -> None:
        contact = self.connection_state(region)
        self._peers.reset_connection(self._contact_name(region))
        contact.slot = contact.slot + 1
        contact.pings_apart = 0
        self.keep_connected()

"""Sends one large state to another region in pieces, however long that takes.

The node that receives a piece passes it to the key's first reachable primary, which keeps it in
memory. So a transfer resumes where it was cut off, and two nodes do not send one key at once.

Why an old state cannot arrive after its tombstone was collected (`node/tombstones/collector.py`
explains the *rounds* of clock polls and the *waits* between them):

1. Pieces have no effect, except the last one. That has the time limit of any message.
2. When the sender reads the state, and before each piece, it records the key as if a value had been
   removed, which delays collecting its tombstone. It abandons the transfer if two records are more
   than one wait (`in_flight_wait_s`) apart.
3. If the state is stale, it was read before the sender answered the last round. The key is
   collected only if the sender has no record since the first round, two waits earlier. So by step 2
   its last piece was sent before the first round, and has had its effect before the last.
"""

from functools import partial
from typing import Final

from mmh3 import mmh3_x64_128_digest as checksum_of
from msgspec import structs
from msgspec.structs import replace

from dynamo.core.ids import NodeId
from dynamo.core.regions.region_config import RegionId
from dynamo.errors import BadRequest, DynamoError, NotReady
from dynamo.features.regions.messages.requests import LargeStateProgress, RegionPut, RegionPutPiece
from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.features.regions.node.quorums import too_few_primaries_error, write_quorum_of
from dynamo.features.regions.node.receiving import store_states_from_region
from dynamo.features.regions.node.services import RegionServices
from dynamo.features.regions.node.tombstone_collection import in_flight_wait_s
from dynamo.node.context import NodeContext
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.stores.stores import Stores
from dynamo.node.transfers.pieces import PieceTransfer
from dynamo.node.transfers.window import CongestionWindow, TrafficLane
from dynamo.rpc.messages.base import Reply

PIECES_MAX: Final = 32
"""The most pieces of one state in flight."""

KEPT_S: Final = 300.0
"""How long the receiver keeps an incomplete state after its last piece."""


class RegionStateTransfer(PieceTransfer[bool]):
    """One attempt to send a large state to another region in pieces.

    The state must have been read in the current event loop iteration. `run` returns once a write
    quorum in the other region has the whole state. After a short outage it resumes with the same
    state, since a newer one would start from zero. It returns False if another node is sending the
    key, or the earlier pieces are gone.

    Attributes:
        is_wanted: the owner sets this to False to cancel the attempt.
    """

    def __init__(
        self,
        ctx: NodeContext,
        stores: Stores,
        local: LocalRegion,
        link: RegionLink,
        region: RegionId,
        first: RegionPutPiece,
        state: bytes,
        *,
        is_paced: bool,
    ) -> None:
        """`first` is a piece without data, which asks the receiver for the offset to resume at."""
        wait_s = in_flight_wait_s(ctx.cluster.stragglers_s_max)
        super().__init__(TrafficLane.LARGE, len(state), pieces_max=PIECES_MAX, outage_s_max=wait_s)
        self.is_wanted = True
        self._ctx = ctx
        self._stores = stores
        self._local = local
        self._link = link
        self._region = region
        self._first = first
        self._state = state
        self._is_paced = is_paced
        self._recorded_s = ctx.clock_s()
        stores.watch.record_key_removal(first.key)

    async def _attempt(self) -> bool:
        assembled = await self._send(self._first)
        if assembled.is_taken or (self.arrived_bytes and not assembled.size_bytes):
            return False
        await self._move_from(min(max(assembled.size_bytes, 0), self.size_bytes - 1))
        return True

    async def _move_piece(self, offset: int, size_bytes: int) -> None:
        piece = replace(self._first, offset=offset, data=self._state[offset : offset + size_bytes])
        if (await self._send(piece)).is_taken:
            raise NotReady("another node has taken over the transfer")

    def _window(self) -> CongestionWindow:
        return self._link.connection_state(self._region).window

    def _piece_bytes(self) -> int:
        return self._local.message_bytes_max(self._region, is_paced=self._is_paced)

    def _can_resume_after(self, error: DynamoError) -> bool:
        return self.is_wanted

    async def _pause_after_piece(self, offset: int, size_bytes: int) -> None:
        if self._is_paced:
            await self._local.pause_after_sending([self._state[offset : offset + size_bytes]])

    async def _send(self, piece: RegionPutPiece) -> LargeStateProgress:
        ctx = self._ctx
        now_s = self._ctx.clock_s()
        if not self.is_wanted or now_s > self._recorded_s + in_flight_wait_s(
            ctx.cluster.stragglers_s_max
        ):
            raise NotReady("the transfer expired or was cancelled; the key must be read again")
        if not self._link.can_replicate_to(piece.origin, self._region, [piece.key]):
            raise NotReady("the region link is closed")
        self._recorded_s = now_s
        self._stores.watch.record_key_removal(piece.key)
        size_bytes = len(piece.key) + len(piece.data)
        return await self._link.call_in_window(self._region, piece, TrafficLane.LARGE, size_bytes)


def make_opening_piece(origin: bytes, key: bytes, state: bytes, sender: int) -> RegionPutPiece:
    """The piece without data that begins a transfer."""
    return RegionPutPiece(origin, key, sender, checksum_of(state), len(state), 0, b"")


class RegionStateAssembler(Part):
    """Puts the pieces of states together, and has their primaries merge them."""

    def __init__(self, ctx: NodeContext, services: RegionServices) -> None:
        self._ctx = ctx
        self._services = services
        self._view = services.view
        self._local = services.local
        self._staging = ctx.slow_links.staging
        # The checksum of each incomplete state, and the node that is sending it, by key.
        self._incoming_states: dict[bytes, tuple[bytes, int]] = {}
        # When recent states were stored, by checksum and key.
        self._stored_s: dict[bytes, float] = {}

    def handlers(self) -> Handlers:
        return {RegionPutPiece: self._receive_piece}

    def forward(self, piece: RegionPutPiece, incoming: IncomingCall) -> None:
        """Forward a piece from another region to the key's first reachable primary."""
        ctx = self._ctx
        began_s = self._ctx.clock_s()
        primaries = write_quorum_of(self._view, piece.key).primaries
        node = next((primary for primary in primaries if primary in self._view.reachable), None)
        if node is None:
            raise too_few_primaries_error(self._local.config.name)

        def on_reply(_node: NodeId, reply: LargeStateProgress | DynamoError) -> None:
            if isinstance(reply, DynamoError):
                incoming.respond(NotReady(f"{node} in {self._local.config.name}: {reply}"))
            else:
                incoming.respond(replace(reply, took_ms=ctx.ms_since(began_s)))

        self._services.send(node, piece, incoming.deadline_s - began_s, on_reply)

    def forget_stored_states(self) -> None:
        """Forget the states that were stored too long ago for a duplicate to be in flight."""
        lately_s = self._ctx.clock_s() - self._ctx.cluster.stragglers_s_max
        self._stored_s = {name: at_s for name, at_s in self._stored_s.items() if at_s > lately_s}

    def _receive_piece(self, piece: RegionPutPiece, incoming: IncomingCall) -> None:
        ctx = self._ctx
        state = self._staging.get(piece.key)
        checksum, sender = self._incoming_states.get(piece.key, (b"", 0))
        lately_s = ctx.clock_s() - ctx.cluster.stragglers_s_max
        name = piece.checksum + piece.key
        is_sent_by_other = state and state.heard_s > lately_s and sender != piece.sender
        # Refuse the piece if another node is sending this key, or if this very state was just
        # stored. The sender asks again later, and stops once this region has the state.
        if is_sent_by_other or self._stored_s.get(name, lately_s) > lately_s:
            incoming.respond(LargeStateProgress(0, is_taken=True))
            return
        if state is None or (checksum, state.size_bytes) != (piece.checksum, piece.size_bytes):
            state = self._staging.reserve(piece.key, piece.size_bytes, KEPT_S)
            state.on_dropped = partial(self._forget_sender, piece.key)
        self._incoming_states[piece.key] = piece.checksum, piece.sender
        state.add_piece(piece.offset, piece.data, ctx.clock_s())
        end = piece.offset + len(piece.data)
        if end < state.size_bytes:
            incoming.respond(LargeStateProgress(len(state.data)))
            return
        whole = bytes(state.data)
        if checksum_of(whole) != piece.checksum:
            self._staging.drop(piece.key)
            raise BadRequest("reassembled key state does not match its checksum")

        def stored(reply: Reply | DynamoError) -> None:
            if isinstance(reply, DynamoError):  # the last piece can be sent again
                incoming.respond(reply)
                return
            if self._staging.get(piece.key) is state:
                self._staging.drop(piece.key)
            self._stored_s[name] = ctx.clock_s()
            incoming.respond(LargeStateProgress(end))

        page = RegionPut(piece.origin, [piece.key], [whole])
        store_states_from_region(
            ctx, self._services, page, structs.replace(incoming, respond=stored)
        )

    def _forget_sender(self, key: bytes) -> None:
        del self._incoming_states[key]

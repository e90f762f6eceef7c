"""Sends one large state to another region in pieces, however long that takes (feature level 4).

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

import asyncio
import math
from dataclasses import dataclass, field
from typing import Final

from mmh3 import mmh3_x64_128_digest as checksum_of
from msgspec import structs
from msgspec.structs import replace

from dynamo.core.ids import NodeId
from dynamo.core.regions.region_config import RegionId
from dynamo.errors import BadRequest, DynamoError, NotReady, Overloaded
from dynamo.node.context import NodeContext
from dynamo.node.extensions.regions.link import RegionLink
from dynamo.node.extensions.regions.local_region import LocalRegion
from dynamo.node.extensions.regions.quorums import too_few_primaries_error, write_quorum_of
from dynamo.node.extensions.regions.receiving import store_states_from_region
from dynamo.node.extensions.regions.sending.window import TrafficLane
from dynamo.node.extensions.regions.services import RegionServices
from dynamo.node.extensions.regions.tombstone_collection import in_flight_wait_s
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.peers.large_states import INCOMING_BYTES_MAX, STATE_BYTES_MAX
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.regions import LargeStateProgress, RegionPut, RegionPutPiece

LEVEL: Final = RegionPutPiece.level

PIECES_MAX: Final = 32
"""The most pieces of one state in flight."""

RESUME_S: Final = 0.5
"""The pause before an interrupted transfer tries to go on."""

KEPT_S: Final = 300.0
"""How long the receiver keeps an incomplete state after its last piece."""

STATES_MAX: Final = 1024
"""The most incomplete states that a receiver keeps."""


class RegionStateTransfer:
    """One attempt to send a large state to another region in pieces.

    The state must have been read in the current event loop iteration.

    Attributes:
        arrived_bytes: how much of it the other region has.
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
    ) -> None:
        """`first` is a piece without data, which asks the receiver for the offset to resume at."""
        self.arrived_bytes = 0
        self.is_wanted = True
        self._ctx = ctx
        self._stores = stores
        self._local = local
        self._link = link
        self._region = region
        self._first = first
        self._state = state
        self._offset = 0
        self._problems: list[str] = []
        self._advanced_s = -math.inf
        self._recorded_s = ctx.clock_s()
        stores.watch.record_key_removal(first.key)

    async def run(self, *, is_paced: bool) -> bool:
        """Send the pieces until a write quorum in the other region has the whole state.

        After a short outage it resumes with the same state, since a newer one would start from
        zero. Returns False if another node is sending the key, or the earlier pieces are gone.

        Raises:
            DynamoError: a piece has failed, and no new one has arrived for `in_flight_wait_s`.
        """
        ctx = self._ctx
        while True:
            try:
                return await self._send_rest(is_paced)
            except DynamoError:
                until_s = self._advanced_s + in_flight_wait_s(ctx.cluster.stragglers_s_max)
                if not self.is_wanted or ctx.clock_s() + RESUME_S > until_s:
                    raise
            await asyncio.sleep(RESUME_S)

    async def _send_rest(self, is_paced: bool) -> bool:
        assembled = await self._send(self._first)
        if assembled.is_taken or (self.arrived_bytes and not assembled.size_bytes):
            return False
        self._offset = min(max(assembled.size_bytes, 0), len(self._state) - 1)
        self.arrived_bytes = max(self.arrived_bytes, self._offset)
        self._problems = []
        await asyncio.gather(*(self._send_pieces(is_paced) for _ in range(PIECES_MAX)))
        if self._problems:
            raise NotReady(self._problems[0])
        return True

    async def _send_pieces(self, is_paced: bool) -> None:
        ctx = self._ctx
        while True:
            await self._link.connection_state(self._region).window.admit(TrafficLane.LARGE)
            if self._problems or self._offset == len(self._state):
                return
            offset = self._offset
            size_bytes = self._local.message_bytes_max(self._region, is_paced=is_paced)
            data = self._state[offset : offset + size_bytes]
            self._offset += len(data)
            try:
                if (await self._send(replace(self._first, offset=offset, data=data))).is_taken:
                    raise NotReady("another node has taken over the transfer")
            except DynamoError as error:
                self._problems.append(str(error))
                return
            if offset + len(data) > self.arrived_bytes:
                self.arrived_bytes = offset + len(data)
                self._advanced_s = ctx.clock_s()
            if is_paced:
                await self._local.pause_after_sending([data])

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


@dataclass(slots=True)
class _PartialState:
    """A state of which some pieces have arrived."""

    checksum: bytes
    size_bytes: int
    sender: int = 0
    heard_s: float = 0.0
    data: bytearray = field(default_factory=bytearray)


class RegionStateAssembler(Part):
    """Puts the pieces of states together, and has their primaries merge them."""

    def __init__(self, ctx: NodeContext, services: RegionServices) -> None:
        self._ctx = ctx
        self._services = services
        self._view = services.view
        self._local = services.local
        self._incoming_states: dict[bytes, _PartialState] = {}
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

    def drop_idle(self, idle_s: float = KEPT_S) -> None:
        """Free the incomplete states that have received no piece for `idle_s`."""
        since_s = self._ctx.clock_s() - idle_s
        self._incoming_states = {
            k: state for k, state in self._incoming_states.items() if state.heard_s > since_s
        }
        lately_s = self._ctx.clock_s() - self._ctx.cluster.stragglers_s_max
        self._stored_s = {name: at_s for name, at_s in self._stored_s.items() if at_s > lately_s}

    def _receive_piece(self, piece: RegionPutPiece, incoming: IncomingCall) -> None:
        ctx = self._ctx
        state = self._incoming_states.get(piece.key)
        lately_s = ctx.clock_s() - ctx.cluster.stragglers_s_max
        name = piece.checksum + piece.key
        is_sent_by_other = state and state.heard_s > lately_s and state.sender != piece.sender
        # Refuse the piece if another node is sending this key, or if this very state was just
        # stored. The sender asks again later, and stops once this region has the state.
        if is_sent_by_other or self._stored_s.get(name, lately_s) > lately_s:
            incoming.respond(LargeStateProgress(0, is_taken=True))
            return
        if state is None or (state.checksum, state.size_bytes) != (
            piece.checksum,
            piece.size_bytes,
        ):
            state = self._begin(piece)
        end = piece.offset + len(piece.data)
        if not 0 <= piece.offset <= len(state.data) or end > state.size_bytes:
            raise NotReady("earlier pieces of the key state are missing")
        state.sender = piece.sender
        state.heard_s = ctx.clock_s()
        state.data[piece.offset : end] = piece.data
        if end < state.size_bytes:
            incoming.respond(LargeStateProgress(len(state.data)))
            return
        whole = bytes(state.data)
        if checksum_of(whole) != piece.checksum:
            del self._incoming_states[piece.key]
            raise BadRequest("reassembled key state does not match its checksum")

        def stored(reply: Reply | DynamoError) -> None:
            if isinstance(reply, DynamoError):  # the last piece can be sent again
                incoming.respond(reply)
                return
            if self._incoming_states.get(piece.key) is state:
                del self._incoming_states[piece.key]
            self._stored_s[name] = ctx.clock_s()
            incoming.respond(LargeStateProgress(end))

        page = RegionPut(piece.origin, [piece.key], [whole])
        store_states_from_region(
            ctx, self._services, page, structs.replace(incoming, respond=stored)
        )

    def _begin(self, piece: RegionPutPiece) -> _PartialState:
        if not 0 < piece.size_bytes <= STATE_BYTES_MAX:
            raise BadRequest(f"key state must be between 1 and {STATE_BYTES_MAX} bytes long")
        self._incoming_states.pop(piece.key, None)
        if not self._has_space(piece.size_bytes):
            self.drop_idle(self._ctx.cluster.stragglers_s_max)
        if not self._has_space(piece.size_bytes):
            raise Overloaded("too many large keys are being received concurrently")
        return self._incoming_states.setdefault(
            piece.key, _PartialState(piece.checksum, piece.size_bytes)
        )

    def _has_space(self, size_bytes: int) -> bool:
        taken_bytes = sum(state.size_bytes for state in self._incoming_states.values())
        fits = not taken_bytes or taken_bytes + size_bytes <= INCOMING_BYTES_MAX
        return fits and len(self._incoming_states) < STATES_MAX

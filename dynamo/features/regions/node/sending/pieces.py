"""Sends one large state to another region in pieces, however long that takes.

The node that receives a piece passes it to the key's first reachable primary, which keeps it in
memory. So a transfer resumes where it was cut off, and two nodes do not send one key at once. The
pieces of a large collection are its chunks (`../chunks.py`), followed by its root record.

An old state cannot arrive after its tombstone was collected, for the same reason as between peers
(step 8 in `node/tombstones/collector.py`). The sender holds the key from the moment it reads the
state until the transfer has ended, which postpones the collection. Only the last piece has an
effect, and it has the time limit of any message.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from mmh3 import mmh3_x64_128_digest as checksum_of
from msgspec.structs import replace

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.ids import NodeId
from dynamo.core.regions.region_config import RegionId
from dynamo.errors import BadRequest, ChunksMissing, DynamoError, NotReady
from dynamo.features.regions.messages.requests import LargeStateProgress, RegionPut, RegionPutPiece
from dynamo.features.regions.node.quorums import too_few_primaries_error, write_quorum_of
from dynamo.features.regions.node.receiving import store_states_from_region
from dynamo.features.regions.node.services import RegionServices
from dynamo.features.regions.node.tombstone_collection import in_flight_wait_s
from dynamo.node.chunks.answers import PIN_S_MAX, pin_chunks
from dynamo.node.context import NodeContext
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.transfers.pieces import PieceTransfer
from dynamo.node.transfers.window import TrafficLane
from dynamo.rpc.messages.base import R, Reply, Request
from dynamo.rpc.messages.chunks import (
    MissingChunksReply,
    ReadChunks,
    RegionStoreChunks,
    StoreChunks,
)

PIECES_MAX: Final = 32
"""The most pieces of one state in flight."""

KEPT_S: Final = 300.0
"""How long the receiver keeps an incomplete state after its last piece."""


class RegionStateTransfer:
    """One attempt to send a large state to another region.

    Attributes:
        is_wanted: the owner sets this to False to cancel the attempt.
        progress: how much of the state, or of its chunks, has arrived.
    """

    def __init__(
        self,
        ctx: NodeContext,
        services: RegionServices,
        region: RegionId,
        page: RegionPut,
        *,
        is_paced: bool,
    ) -> None:
        """`page` has one state. It must be read, and its transfer begun, in one loop iteration."""
        self.is_wanted = True
        self._services = services
        self._region = region
        self._page = page
        [self._key] = page.keys
        [self._state] = page.states
        self._is_paced = is_paced
        self.progress = PieceTransfer(
            window=services.link.connection_state(region).window,
            lane=TrafficLane.LARGE,
            size_bytes=len(self._state),
            piece_bytes=partial(services.local.message_bytes_max, region, is_paced=is_paced),
            pieces_max=PIECES_MAX,
            outage_s_max=in_flight_wait_s(ctx.cluster.stragglers_s_max),
        )

    async def send_pieces(self, sender: int) -> bool:
        """Send the state, and return once a write quorum in the other region has it.

        After a short outage the transfer resumes with the same state, since a newer one would start
        from zero. Returns False if another node is sending the key, or the earlier pieces are gone.
        """
        state = self._state
        checksum = checksum_of(state)
        opening = RegionPutPiece(self._page.origin, self._key, sender, checksum, len(state), 0, b"")
        with self._holding_key():
            return await self.progress.retry(
                partial(self._resume, opening), lambda _error: self.is_wanted
            )

    async def _resume(self, opening: RegionPutPiece) -> bool:
        progress = self.progress
        assembled = await self._call(opening, len(self._key))
        if assembled.is_taken or (progress.arrived_bytes and not assembled.size_bytes):
            return False
        offset = min(max(assembled.size_bytes, 0), progress.size_bytes - 1)
        await progress.move_from(offset, partial(self._send_piece, opening))
        return True

    async def _send_piece(self, opening: RegionPutPiece, offset: int, size_bytes: int) -> None:
        piece = replace(opening, offset=offset, data=self._state[offset : offset + size_bytes])
        if (await self._call(piece, len(self._key) + size_bytes)).is_taken:
            raise NotReady("another node has taken over the transfer")
        if self._is_paced:
            await self._services.local.pause_after_sending([piece.data])

    async def send_collection(self, arrived_bytes: int) -> None:
        """Send the chunks that the region lacks, then the root record.

        `arrived_bytes` is the size of the chunks that earlier attempts have sent.
        """
        self.progress.arrived_bytes = arrived_bytes
        services = self._services
        roots = root_chunk_ids_in_encoded(self._state)
        sources = services.chunks.chunk_sources(self._key)

        async def read(request: ReadChunks) -> list[bytes]:
            request = replace(request, bytes_max=self.progress.piece_bytes(), pin_s=PIN_S_MAX)
            return (await services.chunks.read_page(sources, request)).chunks

        objects = services.stores.objects
        with self._holding_key():
            pin = partial(pin_chunks, objects.chunks.chunks_of(self._key), roots, PIN_S_MAX)
            objects.steps.run_and_respond(pin, lambda _: None)
            await services.chunks.copy(self._key, roots, read, self._send_chunks)
            await self.progress.window.admit(TrafficLane.LARGE)
            self._check_may_continue()
            if await services.local.send_states(
                self._region, self._page, TrafficLane.LARGE, is_paced=self._is_paced
            ):
                raise ChunksMissing(
                    "the key was transferred and is still being copied within that region"
                )

    async def _send_chunks(self, page: StoreChunks) -> MissingChunksReply:
        await self.progress.window.admit(TrafficLane.LARGE)
        request = RegionStoreChunks(self._page.origin, page.key, page.roots, page.chunks)
        size_bytes = sum(map(len, page.chunks))
        missing = await self._call(request, size_bytes)
        self.progress.arrived_bytes += size_bytes
        if self._is_paced:
            await self._services.local.pause_after_sending(page.chunks)
        return missing

    async def _call(self, request: Request[R], size_bytes: int) -> R:
        self._check_may_continue()
        link = self._services.link
        return await link.call_in_window(self._region, request, TrafficLane.LARGE, size_bytes)

    def _check_may_continue(self) -> None:
        if not self.is_wanted:
            raise NotReady("the transfer was cancelled; the key must be read again")
        if not self._services.link.can_replicate_to(self._page.origin, self._region, [self._key]):
            raise NotReady("the region link is closed")

    @contextmanager
    def _holding_key(self) -> Iterator[None]:
        tracker = self._services.stores.watch
        tracker.record_keys_in_transit([self._key], 1)
        try:
            yield
        finally:
            tracker.record_keys_in_transit([self._key], -1)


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
        store_states_from_region(ctx, self._services, page, replace(incoming, respond=stored))

    def _forget_sender(self, key: bytes) -> None:
        del self._incoming_states[key]

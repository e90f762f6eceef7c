"""Sends a large request to a peer in pieces, or fetches a large reply from it."""

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from dynamo.errors import DynamoError, NotReady, Overloaded, PeerError, PeerLost, PeerUnreachable
from dynamo.node.context import NodeContext
from dynamo.node.transfers.measured_link import MeasuredLink
from dynamo.node.transfers.pieces import PieceTransfer
from dynamo.node.transfers.staging import StagedTransfer
from dynamo.node.transfers.window import CongestionWindow, TrafficLane
from dynamo.rpc.messages.base import R, Request
from dynamo.rpc.messages.transfers import EnclosedReply, ReadPiece, StorePiece

OUTAGE_S_MAX: Final = 30.0
"""How long a repair can be interrupted and still resume, and how long it waits for its turn."""

PIECES_MAX: Final = 8
"""The most pieces of one transfer in flight."""

PIECE_BYTES_MIN: Final = 2**10
PIECE_BYTES_MAX: Final = 2**20
"""Limits the time that the event loop spends on one piece."""

_PIECES_PER_WINDOW: Final = 4

_T = TypeVar("_T")


class KeyIsArriving(Overloaded):
    """The peer is already receiving the key of this transfer from another node."""


class ReplyLost(PeerLost):
    """The peer has rejected a repeated message, perhaps because it has handled the first copy."""


class PeerTransfer(PieceTransfer[_T]):
    """The base class of both directions. Only a repair resumes, since a client is waiting."""

    def __init__(
        self, ctx: NodeContext, link: MeasuredLink, lane: TrafficLane, size_bytes: int
    ) -> None:
        outage_s_max = OUTAGE_S_MAX if lane is TrafficLane.LARGE else 0.0
        super().__init__(lane, size_bytes, pieces_max=PIECES_MAX, outage_s_max=outage_s_max)
        self._link = link
        self._piece_bytes_max = min(PIECE_BYTES_MAX, ctx.config.siblings_bytes_max // 2)
        self._timeout_s = ctx.cluster.stragglers_s_max
        # A reset before the first piece must not end a repair whose other transfers resume.
        self._advanced_s = link.piece_arrived_s

    def _window(self) -> CongestionWindow:
        return self._link.window

    def _piece_bytes(self) -> int:
        size_bytes = max(self._link.window.size_bytes // _PIECES_PER_WINDOW, PIECE_BYTES_MIN)
        return min(size_bytes, self._piece_bytes_max)

    def _can_resume_after(self, error: DynamoError) -> bool:
        return isinstance(error, PeerError) and not isinstance(error, ReplyLost)

    async def _call(self, message: Request[R], size_bytes: int) -> R:
        return await self._link.call(message, self._timeout_s, self._lane, size_bytes)


class RequestUpload(PeerTransfer[EnclosedReply]):
    """Stages an encoded request at a peer, and then has the peer handle it."""

    def __init__(
        self,
        ctx: NodeContext,
        link: MeasuredLink,
        lane: TrafficLane,
        transfer_id: int,
        key: bytes,
        data: bytes,
        *,
        conclude: Callable[[], Awaitable[EnclosedReply]],
    ) -> None:
        """`key` is that of `StorePiece`, and `conclude` sends the `EnclosedCall`."""
        super().__init__(ctx, link, lane, len(data))
        self._transfer_id = transfer_id
        self._key = key
        self._data = data
        self._conclude = conclude
        self._is_concluding = False

    async def _attempt(self) -> EnclosedReply:
        if not self._is_concluding:
            try:
                await self._move_from(await self._store(self._key, 0, b""))
            except (PeerLost, NotReady) as error:
                # Pieces have no effect, so the request has certainly had none.
                raise PeerUnreachable(str(error)) from None
        self._is_concluding = True
        return await self._conclude()

    async def _move_piece(self, offset: int, size_bytes: int) -> None:
        await self._store(b"", offset, self._data[offset : offset + size_bytes])

    async def _store(self, key: bytes, offset: int, data: bytes) -> int:
        piece = StorePiece(self._transfer_id, key, self.size_bytes, offset, data)
        stored = await self._call(piece, len(data))
        if stored.is_taken:
            raise KeyIsArriving(f"{self._link.node} is receiving this key from another node")
        if stored.size_bytes < self.arrived_bytes and not data:
            # The state may have changed since it was read, so the caller begins again.
            raise Overloaded(f"{self._link.node} has discarded the earlier pieces of a transfer")
        return min(max(stored.size_bytes, 0), self.size_bytes)


class ReplyDownload(PeerTransfer[None]):
    """Fetches an encoded reply that a peer has staged."""

    def __init__(
        self,
        ctx: NodeContext,
        link: MeasuredLink,
        lane: TrafficLane,
        transfer_id: int,
        staged: StagedTransfer,
    ) -> None:
        super().__init__(ctx, link, lane, staged.size_bytes)
        self._transfer_id = transfer_id
        self._staged = staged
        self._fresh_until_s = 0.0
        self._listeners = ctx.slow_links.on_piece_fetched if lane is TrafficLane.LARGE else ()

    async def _attempt(self) -> None:
        await self._move_from(len(self._staged.data))
        # The peer held the reply's keys when it sent the latest piece. So the reply is as safe to
        # use as one that was sent whole at that time, within the same time limit.
        if self._clock_s() >= self._fresh_until_s:
            raise NotReady(f"the reply from {self._link.node} has expired")

    async def _move_piece(self, offset: int, size_bytes: int) -> None:
        until_s = self._clock_s() + self._timeout_s
        piece = await self._call(ReadPiece(self._transfer_id, offset, size_bytes), size_bytes)
        if len(piece.data) != size_bytes:
            raise NotReady(f"{self._link.node} sent a piece of the wrong size")
        self._staged.add_piece(offset, piece.data, self._clock_s())
        self._fresh_until_s = until_s
        for listener in self._listeners:
            listener()

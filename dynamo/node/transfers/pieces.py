"""Moves bytes over a link in pieces that fit its congestion window, and resumes after outages.

Peers and regions share this loop, and differ only in their messages. The bytes never change during
a transfer, so a key that is written more often than it can be sent still arrives.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final, TypeVar

from dynamo.errors import DynamoError
from dynamo.node.calls import raise_if_error
from dynamo.node.transfers.window import CongestionWindow, TrafficLane

RESUME_S: Final = 0.5
"""The pause before an interrupted transfer tries to continue."""

_T = TypeVar("_T")

MovePiece = Callable[[int, int], Awaitable[None]]
"""Sends or requests the piece with this offset and size at once, and waits for its arrival."""


@dataclass(eq=False, kw_only=True)
class PieceTransfer:
    """The progress of one transfer.

    Attributes:
        window: admits each piece.
        lane: the class of traffic that the pieces belong to.
        size_bytes: the size of all pieces together.
        piece_bytes: returns the size for the next piece.
        pieces_max: the most pieces in flight.
        outage_s_max: how long after `advanced_s` the transfer may resume.
        is_upload: this node sends the pieces, rather than fetching them.
        advanced_s: when the latest piece arrived.
        arrived_bytes: how much the receiver has.
    """

    window: CongestionWindow
    lane: TrafficLane
    size_bytes: int
    piece_bytes: Callable[[], int]
    pieces_max: int
    outage_s_max: float
    is_upload: bool = True
    advanced_s: float = -math.inf
    arrived_bytes: int = 0
    _next_offset: int = field(default=0, init=False)
    _error: DynamoError | None = field(default=None, init=False)

    async def retry(
        self, attempt: Callable[[], Awaitable[_T]], can_resume_after: Callable[[DynamoError], bool]
    ) -> _T:
        """Repeat a step of the transfer until it succeeds, and return its result.

        Raises:
            DynamoError: the step has failed, and the transfer cannot resume.
        """
        while True:
            try:
                return await attempt()
            except DynamoError as error:
                resumes_s = asyncio.get_running_loop().time() + RESUME_S
                if resumes_s > self.advanced_s + self.outage_s_max or not can_resume_after(error):
                    raise
            await asyncio.sleep(RESUME_S)

    async def move_from(self, offset: int, move_piece: MovePiece) -> None:
        """Move all pieces from `offset` on. After a failure, wait for those that are in flight."""
        self._next_offset = offset
        self.arrived_bytes = max(self.arrived_bytes, offset)
        self._error = None
        await asyncio.gather(*(self._move_pieces(move_piece) for _ in range(self.pieces_max)))
        raise_if_error(self._error)

    async def _move_pieces(self, move_piece: MovePiece) -> None:
        while self._has_more_pieces():
            await self.window.admit(self.lane)
            if not self._has_more_pieces():
                return
            offset = self._next_offset
            size_bytes = min(self.piece_bytes(), self.size_bytes - offset)
            self._next_offset += size_bytes
            try:
                await move_piece(offset, size_bytes)
            except DynamoError as error:
                self._error = self._error or error.with_traceback(None)
                return
            if offset + size_bytes > self.arrived_bytes:
                self.arrived_bytes = offset + size_bytes
                self.advanced_s = asyncio.get_running_loop().time()

    def _has_more_pieces(self) -> bool:
        return self._error is None and self._next_offset < self.size_bytes

"""Moves bytes over a link in pieces that fit its congestion window, and resumes after outages.

Peers and regions share this loop, and differ only in their messages. The bytes never change during
a transfer, so a key that is written more often than it can be sent still arrives.
"""

import asyncio
import math
from typing import Final, Generic, TypeVar

from dynamo.errors import DynamoError
from dynamo.node.calls import raise_if_error
from dynamo.node.transfers.window import CongestionWindow, TrafficLane

RESUME_S: Final = 0.5
"""The pause before an interrupted transfer tries to continue."""

_T = TypeVar("_T")


class PieceTransfer(Generic[_T]):
    """The base class of transfers. Running one produces a `_T`.

    Attributes:
        size_bytes: the size of all pieces together.
        arrived_bytes: how much of it the receiver has.
    """

    def __init__(
        self, lane: TrafficLane, size_bytes: int, *, pieces_max: int, outage_s_max: float
    ) -> None:
        """Prepare a transfer; `run` starts it.

        Args:
            lane: the class of traffic that the pieces belong to.
            size_bytes: the size of all pieces together.
            pieces_max: the most pieces in flight.
            outage_s_max: how long after the arrival of its latest piece the transfer may resume.
        """
        self.size_bytes = size_bytes
        self.arrived_bytes = 0
        self._lane = lane
        self._pieces_max = pieces_max
        self._outage_s_max = outage_s_max
        self._clock_s = asyncio.get_running_loop().time
        self._next_offset = 0
        self._error: DynamoError | None = None
        self._advanced_s = -math.inf

    async def run(self) -> _T:
        """Run the transfer to its end.

        Raises:
            DynamoError: a message has failed, and the transfer cannot resume.
        """
        while True:
            try:
                return await self._attempt()
            except DynamoError as error:
                is_late = self._clock_s() + RESUME_S > self._advanced_s + self._outage_s_max
                if is_late or not self._can_resume_after(error):
                    raise
            await asyncio.sleep(RESUME_S)

    # -- for subclasses --

    async def _attempt(self) -> _T:
        """Find the offset at which to continue, call `_move_from`, and conclude the transfer."""
        raise NotImplementedError

    async def _move_piece(self, offset: int, size_bytes: int) -> None:
        """Send a piece or its request in this event loop iteration, and wait for its arrival."""
        raise NotImplementedError

    def _window(self) -> CongestionWindow:
        raise NotImplementedError

    def _piece_bytes(self) -> int:
        raise NotImplementedError

    def _can_resume_after(self, error: DynamoError) -> bool:
        raise NotImplementedError

    async def _pause_after_piece(self, offset: int, size_bytes: int) -> None:
        """Apply a rate limit in addition to the window."""

    async def _move_from(self, offset: int) -> None:
        """Move all pieces from `offset` on. After a failure, wait for those that are in flight."""
        self._next_offset = offset
        self.arrived_bytes = max(self.arrived_bytes, offset)
        self._error = None
        await asyncio.gather(*(self._move_pieces() for _ in range(self._pieces_max)))
        raise_if_error(self._error)

    async def _move_pieces(self) -> None:
        while self._has_more_pieces():
            await self._window().admit(self._lane)
            if not self._has_more_pieces():
                return
            offset = self._next_offset
            size_bytes = min(self._piece_bytes(), self.size_bytes - offset)
            self._next_offset += size_bytes
            try:
                await self._move_piece(offset, size_bytes)
            except DynamoError as error:
                self._error = self._error or error.with_traceback(None)
                return
            if offset + size_bytes > self.arrived_bytes:
                self.arrived_bytes = offset + size_bytes
                self._advanced_s = self._clock_s()
            await self._pause_after_piece(offset, size_bytes)

    def _has_more_pieces(self) -> bool:
        return self._error is None and self._next_offset < self.size_bytes

"""Keeps reads that cannot finish in time from occupying a slow link.

Clients that repeat such reads would use the link all the time and receive nothing. A node cannot
know in advance that a read is futile, because the link may have recovered. So it keeps trying, but
leaves the link to other traffic in between.
"""

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from dynamo.node.transfers.pieces import PieceTransfer

PAUSE_FACTOR: Final = 2
"""A pause lasts this many times as long as the futile read had used the link."""


class FutileReads:
    """Paces the replies that clients fetch in pieces over one link."""

    def __init__(self) -> None:
        self._clock_s = asyncio.get_running_loop().time
        self._paused_until_s = -math.inf
        self._futile_bytes = 0

    async def admit(self, size_bytes: int) -> None:
        """Wait for the current pause to end, if a reply of this size has been futile."""
        if size_bytes >= self._futile_bytes and self._clock_s() < self._paused_until_s:
            await asyncio.sleep(self._paused_until_s - self._clock_s())

    @contextmanager
    def observing(self, download: PieceTransfer) -> Iterator[None]:
        """Begin a pause if a download is cancelled at its deadline with less than half fetched."""
        began_s = self._clock_s()
        try:
            yield
        except asyncio.CancelledError:
            if 2 * download.arrived_bytes < download.size_bytes:
                self._pause(download.size_bytes, PAUSE_FACTOR * (self._clock_s() - began_s))
            raise

    def _pause(self, size_bytes: int, duration_s: float) -> None:
        now_s = self._clock_s()
        is_paused = now_s < self._paused_until_s
        self._futile_bytes = min(self._futile_bytes, size_bytes) if is_paused else size_bytes
        self._paused_until_s = max(self._paused_until_s, now_s + duration_s)

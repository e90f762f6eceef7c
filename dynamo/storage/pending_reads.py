"""Counts the background reads that wait for the disk, to notice when it stops answering them."""

import asyncio


class PendingReads:
    """The background reads that have begun and not ended. Used on the event loop."""

    def __init__(self) -> None:
        self.count = 0
        self._progress_at_s = 0.0

    def record_start(self, now_s: float) -> None:
        """Record that a read has begun, at this loop time."""
        if not self.count:
            self._progress_at_s = now_s
        self.count += 1

    def record_end(self, now_s: float) -> None:
        """Record that a read has ended, at this loop time."""
        self.count -= 1
        self._progress_at_s = now_s

    @property
    def stall_s(self) -> float:
        """How long reads have waited without any of them ending (`Engine.read_stall_s`).

        So a long queue, or a long scan beside other reads, does not make a working disk seem hung.
        """
        return asyncio.get_running_loop().time() - self._progress_at_s if self.count else 0.0

"""Times a store's background reads to detect a slow or hung disk."""

import asyncio


class PendingReads:
    """The background reads in progress, timed with the event loop's clock."""

    def __init__(self) -> None:
        self.count = 0
        self._progress_at_s = self._last_duration_s = 0.0

    def record_start(self, now_s: float) -> None:
        """Record that a read has begun."""
        if not self.count:
            self._progress_at_s = now_s
        self.count += 1

    def record_end(self, began_s: float, now_s: float) -> None:
        """Record that a read has ended."""
        self.count -= 1
        self._progress_at_s = now_s
        self._last_duration_s = now_s - began_s

    @property
    def delay_s(self) -> float:
        """How long the last read took, or the wait for the next to end (`Engine.read_delay_s`).

        It is not the age of the oldest read, as one long scan would make a quick disk seem slow.
        """
        if not self.count:
            return 0.0
        return max(asyncio.get_running_loop().time() - self._progress_at_s, self._last_duration_s)

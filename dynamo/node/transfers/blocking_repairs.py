"""Pauses the repairs that keep blocking a link because they cannot be split into pieces.

Below feature level 12, a value may be too large ever to cross a slow link. If it were sent again
and again, the peer would seem to be down most of the time. That would also prevent the upgrade that
lets the value cross.
"""

import math
from typing import Final

BLOCKING_BYTES_MIN: Final = 64 * 2**10
"""The slowest supported link carries a smaller message in about two seconds."""

FAILURES_MAX: Final = 3
"""A pause or a partition fails only one attempt, and a collision with other senders a few."""

PAUSE_S: Final = 30.0


class BlockingRepairs:
    """The recent failures of large repairs that were sent whole over one link."""

    def __init__(self) -> None:
        self._failures = 0
        self._failed_s = -math.inf
        self._size_bytes = 0

    def is_paused(self, size_bytes: int, now_s: float) -> bool:
        """Whether a repair of this size must not be sent now."""
        is_blocking = self._failures >= FAILURES_MAX and size_bytes >= self._size_bytes
        return is_blocking and now_s < self._failed_s + PAUSE_S

    def record_blockage(self, size_bytes: int, sent_s: float, now_s: float) -> None:
        """Note that a repair has failed while the link was blocked."""
        if size_bytes < BLOCKING_BYTES_MIN:
            return
        if sent_s >= self._failed_s:
            self._failures += 1
            self._size_bytes = 0
        self._failed_s = now_s
        # Of the repairs that fail together, the smaller ones may only have waited for the largest.
        self._size_bytes = max(self._size_bytes, size_bytes)

    def record_arrival(self, size_bytes: int) -> None:
        """Note that a repair has crossed the link."""
        if size_bytes >= self._size_bytes:
            self._failures = 0

"""Tracks whether missing data is arriving in bulk, from a rebuild or as a backlog of hints.

Anti-entropy skips this node during a bulk transfer, since it would send the same keys again at
several times the cost. The pause lasts only while data keeps arriving, so a stuck rebuild or hint
delivery does not block repair.
"""

import math
from collections.abc import Callable
from typing import Final

QUIET_S: Final = 2.0
"""A bulk transfer to this node counts as ended after this long without new data.

A bulk transfer is a rebuild (rebuild) after a disk was lost, or a backlog of hints.
"""

HINTS_S_MAX: Final = 60.0
"""Arriving hints suspend anti-entropy for at most this long. It then runs for at least as long.

Without a limit it might never run: while a link is cut, hints may never stop arriving.
"""


class BulkTransferTracker:
    """Tracks whether missing data is arriving in bulk, so that anti-entropy can wait."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self._clock_s = clock_s
        self._until_s = self._hints_since_s = -math.inf

    def note_bulk_page(self) -> None:
        """Record that a page of a bulk copy has arrived, or that a rebuild is about to begin."""
        self._until_s = self._clock_s() + QUIET_S

    def note_hints(self) -> None:
        """Record that a batch of hints has arrived, which suspends anti-entropy for a while."""
        now_s = self._clock_s()
        if now_s >= self._hints_since_s + 2 * HINTS_S_MAX:
            self._hints_since_s = now_s
        if now_s < self._hints_since_s + HINTS_S_MAX:
            self.note_bulk_page()

    @property
    def is_active(self) -> bool:
        """Whether bulk data has arrived so recently that more will probably follow."""
        return self._clock_s() < self._until_s

"""Knows whether this node is getting missing data in bulk: by a refill, or as a backlog of hints.

Anti-entropy skips this node meanwhile, since it would send the same keys again, at several times
the cost. Only data that arrives counts, so a refill or a delivery that is stuck holds up no repair.
"""

import math
from collections.abc import Callable
from typing import Final

QUIET_S: Final = 2.0
"""The inflow has ended after this long without a page."""

HINTS_S_MAX: Final = 60.0
"""Arriving hints suspend anti-entropy for at most this long, and then let it run as long.

While a link is cut, hints may never stop arriving.
"""


class Inflow:
    """When the last page of missing data arrived."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self._clock_s = clock_s
        self._until_s = self._hints_since_s = -math.inf

    def note(self) -> None:
        """A page has arrived, or the first is about to."""
        self._until_s = self._clock_s() + QUIET_S

    def note_hints(self) -> None:
        """A batch of hints has arrived."""
        now_s = self._clock_s()
        if now_s >= self._hints_since_s + 2 * HINTS_S_MAX:
            self._hints_since_s = now_s
        if now_s < self._hints_since_s + HINTS_S_MAX:
            self.note()

    @property
    def is_active(self) -> bool:
        """Whether more will probably follow."""
        return self._clock_s() < self._until_s

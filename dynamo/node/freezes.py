"""Identifies the forwarded writes that were sent before this process resumed from a freeze.

Their senders may have reported a failure, and their clients may have written newer values. A
coordinator therefore checks a forwarded write when it arrives, and again just before it applies the
write or forwards it further. The write's age would not do, because a legitimate update can be slow.

Unlike a client's request, a peer's request carries the time at which it was sent
(`rpc/transit.py`), so it does not matter in which buffer or queue the write has waited.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final

from dynamo.errors import FREEZE_MARKER, NotReady

_CLOCK_UPDATE_S: Final = 0.002
"""A delay that exceeds the resolution of the event loop's clock."""


class DroppedAfterFreeze(NotReady):
    """A forwarded write was not applied, because it was waiting while this node was frozen."""


class FreezeFence:
    """The end of the last freeze, as reported by the freeze guard (`api/freezes.py`).

    Attributes:
        detect: calls `record_freeze` if a freeze has just ended. The guard sets it, because a write
            can continue before the guard's next tick.
    """

    def __init__(self) -> None:
        self.detect: Callable[[], None] = lambda: None
        self._resumed_at_s = -math.inf

    def record_freeze(self) -> None:
        """Make all writes that have been sent so far stale."""
        loop = asyncio.get_running_loop()

        def read_clock() -> None:
            self._resumed_at_s = loop.time()

        # If the freeze began within this loop iteration, uvloop's clock does not include it yet.
        self._resumed_at_s = math.inf
        loop.call_later(_CLOCK_UPDATE_S, read_clock)

    def is_stale(self, sent_s: float) -> bool:
        """Whether a freeze has ended since `sent_s`, by the event loop's clock."""
        self.detect()
        return sent_s < self._resumed_at_s

    def require_fresh(self, sent_s: float) -> None:
        """Raise `DroppedAfterFreeze` if a write that was sent at `sent_s` is stale."""
        if self.is_stale(sent_s):
            raise DroppedAfterFreeze(
                f"the coordinator {FREEZE_MARKER} while the write was waiting;"
                " send the request again"
            )

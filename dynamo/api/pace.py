"""Counts the work of a long computation, so that it lets other requests in between.

Work is counted in steps instead of time, so a request is treated alike on every machine. A step is
about a microsecond: one word parsed, one element of a reply, 128 bytes compared with a pattern.
"""

import asyncio
from typing import Final

TURN_STEPS: Final = 2**14
"""After so many, a computation pauses at its next chance."""

DECODED_BYTES_PER_STEP: Final = 32
"""Of a stored value, which may be a data type of many small members."""


class Pace:
    """The work for one client.

    Attributes:
        steps: all so far. Whoever works adds to it.
    """

    def __init__(self) -> None:
        self.steps = 0
        self._paused_at = 0

    @property
    def is_due(self) -> bool:
        """Whether it is time for a `pause`."""
        return self.steps - self._paused_at >= TURN_STEPS

    async def pause(self) -> None:
        """Go on in the next turn of the loop."""
        self._paused_at = self.steps
        await asyncio.sleep(0)

"""Counts the work of a long computation, so that it lets other requests in between."""

import asyncio
from typing import Final

from dynamo.core.steps import Steps

TURN_STEPS: Final = 2**14
"""After so many, a computation pauses at its next chance."""


class WorkBudget(Steps):
    """The work for one client or request, which several tasks may share."""

    def __init__(self) -> None:
        super().__init__()
        self._due_at = TURN_STEPS
        self._is_pausing = False

    @property
    def is_due(self) -> bool:
        """Whether it is time for a `pause`."""
        return self.steps >= self._due_at

    async def pause(self) -> None:
        """Go on in a turn of the loop whose steps are not used up."""
        while self.is_due:
            if not self._is_pausing:
                self._is_pausing = True
                asyncio.get_running_loop().call_soon(self._begin_turn)
            await asyncio.sleep(0)

    def _begin_turn(self) -> None:
        self._due_at, self._is_pausing = self.steps + TURN_STEPS, False

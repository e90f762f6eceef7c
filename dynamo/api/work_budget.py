"""Counts the work of a long computation, so that it yields to the event loop in time."""

import asyncio
from typing import Final

from dynamo.core.support.work_units import WorkCounter

TURN_STEPS: Final = 2**14
"""After this many steps (each about 1 µs of work), a computation yields to the event loop."""


class WorkBudget(WorkCounter):
    """Counts the CPU work of one client or request, and says when to yield to the event loop.

    Several tasks may share one budget.
    """

    def __init__(self) -> None:
        super().__init__()
        self._due_at = TURN_STEPS
        self._is_pausing = False

    @property
    def is_pause_due(self) -> bool:
        """Whether the budget for this event loop iteration is used up, so `pause` is needed."""
        return self.steps >= self._due_at

    async def pause(self) -> None:
        """If the budget is used up, yield to the event loop until it is renewed."""
        while self.is_pause_due:
            if not self._is_pausing:
                self._is_pausing = True
                asyncio.get_running_loop().call_soon(self._begin_turn)
            await asyncio.sleep(0)

    def _begin_turn(self) -> None:
        self._due_at = self.steps + TURN_STEPS
        self._is_pausing = False

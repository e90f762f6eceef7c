"""Computes placements off the event loop, since rebalancing a large cluster takes seconds.

The functions of `core/rebalancing/` read only their arguments, so a thread can run them. The
cluster may change meanwhile; `Proposer.run_placement_vote` then rejects the result.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from typing import TypeVar

_T = TypeVar("_T")


class PlacementComputeRunner:
    """Computes placements."""

    def __init__(self, executor: Executor | None = None) -> None:
        """Run in `executor`'s threads or, if it is None, on the event loop (for simulations)."""
        self._executor = executor

    async def run(self, compute: Callable[[], _T]) -> _T:
        """Run the pure function `compute`, in a thread if there is an executor."""
        if self._executor is None:
            return compute()
        return await asyncio.get_running_loop().run_in_executor(self._executor, compute)

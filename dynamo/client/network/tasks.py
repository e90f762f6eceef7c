"""Stops the client's background tasks."""

import asyncio
from collections.abc import Iterable
from typing import Final

STOP_S_MAX: Final = 5.0


async def stop_tasks(tasks: Iterable[asyncio.Task[object]]) -> None:
    """Cancel tasks and wait for them, discarding their results.

    The wait is limited, because the tasks of a caller that a fault search has killed never end.
    """
    if not (stopping := list(tasks)):
        return
    for task in stopping:
        task.cancel()
    await asyncio.wait([asyncio.gather(*stopping, return_exceptions=True)], timeout=STOP_S_MAX)

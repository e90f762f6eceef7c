"""Retries the lab's own requests, which prepare a trial or read its final state.

They can time out on a busy machine, which says nothing about the store. The requests of the
measured load are never retried.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from dynamo.errors import DynamoError

PAUSES_S: Final = (0.2, 0.5, 1.0, 2.0, 4.0, 4.0)
"""The pauses between attempts. Together they outlast a stall and the false suspicions it causes."""

_T = TypeVar("_T")


async def retry_until(attempt: Callable[[], Awaitable[_T]], is_final: Callable[[_T], bool]) -> _T:
    """Return the first result that `is_final`, or else the result of the last attempt."""
    for pause_s in PAUSES_S:
        if is_final(result := await attempt()):
            return result
        await asyncio.sleep(pause_s)
    return await attempt()


async def retry_on_error(attempt: Callable[[], Awaitable[_T]]) -> _T:
    """Return the first result, or else raise the `DynamoError` of the last attempt."""
    for pause_s in PAUSES_S:
        try:
            return await attempt()
        except DynamoError:
            await asyncio.sleep(pause_s)
    return await attempt()

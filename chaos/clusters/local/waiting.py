"""Waits for a condition, with a deadline."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

_POLL_S: Final = 0.1


async def wait_until(holds: Callable[[], Awaitable[bool]], *, within_s: float) -> bool:
    """Poll `holds` until it is true. Returns False after `within_s`."""
    try:
        async with asyncio.timeout(within_s):
            while True:
                if await holds():
                    return True
                await asyncio.sleep(_POLL_S)
    except TimeoutError:
        return False

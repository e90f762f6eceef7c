"""Waits for an outcome instead of sleeping for a fixed time."""

import asyncio
import time

WAIT_S_MAX = 60
_POLL_S = 0.05


async def wait_until(observe, *, equals):
    """Call `observe` until it returns the expected value. On timeout, fail with the last value."""
    __tracebackhide__ = True
    deadline_s = time.monotonic() + WAIT_S_MAX
    while (seen := await observe()) != equals:
        assert time.monotonic() < deadline_s, f"expected {equals}, got {seen} after {WAIT_S_MAX} s"
        await asyncio.sleep(_POLL_S)

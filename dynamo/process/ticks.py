"""Aligns the timers of regular checks, so that an idle process wakes once for all of them."""

import asyncio
from typing import Final

_EARLY_S_MAX: Final = 0.002
"""uvloop's timers count milliseconds, and can fire that much before their time."""


def until_tick_s(period_s: float) -> float:
    """The time until the event loop's clock shows the next multiple of the period."""
    return period_s + _EARLY_S_MAX - (asyncio.get_running_loop().time() + _EARLY_S_MAX) % period_s

"""Aligns the timers of regular checks, so that an idle process wakes once for all of them."""

import asyncio
from typing import Final

FREEZE_S_MIN: Final = 2.0
"""Shorter gaps between ticks never count as a freeze, because a busy machine can cause them."""

_TIMER_EARLY_S_MAX: Final = 0.002
"""How early a timer may fire, since uvloop's timers count whole milliseconds."""


def time_to_next_tick_s(period_s: float) -> float:
    """The seconds until the event loop's clock reaches the next multiple of `period_s`."""
    return (
        period_s
        + _TIMER_EARLY_S_MAX
        - (asyncio.get_running_loop().time() + _TIMER_EARLY_S_MAX) % period_s
    )

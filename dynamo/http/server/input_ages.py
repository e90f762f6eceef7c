"""Tells a late close of a connection from a half-close that directly follows its last request.

Comparing two timestamps would not do, because a busy event loop sees even an immediate close late.
Input is therefore *old* only after two timers have fired in turn, between which the event loop has
polled the sockets. All input of one period shares those timers.
"""

import asyncio
from typing import Final

PERIOD_S: Final = 0.03
"""Input becomes old after one to two periods."""


class InputPeriod:
    """The period in which some input was parsed."""

    is_old = False


class InputAges:
    """Assigns the input of all connections to periods. No timer runs while they are idle.

    Attributes:
        current: the period of input that is parsed now; None if `begin_period` must be called.
    """

    def __init__(self) -> None:
        self.current: InputPeriod | None = None

    def begin_period(self) -> InputPeriod:
        """Begin the period for the input that is parsed now."""
        self.current = period = InputPeriod()
        asyncio.get_running_loop().call_later(PERIOD_S, self._end_period, period)
        return period

    def _end_period(self, period: InputPeriod) -> None:
        self.current = None
        asyncio.get_running_loop().call_later(PERIOD_S, setattr, period, "is_old", True)

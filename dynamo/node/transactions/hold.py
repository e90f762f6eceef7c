"""Delays new transactions briefly, so that a dump can catch up with those that have committed."""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from dynamo.node.transactions.attempt import Transaction

HOLD_S_MAX: Final = 1.0
HOLD_GAP_S: Final = 2.0
"""The least time between the end of a hold and the beginning of the next."""

_TIMEOUT_SHARE_MAX: Final = 0.25

_TRANSIT_S_MAX: Final = 0.6
"""On slower links, a transaction outlasts any hold, and its client has no time to spare."""


class TransactionHold:
    """A node's hold. It expires even if the dump never ends it."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self.until_s = -math.inf
        self._clock_s = clock_s
        self._owner = 0
        self._ended = asyncio.Event()

    def begin(self, owner: int) -> None:
        """Begin a hold, unless one is in force or has ended recently."""
        if self._clock_s() >= self.until_s + HOLD_GAP_S:
            self.until_s = self._clock_s() + HOLD_S_MAX
            self._owner = owner
            self._ended = asyncio.Event()

    def end(self, owner: int) -> None:
        """End the hold, if `owner` has begun it."""
        if owner == self._owner:
            self.until_s = min(self.until_s, self._clock_s())
            self._ended.set()

    async def delay(self, transaction: Transaction, timeout_s: float, transit_s: float) -> float:
        """Let an atomic write wait for the end of the hold, and return its remaining timeout."""
        is_atomic_write = transaction.on_key_failed is None and transaction.written_keys()
        if not is_atomic_write or transit_s > _TRANSIT_S_MAX:
            return timeout_s
        began_s = self._clock_s()
        with suppress(TimeoutError):
            async with asyncio.timeout(min(self.until_s - began_s, _TIMEOUT_SHARE_MAX * timeout_s)):
                await self._ended.wait()
        if transaction.overtime_s_max:  # its client has set no deadline
            return timeout_s
        return timeout_s - (self._clock_s() - began_s)

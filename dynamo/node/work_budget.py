"""Limits how much all long computations of a node may do in one event loop iteration.

A short request needs several iterations on several nodes, so its latency is a multiple of their
length. If each long computation had its own limit, that length would grow with their number.

Each computation counts its steps in a `WorkShare`. Its first slice is free, so a short request
never waits here. It pays for the others from the node's `WorkBudget`. When that is used up, waiters
are served by self-clocked fair queuing, so they advance at about the same rate.

The budget cannot cause a deadlock, because nobody holds it: it is renewed in every iteration,
whatever the computations that used it are waiting for.
"""

import asyncio
import heapq
import itertools
import math
from collections.abc import Callable
from typing import Final, NamedTuple

from dynamo.core.support.work_units import WorkCounter

TURN_STEPS: Final = 2**12
"""The budget of one event loop iteration, in steps of about 1 µs."""

SLICE_STEPS: Final = 2**11
"""How many steps a computation may take before it has to pay for them."""

BYTES_PER_STEP: Final = 2**9
"""Copying and checksumming this many bytes counts as one step, in addition to the cost per key."""

DEBT_TURNS_MAX: Final = 4
"""Work beyond the budget is deducted from at most this many later iterations.

Short requests can then advance several times between two large pieces of work. If there are none,
those iterations take only microseconds.
"""

WAIT_S_MAX: Final = 0.5
"""After this long, a waiter continues even if the budget is used up."""


class _Waiter(NamedTuple):
    finish_tag: int  # the virtual time, in steps, at which the waiter is served
    arrival: int
    steps: int
    wakeup: asyncio.Future[None]


class WorkBudget:
    """The steps that the long computations of one node share in each event loop iteration."""

    def __init__(self, loop: asyncio.AbstractEventLoop, *, is_fair: bool = True) -> None:
        """Without `is_fair`, computations yield to the event loop, but never queue."""
        self._is_fair = is_fair
        self._loop = loop
        self._spent_steps = 0  # a renewal is scheduled whenever this is not zero
        self._virtual_time = 0
        self._arrivals = itertools.count()
        self._waiters: list[_Waiter] = []  # a heap

    def new_share(self, timeout_s: float = math.inf) -> "WorkShare":
        """Create the step counter for one request or connection.

        After half of `timeout_s`, it still yields between slices, but no longer waits for others.
        """
        return WorkShare(self, self._loop.time, timeout_s / 2)

    def try_pay(self, steps: int) -> bool:
        """Take a positive number of steps from the budget. Returns False if it is used up.

        The last payment of an iteration may exceed the budget, so work of any size gets its turn.
        """
        if self._spent_steps >= TURN_STEPS:
            return False
        if not self._spent_steps:
            self._loop.call_soon(self._renew)
        self._spent_steps += steps
        return True

    async def pay(self, steps: int, wait_s_max: float = math.inf) -> None:
        """Like `try_pay`, but wait for a turn. Returns without paying if that takes too long."""
        if self.try_pay(steps):
            return
        if not self._is_fair:
            await asyncio.sleep(0)
            return
        wakeup = self._loop.create_future()
        waiter = _Waiter(self._virtual_time + steps, next(self._arrivals), steps, wakeup)
        heapq.heappush(self._waiters, waiter)
        wait_s = max(min(wait_s_max, WAIT_S_MAX), 0)
        timer = self._loop.call_later(wait_s, _wake_if_waiting, wakeup)
        try:
            await wakeup
        finally:
            timer.cancel()

    def _renew(self) -> None:
        debt_steps = max(self._spent_steps - TURN_STEPS, 0)
        self._spent_steps = min(debt_steps, DEBT_TURNS_MAX * TURN_STEPS)
        while self._waiters and self._spent_steps < TURN_STEPS:
            waiter = heapq.heappop(self._waiters)
            if not waiter.wakeup.done():
                self._virtual_time = waiter.finish_tag
                self._spent_steps += waiter.steps
                waiter.wakeup.set_result(None)
        if self._spent_steps:
            self._loop.call_soon(self._renew)


def _wake_if_waiting(wakeup: asyncio.Future[None]) -> None:
    if not wakeup.done():
        wakeup.set_result(None)


class WorkShare(WorkCounter):
    """Counts the steps of one request or connection, and pays for them from a `WorkBudget`.

    A loop adds to `steps` and calls `pause`. Work that cannot be divided calls `spend` first.
    """

    def __init__(self, budget: WorkBudget, clock_s: Callable[[], float], patience_s: float) -> None:
        super().__init__()
        self._budget = budget
        self._clock_s = clock_s
        self._waits_until_s = clock_s() + patience_s
        self._paid_steps = 0

    @property
    def is_pause_due(self) -> bool:
        """Whether the current slice is used up, so `pause` is needed."""
        return self.steps - self._paid_steps >= SLICE_STEPS

    async def pause(self) -> None:
        """If the current slice is used up, pay for it, which may wait for a later iteration."""
        unpaid_steps = self.steps - self._paid_steps
        if unpaid_steps >= SLICE_STEPS:
            self._paid_steps = self.steps
            await self._budget.pay(unpaid_steps, self._waits_until_s - self._clock_s())

    async def spend(self, steps: int) -> None:
        """Count the work that the caller is about to do, and wait for its turn if necessary."""
        self.steps += steps
        await self.pause()

    def restart(self) -> None:
        """Begin a free slice, so that a connection's short requests never add up to a long one."""
        self._paid_steps = self.steps

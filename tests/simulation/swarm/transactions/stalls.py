"""Stalls between the steps of a transaction, which widen every race in the protocol.

A frozen node delays all of its work, and seldom stops between two particular steps. A stall delays
one driver or resolver, so that its locks, commit or applies arrive after others have moved on.
"""

import asyncio
from collections import Counter
from contextlib import ExitStack, contextmanager
from functools import partial

from dynamo.node.transactions.attempt import TransactionAttempt
from dynamo.node.transactions.requests import StepRunner
from dynamo.node.transactions.slots import SlotPool
from tests.planted.replacing import replaced

STEPS = {
    "lock": (TransactionAttempt, "take_locks"),
    "validate": (TransactionAttempt, "validate"),
    "commit": (TransactionAttempt, "write_record"),
    "release": (StepRunner, "release"),
    "slot": (SlotPool, "swap"),
}
"""The steps that may begin late. Every access to a slot is a `slot` step, including an abort."""

STALLED_SHARE = 0.25
STALLS_S = (0.03, 0.15, 1.6)
"""The longest makes a waiter abort the attempt."""


class StepStalls:
    """Delays a share of the chosen steps between `begin` and `end`."""

    def __init__(self, steps):
        self.counts = Counter()
        self._steps = steps
        self._world = None
        self._rng = None

    @contextmanager
    def installed(self):
        with ExitStack() as stack:
            for name in self._steps:
                stack.enter_context(replaced(*STEPS[name], partial(self._stalled, name)))
            yield

    def begin(self, world):
        self._world = world
        self._rng = self._rng or world.rng("step stalls")

    def end(self):
        self._world = None

    def _stalled(self, name, step):
        async def stalled_step(*arguments, **options):
            if self._world and self._rng.random() < STALLED_SHARE:
                stall_s = self._rng.choice(STALLS_S)
                self.counts[f"transactions: stalled {name}"] += 1
                self._world.trace.note_readable_event(f"a {name} step stalls for {stall_s} s")
                await asyncio.sleep(stall_s)
            return await step(*arguments, **options)

        return stalled_step

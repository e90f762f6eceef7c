"""Calls back requests that are waiting for replies, on one shared timer."""

import asyncio
import logging
import math
from collections.abc import Callable

from dynamo.core.quorums.timing import TIMER_SLACK_S
from dynamo.node.context import NodeContext

log = logging.getLogger(__name__)

Check = Callable[[], bool]
"""Lets a request react to stragglers. Returns whether it needs further checks."""

_RUNS_PER_INTERVAL_MAX = 5

_URGENT_INTERVALS = 12
"""For this long, a check runs on all new evidence. Hedging normally ends a request sooner."""

_BACKOFF_INTERVALS = 2
"""Older checks pause this long between runs, so that waiting requests do not saturate the CPU."""


class RequestWatcher:
    """Runs each check periodically, starting at its due time. Times are stopwatch readings.

    Nearly all requests end before their first check, and cost only a dictionary entry.
    """

    def __init__(
        self, ctx: NodeContext, interval_s: Callable[[], float], on_timer: Callable[[float], None]
    ) -> None:
        """`on_timer` is called before the checks, with the time by which the timer was late."""
        self._loop = ctx.loop
        self._now_s = ctx.stopwatch_s
        self._interval_s = interval_s
        self._on_timer = on_timer
        self._due_s: dict[Check, float] = {}
        self._backs_off_at_s: dict[Check, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = math.inf
        self._next_run_s_min = -math.inf
        self._is_rerun_queued = False

    def add(self, check: Check, due_s: float) -> None:
        """Run `check` from `due_s` until it returns False or is removed."""
        self._due_s[check] = due_s
        if due_s < self._timer_s:
            self._set_timer(due_s)

    def remove(self, check: Check) -> None:
        """Stop running `check`, if it is still registered."""
        self._due_s.pop(check, None)
        self._backs_off_at_s.pop(check, None)

    def rerun_soon(self) -> None:
        """Run the due checks in the next event loop iteration, because there is new evidence."""
        if not self._is_rerun_queued:
            self._is_rerun_queued = True
            self._loop.call_soon(self._run_due_checks)

    def _set_timer(self, due_s: float) -> None:
        now_s = self._now_s()
        if (due_s := max(due_s, now_s, self._next_run_s_min)) < self._timer_s:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_s = due_s
            self._timer = self._loop.call_later(due_s - now_s, self._tick)

    def _tick(self) -> None:
        now_s = self._now_s()
        interval_s = self._interval_s()
        self._on_timer(now_s - self._timer_s)
        self._timer = None
        self._timer_s = math.inf
        self._next_run_s_min = now_s + interval_s / _RUNS_PER_INTERVAL_MAX
        self._run_due_checks()
        if self._due_s:
            run_s = now_s + TIMER_SLACK_S
            again_s = now_s + interval_s
            self._set_timer(min(at_s if at_s > run_s else again_s for at_s in self._due_s.values()))

    def _run_due_checks(self) -> None:
        self._is_rerun_queued = False
        now_s = self._now_s()
        due = [check for check, due_s in self._due_s.items() if due_s <= now_s + TIMER_SLACK_S]
        if not due:
            return
        interval_s = self._interval_s()
        urgent_until_s = now_s + _URGENT_INTERVALS * interval_s
        for check in due:
            if check not in self._due_s:
                continue
            if now_s >= self._backs_off_at_s.setdefault(check, urgent_until_s):
                self._due_s[check] = now_s + _BACKOFF_INTERVALS * interval_s
            try:
                if check():
                    continue
            except Exception:  # the other requests must still be checked
                log.exception("straggler check failed")
            self.remove(check)

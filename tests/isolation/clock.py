"""The clock of the quick tests, which advances only while the whole process is idle.

Work takes no time on it, so neither a slow machine nor a stopped process can make a deadline pass.
When all threads wait and no packet is in flight, it jumps to the end of the shortest wait, so that
sleeps cost nothing. Unlike the simulation's loop, it works with real threads, files and sockets.

It replaces the clocks of `time`, `time.sleep`, and the timeouts of asyncio, `threading` and
`queue`. The timeouts of blocking sockets and bare locks stay real, and so do the times of files and
`datetime.now`. The store dates certificates with that, since OpenSSL uses the machine's clock.
"""

import queue
import selectors
import socket
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from time import sleep as real_sleep

import pytest

from tests.isolation import idleness

START_S = 1000.0
START_DATE_S = 1_767_225_600.0
"""Every test begins on 1 January 2026."""

_TICK_S = 20e-6
"""Each reading advances the clock by this much, so that a loop which polls it comes to an end."""

_POLL_S = 0.0005
"""Real time between two checks whether the process is idle."""

_real_select = selectors.DefaultSelector.select
_real_join = threading.Thread.join


class IdleClock:
    """The time of one test.

    Attributes:
        sockets: those that the test has opened, whose packets the clock waits for.
    """

    def __init__(self) -> None:
        self.sockets: list[weakref.ref[socket.socket]] = []
        self._now_s = START_S
        self._deadlines_s: dict[object, float] = {}
        self._is_stopped = False

    def monotonic(self) -> float:
        self._now_s += _TICK_S
        return self._now_s

    def time(self) -> float:
        return self.monotonic() - START_S + START_DATE_S

    def wait(self, attempt: Callable[[float], object], timeout_s: float):
        """Repeat `attempt`, which blocks for a given real time, until success or timeout."""
        waiter = object()
        self._deadlines_s[waiter] = deadline_s = self._now_s + timeout_s
        try:
            outcome = attempt(0)
            while not outcome and self._now_s < deadline_s:
                if self._is_stopped:  # this thread has outlived its test
                    return attempt(min(deadline_s - self._now_s, timeout_s))
                outcome = self._advance(attempt, deadline_s)
            return outcome
        finally:
            del self._deadlines_s[waiter]

    def _advance(self, attempt: Callable[[float], object], deadline_s: float):
        """Move towards the deadline if it is the next one and nothing else can happen."""
        if not self._is_next(deadline_s):
            return attempt(_POLL_S)
        is_in_flight = idleness.packets_are_in_flight(self._open_sockets())
        if not idleness.other_threads_sleep():
            return attempt(_POLL_S)
        # The kernel may have dropped a packet for good, as it does if a backlog is full.
        is_in_flight = is_in_flight or idleness.packets_are_in_flight(self._open_sockets())
        outcome = attempt(_POLL_S if is_in_flight else 0)
        if not outcome and self._is_next(deadline_s):
            self._now_s = self._now_s + _POLL_S if is_in_flight else max(self._now_s, deadline_s)
        return outcome

    def _is_next(self, deadline_s: float) -> bool:
        return deadline_s <= min(self._deadlines_s.copy().values())

    def _open_sockets(self) -> list[socket.socket]:
        return [one for ref in self.sockets if (one := ref()) and one.fileno() >= 0]

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Be the clock of this process."""

        def sleep(duration_s):
            self.wait(real_sleep, duration_s)

        def select(selector, timeout=None):
            if timeout is None or timeout <= 0:
                return _real_select(selector, timeout)
            return self.wait(lambda real_s: _real_select(selector, real_s), timeout)

        def join(thread, timeout=None):
            if timeout is None:
                _real_join(thread)
            else:
                self.wait(
                    lambda real_s: _real_join(thread, real_s) or not thread.is_alive(), timeout
                )

        def replace(name, function):
            # A module that is imported during this test may keep the function for later tests.
            def dispatch(*arguments):
                return (getattr(time, name) if self._is_stopped else function)(*arguments)

            patch.setattr(time, name, partial(dispatch))  # so that it never binds as a method

        with pytest.MonkeyPatch.context() as patch:
            for name, read in [
                ("monotonic", self.monotonic),
                ("perf_counter", self.monotonic),
                ("time", self.time),
            ]:
                replace(name, read)
                replace(f"{name}_ns", lambda read=read: int(read() * 1e9))
            replace("sleep", sleep)
            patch.setattr(selectors.DefaultSelector, "select", select)
            patch.setattr(threading.Thread, "join", join)
            # Events, queues, semaphores and futures all wait on a lock that `Condition` gets here.
            patch.setattr(threading, "_allocate_lock", lambda: _WaiterLock(self))
            patch.setattr(threading, "_time", self.monotonic)
            patch.setattr(queue, "time", self.monotonic)
            try:
                yield
            finally:
                patch.undo()  # first, or `dispatch` would call itself
                self._is_stopped = True


class _WaiterLock:
    """A lock whose timeout is measured by an `IdleClock`."""

    def __init__(self, clock: IdleClock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self.release = self._lock.release

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if timeout <= 0:
            return self._lock.acquire(blocking, timeout)
        return self._clock.wait(lambda real_s: self._lock.acquire(True, real_s), timeout)

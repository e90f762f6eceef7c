"""Restartable reads: code that would block the event loop on the disk starts again later.

Stores read synchronously, and a page that is not in memory would stop the whole node. So code that
reads runs as a *step*: a function that may be called again until it has committed or answered.

1. While the store is *cold* (reads often miss the page cache), each read of a step first checks
   that its pages are in the page cache.
2. If some are not, it raises `PageMiss`. A thread reads them all concurrently.
3. The step starts again, with all its checks, as if it had been called only now.

For example, a peer asks for a page of keys. The handler's scan misses 40 leaves, and the loop
serves others for a millisecond. The handler then runs from its start, and answers.

Any read may fail with `StorageError`, so code is already prepared for an exception at any read.
This is only an optimisation: outside a step a read returns the same, but may block the event loop.
The simulation tests find such reads (`tests/simulation/support/stalls.py`).
"""

import asyncio
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import filterfalse
from typing import Final, ParamSpec, Protocol, TypeVar

from dynamo.errors import DynamoError
from dynamo.storage.tables import KeyRange, Table, TableKeys

RESTARTS_MAX: Final = 256
"""After this many restarts, a read stops prefetching and blocks on the disk.

Otherwise it might never finish, if its pages are evicted as fast as they arrive.
"""

WASTED_S_MAX: Final = 0.5
"""`run` stops restarting a read, and lets it block, once its attempts wasted this much CPU time.

A long Lua script may miss one chunk after another, and would repeat all its work for each.
"""

_BYTES_MAX: Final = 2**28

_P = ParamSpec("_P")
_T = TypeVar("_T")


class PageCache(Protocol):
    """The part of an `Engine` that checks and fills the page cache, for restartable reads.

    Attributes:
        is_cold: reads often have to wait for the disk, so they should be prefetched.
        on_cold_changed: called after `is_cold` has changed.
    """

    is_cold: bool
    on_cold_changed: list[Callable[[], None]]

    def uncached_keys(self, table: Table, keys: Sequence[bytes]) -> Sequence[bytes]:
        """The keys for which `get` would wait for the disk; none unless `is_cold`."""
        ...

    def is_range_cached(self, rows: KeyRange) -> bool:
        """Whether a scan would not wait for the disk. Always true unless `is_cold`."""
        ...

    def prefetch(self, keys: TableKeys, bytes_max: int, on_done: Callable[[], None]) -> None:
        """Load values into the cache in the background, so that `get` will not block the loop.

        Loading stops after `bytes_max` bytes of each table, or at an error. Then `on_done` is
        called, perhaps at once.
        """
        ...

    def prefetch_ranges(self, ranges: Sequence[KeyRange], on_done: Callable[[], None]) -> None:
        """As `prefetch`, for scans."""
        ...


class PageMiss(BaseException):
    """A read would block on the disk. A `BaseException`, so that error handlers cannot swallow it.

    Attributes:
        prefetch: loads the missing pages in the background, then calls the callback it is given.
        keys: the keys whose pages are missing; none for a scan.
    """

    def __init__(
        self, prefetch: Callable[[Callable[[], None]], None], keys: Sequence[bytes] = ()
    ) -> None:
        self.prefetch = prefetch
        self.keys = keys


class _Restart:
    """Restarts a read once: when its pages are loaded or at a deadline, whichever comes first."""

    def __init__(self, start: Callable[[], None], until_s: float | None) -> None:
        self._start: Callable[[], None] | None = start
        self._loop = asyncio.get_running_loop()
        self._timer = None if until_s is None else self._loop.call_at(until_s, self.soon)

    def soon(self) -> None:
        start = self._start
        self._start = None
        if self._timer is not None:
            self._timer.cancel()
        if start is not None:
            self._loop.call_soon(start)


class RestartableReadRunner:
    """Runs *steps*: functions that read from an engine, and restart after a page cache miss.

    Attributes:
        may_restart: the running code is such a function, and has neither committed nor answered.
            So a read may raise `PageMiss`.
    """

    def __init__(self, engine: PageCache, cpu_s: Callable[[], float] = float) -> None:
        """`cpu_s` returns this thread's CPU time. The default, for simulations, returns 0."""
        self.may_restart = False
        self._engine = engine
        self._cpu_s = cpu_s

    async def run(self, step: Callable[_P, _T], /, *args: _P.args, **named: _P.kwargs) -> _T:
        """Run a function, again after each `PageMiss`, and return its result.

        The caller continues in the same event loop iteration as the successful attempt.
        """
        wasted_s = 0.0
        for _ in range(RESTARTS_MAX if self._engine.is_cold else 0):
            began_s = self._cpu_s()
            try:
                return self.run_without_restart(partial(step, *args, **named))
            except PageMiss as miss:
                prefetch = miss.prefetch
            wasted_s += self._cpu_s() - began_s
            fetched = asyncio.Event()
            prefetch(fetched.set)
            await fetched.wait()
            if wasted_s >= WASTED_S_MAX:
                break
        return step(*args, **named)

    async def read_items(self, items: Iterator[_T], count: int = sys.maxsize) -> list[_T]:
        """Take up to `count` items from an iterator that reads the store, retrying cache misses.

        The iterator must not be a generator, which cannot be resumed after a `PageMiss`.
        """
        taken: list[_T] = []
        while len(taken) < count and (item := await self.run(next, items, None)) is not None:
            taken.append(item)
        return taken

    def run_and_respond(
        self, step: Callable[[], _T], respond: Callable[[_T | DynamoError], None]
    ) -> None:
        """Run a function, again after each `PageMiss`, and pass its result or error to `respond`.

        `respond` is called exactly once, perhaps before this returns.
        """

        def answering() -> None:
            try:
                answer: _T | DynamoError = step()
            except DynamoError as error:
                answer = error
            self.may_restart = False
            respond(answer)

        self.start(answering)

    def start(
        self, step: Callable[[], None], until_s: float | None = None, restarts: int = RESTARTS_MAX
    ) -> None:
        """Run a function now, and again after each `PageMiss`. It must handle its own errors.

        At `until_s` (loop time) the function runs again even if its pages are still missing. It
        should then notice the deadline and give up.
        """
        if not (restarts and self._engine.is_cold):
            step()
            return
        try:
            self.run_without_restart(step)
        except PageMiss as miss:
            self.may_restart = False  # restarting an enclosing read would start this one twice
            miss.prefetch(_Restart(partial(self.start, step, until_s, restarts - 1), until_s).soon)

    def run_without_restart(self, step: Callable[[], _T]) -> _T:
        """Run a function once, letting its reads raise `PageMiss` instead of blocking."""
        may_outer_restart = self.may_restart
        self.may_restart = True
        try:
            return step()
        finally:
            self.may_restart &= may_outer_restart

    def require_cached(self, table: Table, keys: Sequence[bytes]) -> None:
        """In a restartable read, raise `PageMiss` if `get` would wait for any of these keys.

        Every read makes this check itself. Code that reads many keys one by one can call this
        first, so that they are fetched concurrently and it restarts only once.
        """
        if self.may_restart and (missing := self._engine.uncached_keys(table, keys)):
            raise PageMiss(partial(self._engine.prefetch, {table: missing}, _BYTES_MAX), missing)

    def require_ranges_cached(self, *ranges: KeyRange) -> None:
        """As `require_cached`, for scans."""
        engine = self._engine
        if self.may_restart and (missing := list(filterfalse(engine.is_range_cached, ranges))):
            raise PageMiss(partial(engine.prefetch_ranges, missing))

"""Runs disk reads in threads, off the event loop, and detects when that is needed.

To ask whether a page is in memory costs more than to read it from there. But the system counts how
often the process had to wait for a page (major faults), and a probe times the disk. The store is
*cold* while pages are missing on a slow disk, or so many on a quick one that the event loop would
wait for half of its time. Only then do reads check their pages (`storage/steps.py`).
"""

import asyncio
import errno
import math
import mmap
import os
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from dynamo.process.ticks import time_to_next_tick_s
from dynamo.storage.pending_reads import PendingReads
from dynamo.system.degradation import optional_feature
from dynamo.system.files import open_uncached
from dynamo.system.processes import count_major_faults

THREADS: Final = 16
"""The most concurrent reads. Threads are started on demand."""

_READS_MAX: Final = 4096

_SAMPLE_S: Final = 0.05
_QUIET_SAMPLE_S: Final = 0.5
"""The sampling interval after a second without a major page fault, so an idle node can sleep."""

_BLOCKED_SHARE_MAX: Final = 0.5
"""The share of its time that the event loop may wait for the pages of a quick disk.

Reading in threads doubles the CPU time of a request, so it is cheaper to wait for a quick disk.
"""

_PROBES_KEPT: Final = 16
_PROBE_RANK: Final = 2
"""The disk's latency is taken to be that of the third quickest probe read.

Slower probes also waited for a core or the interpreter's lock. Going by the median, a busy node
would think its disk slow, and start reading in threads just when it has no CPU time for them.
"""

_ASSUMED_READ_S: Final = 0.003
"""The time assumed for reading a page from a disk that has not been timed, or cannot be."""

_COLD_S: Final = 1.0

_SLOW_READ_S_MIN: Final = 0.0005
"""A disk counts as slow if every timed read of a page takes at least this long.

One page fault would then double a request's latency.
"""

_SLOW_COLD_S: Final = 10.0
"""How long after the last page cache miss on a slow disk reads still check their pages first."""

_T = TypeVar("_T")


class _Misses(NamedTuple):
    """How many pages were read from the disk until the loop time `at_s`.

    Attributes:
        of_loop: like `of_process`, without the page faults of other threads, such as a
            checkpoint's. Those delay no request.
    """

    at_s: float
    of_process: int
    of_loop: int


class ReaderThreads:
    """Runs reads in threads. Created and used on the event loop."""

    def __init__(
        self, data: Path, set_cold: Callable[[bool], None], pages_read: Callable[[], int]
    ) -> None:
        """Start to watch the store in the file `data`.

        Args:
            data: the file.
            set_cold: is told regularly whether reads should check the page cache first.
            pages_read: counts the pages that were read without a page fault.
        """
        self._data = data
        self._probes_s = deque([_ASSUMED_READ_S] * _PROBES_KEPT, _PROBES_KEPT)
        self._set_cold = set_cold
        self._pages_read = pages_read
        self._loop = asyncio.get_running_loop()
        self._threads = ThreadPoolExecutor(THREADS, "read")
        self.pending = PendingReads()
        self._missed_at_s = self._blocked_at_s = -math.inf
        self._timer = self._loop.call_later(_SAMPLE_S, self._sample_misses, self._count_misses())

    def _count_misses(self) -> _Misses:
        read = self._pages_read()
        return _Misses(
            self._loop.time(),
            count_major_faults() + read,
            count_major_faults(of_thread=True) + read,
        )

    def _sample_misses(self, before: _Misses) -> None:
        misses = self._count_misses()
        probes_s = sorted(self._probes_s)
        now_s = misses.at_s
        has_missed = misses.of_process > before.of_process
        if has_missed:
            self._missed_at_s = now_s
            blocked_s = (misses.of_loop - before.of_loop) * probes_s[_PROBE_RANK]
            if blocked_s >= _BLOCKED_SHARE_MAX * max(now_s - before.at_s, _SAMPLE_S):
                self._blocked_at_s = now_s
        is_slow = probes_s[0] >= _SLOW_READ_S_MIN and now_s < self._missed_at_s + _SLOW_COLD_S
        is_busy = now_s < self._missed_at_s + _COLD_S
        if has_missed or (is_slow and is_busy):
            self.run(partial(_time_page_read, self._data), self._on_probe)
        self._set_cold(is_slow or now_s < self._blocked_at_s + _COLD_S)
        sample_s = _SAMPLE_S if is_busy else time_to_next_tick_s(_QUIET_SAMPLE_S)
        self._timer = self._loop.call_later(sample_s, self._sample_misses, misses)

    def _on_probe(self, took_s: float | None) -> None:
        self._probes_s.append(_ASSUMED_READ_S if took_s is None else took_s)

    def run(self, read: Callable[[], _T], on_done: Callable[[_T | None], None]) -> None:
        """Run `read` in a thread, and pass its result to `on_done`.

        The result is None if `read` raises, or too many reads are waiting.
        """
        if self._timer.cancelled() or self.pending.count >= _READS_MAX:
            on_done(None)
            return

        def ended(reading: asyncio.Future[_T]) -> None:
            self.pending.record_end(began_s, self._loop.time())
            has_failed = reading.cancelled() or reading.exception()
            if not self._timer.cancelled():
                on_done(None if has_failed else reading.result())

        began_s = self._loop.time()
        self.pending.record_start(began_s)
        self._loop.run_in_executor(self._threads, read).add_done_callback(ended)

    def close(self) -> None:
        """Wait for running reads and cancel the queued ones. No callback is called."""
        self._timer.cancel()
        self._threads.shutdown(cancel_futures=True)


def _time_page_read(path: Path) -> float | None:
    """Time the read of a random page from the disk itself; None if the cache cannot be bypassed."""
    timing = optional_feature(
        "cannot time the disk, so the node assumes that it is slow, and reads use more CPU time",
        "use a file system that supports O_DIRECT, such as ext4 or XFS",
        expected=[errno.ENOTSUP],  # only Linux can bypass the cache
    )
    with timing, mmap.mmap(-1, mmap.PAGESIZE) as aligned:
        file = open_uncached(path)
        try:
            page = int.from_bytes(os.urandom(8)) % (os.fstat(file).st_size // len(aligned) or 1)
            offset = 0
            with suppress(OSError):  # skip holes in the file, which are read without the disk
                offset = os.lseek(file, page * len(aligned), os.SEEK_DATA)
            began_s = time.monotonic()
            os.preadv(file, [aligned], offset)
            return time.monotonic() - began_s
        finally:
            os.close(file)
    return None

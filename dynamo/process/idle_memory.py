"""Returns the free part of the heap to the system once the process is idle.

glibc shrinks its heap only from the top. One small allocation there, such as the buffer of a TLS
connection, keeps hundreds of megabytes that large values once used. A busy process keeps that
memory, because it would only have to ask for it again.

Garbage is collected first. A node rarely reaches the threshold for a full collection, so the
reference cycles of closed connections would otherwise keep their buffers.
"""

import asyncio
import ctypes
import gc
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from dynamo.process.ticks import time_to_next_tick_s

PERIOD_S: Final = 5.0

_IDLE_CPU_S_MAX: Final = 0.04 * PERIOD_S
"""A process that uses less CPU time than this in one period is idle.

It is low, because a busy node on an overloaded machine gets little CPU time too.
"""

_WORK_CPU_S_MIN: Final = 1.0
"""The CPU time that a process must have used since it last released memory."""


@asynccontextmanager
async def releasing_idle_memory() -> AsyncIterator[None]:
    """Run `release_when_idle` during the block. Other C libraries than glibc are left alone."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None) if sys.platform == "linux" else None
    if trim is None:
        yield
        return

    def release() -> None:
        gc.collect()
        trim(ctypes.c_size_t(0))

    task = asyncio.create_task(release_when_idle(release, time.process_time), name="idle memory")
    try:
        yield
    finally:
        task.cancel()


async def release_when_idle(release: Callable[[], object], cpu_s: Callable[[], float]) -> None:
    """Call `release` after each idle period that follows some work. Runs until it is cancelled."""
    released_s = cpu_s()
    while True:
        before_s = cpu_s()
        await asyncio.sleep(time_to_next_tick_s(PERIOD_S))
        after_s = cpu_s()
        if after_s - before_s < _IDLE_CPU_S_MAX and after_s - released_s >= _WORK_CPU_S_MIN:
            release()
            released_s = after_s

"""Returns the free part of the heap to the system once the process is idle.

glibc shrinks its heap only from the top. One small allocation there, such as the buffer of a TLS
connection, keeps hundreds of megabytes that large values once used. A busy process keeps that
memory, because it would only have to ask for it again.

Garbage is collected first. A node rarely reaches the threshold for a full collection, so the
reference cycles of closed connections would otherwise keep their buffers.

Both steps pause the process. Low CPU time does not show that nobody would notice, because a working
node on an overloaded machine gets little CPU time too. The node's requests must also have stopped.
"""

import asyncio
import ctypes
import gc
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from dynamo.process.ticks import time_to_next_tick_s

PERIOD_S: Final = 5.0

_IDLE_CPU_S_MAX: Final = 0.15 * PERIOD_S
"""An idle process uses less CPU time than this in one period, including its background work.

Heartbeats and a load balancer's TLS health checks alone take several percent of a slow core.
"""

_IDLE_REQUESTS_MAX: Final = 10
"""An idle node coordinates or stores at most this many reads and writes in one period.

It is not zero, so that a monitoring probe does not prevent the release.
"""

_WORK_CPU_S_MIN: Final = 1.0
"""The CPU time that a process must have used since it last released memory."""


class RequestActivity(NamedTuple):
    """The evidence that a node is serving requests."""

    total: int  # the reads and writes of keys so far, for clients and for peers
    in_flight: int  # the client requests that are running now


@asynccontextmanager
async def releasing_idle_memory(requests: Callable[[], RequestActivity]) -> AsyncIterator[None]:
    """Run `release_when_idle` during the block. Other C libraries than glibc are left alone."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None) if sys.platform == "linux" else None
    if trim is None:
        yield
        return

    def release() -> None:
        gc.collect()
        trim(ctypes.c_size_t(0))

    releasing = release_when_idle(release, time.process_time, requests)
    task = asyncio.create_task(releasing, name="idle memory")
    try:
        yield
    finally:
        task.cancel()


async def release_when_idle(
    release: Callable[[], object],
    cpu_s: Callable[[], float],
    requests: Callable[[], RequestActivity],
) -> None:
    """Call `release` after each idle period that follows some work. Runs until it is cancelled."""
    released_s = cpu_s()
    while True:
        before_s = cpu_s()
        earlier_total = requests().total
        await asyncio.sleep(time_to_next_tick_s(PERIOD_S))
        after_s = cpu_s()
        activity = requests()
        is_serving = activity.in_flight > 0 or activity.total - earlier_total > _IDLE_REQUESTS_MAX
        is_idle = not is_serving and after_s - before_s < _IDLE_CPU_S_MAX
        if is_idle and after_s - released_s >= _WORK_CPU_S_MIN:
            release()
            released_s = after_s

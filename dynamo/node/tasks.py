"""Owns the background tasks of a node: limits their number, cancels them, and logs their failures.

`asyncio.TaskGroup` cancels all tasks when one fails. But a node must not stop gossiping because a
handoff failed. So here a failure is logged and counted, and the other tasks continue.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence

from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import DynamoError, Overloaded
from dynamo.node.part import Part

log = logging.getLogger(__name__)

RETRY_S = 1.0
"""Pause after a failed round of a job."""


class Tasks(Part):
    """Background tasks that are cancelled when their owner is closed.

    Attributes:
        failures: number of unexpected exceptions, which are not the store's own errors.
    """

    def __init__(self, *, tasks_max: int) -> None:
        self._tasks_max = tasks_max
        self._tasks: set[asyncio.Task[None]] = set()
        self._closed = False
        self.failures = 0

    def metrics(self) -> Sequence[Metric]:
        return [
            CounterMetric("task_failures", "background jobs that failed", lambda: self.failures)
        ]

    def __len__(self) -> int:
        return len(self._tasks)

    def spawn(self, coroutine: Coroutine[object, object, None], name: str) -> None:
        """Run `coroutine` until it ends, or until `close`.

        Raises:
            Overloaded: too many tasks are running, or this is closed. The coroutine is not started.
        """
        if self._closed or len(self._tasks) >= self._tasks_max:
            coroutine.close()
            raise Overloaded(
                f"too many background tasks: {len(self._tasks)} are running, the limit is"
                f" {self._tasks_max}"
            )
        task = asyncio.get_running_loop().create_task(self._run(coroutine, name), name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        # Python would warn about a coroutine that was cancelled before its start.
        task.add_done_callback(lambda _: coroutine.close())

    def repeat(self, step: Callable[[], Awaitable[None]], name: str) -> None:
        """Run `step` repeatedly, also after failures."""
        self.spawn(self._repeat(step, name), name)

    async def _repeat(self, step: Callable[[], Awaitable[None]], name: str) -> None:
        while True:
            try:
                await step()
            except Exception:
                self.failures += 1
                log.exception("periodic job failed", extra={"task": name})
                await asyncio.sleep(RETRY_S)

    async def _run(self, coroutine: Coroutine[object, object, None], name: str) -> None:
        try:
            await coroutine
        except DynamoError as error:
            log.warning("task ended early", extra={"task": name, "reason": str(error)})
        except Exception:
            self.failures += 1
            log.exception("task failed", extra={"task": name})

    async def close(self) -> None:
        """Cancel all tasks, and wait until they have ended."""
        self._closed = True
        for task in tuple(self._tasks):
            task.cancel()
        while self._tasks:
            await asyncio.wait(self._tasks)


async def wait_for_event(event: asyncio.Event, timeout_s: float) -> None:
    """Wait until an event is set, or the time is up."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()

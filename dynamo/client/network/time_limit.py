"""A time limit that a coroutine can extend, such as one that pings a slow endpoint.

It follows the cancellation protocol of `asyncio.timeout`. Every request enters two limits and
almost none reaches them, so a limit costs only a timer until then.
"""

import asyncio
from collections.abc import Awaitable, Callable


class TimeLimit:
    """A `with` block that is cancelled, and raises `TimeoutError`, when its time is up."""

    def __init__(
        self, limit_s: float, extension: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """`extension` is started after `limit_s`, and the block may run until it returns."""
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("the client must be used inside an asyncio task")
        self._task = task
        self._limit_s = limit_s
        self._extension = extension
        self._has_expired = False
        self._pending: asyncio.TimerHandle | asyncio.Task[None]

    def __enter__(self) -> None:
        self._earlier_cancellations = self._task.cancelling()
        self._pending = self._task.get_loop().call_later(self._limit_s, self._reach_limit)

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._pending.cancel()
        if self._has_expired:
            is_cancelled_by_caller = self._task.uncancel() > self._earlier_cancellations
            if isinstance(error, asyncio.CancelledError) and not is_cancelled_by_caller:
                raise TimeoutError from error

    def _reach_limit(self) -> None:
        if self._extension is None:
            self._expire()
        else:
            self._pending = asyncio.create_task(self._expire_after(self._extension))

    async def _expire_after(self, extension: Callable[[], Awaitable[None]]) -> None:
        await extension()
        self._expire()

    def _expire(self) -> None:
        self._has_expired = True
        self._task.cancel()

"""The background thread of a `SyncClient`, with its event loop and its transport.

Callers share no lock with the thread, and each of their waits has a deadline. So a thread that is
stuck or has died costs an error, and never a hang.
"""

import _thread
import asyncio
import selectors
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Generic, TypeVar

from dynamo.client.errors import NoAnswer, Unreachable
from dynamo.client.network.threads import CrossThreadEvent, start_thread, unpatched_attribute
from dynamo.client.network.transport import Transport

_R = TypeVar("_R")

Work = Callable[[Transport], Awaitable[_R]]

GRACE_S = 2.0
"""How long a caller waits for the background thread after its request's deadline.

This lets it get the request's own, more specific error, which comes less than a second late.
"""

_START_S_MAX = 10.0


def new_fork_safe_loop() -> asyncio.AbstractEventLoop:
    """An event loop that a fork does not disturb."""
    # Uses poll, not epoll: a forked child shares the epoll instance with its parent, and would
    # unregister the parent's sockets when it frees its own copies.
    # Windows has neither poll nor fork. Its default loop is not limited to select's 512 sockets.
    if not hasattr(selectors, "PollSelector"):
        return asyncio.new_event_loop()
    return asyncio.SelectorEventLoop(selectors.PollSelector())


class BackgroundCall(Generic[_R]):
    """One request that a caller hands to the background thread, and waits for.

    Attributes:
        deadline_s: when the caller gives up, by `time.monotonic`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, timeout_s: float, *, is_read: bool) -> None:
        self.deadline_s = time.monotonic() + timeout_s + GRACE_S
        self._loop = loop
        self._is_read = is_read
        self._done = CrossThreadEvent()
        self._task: asyncio.Future[_R] | None = None
        self._is_abandoned = False

    def begin(self, work: Work[_R], transport: Transport) -> "asyncio.Future[_R] | None":
        """Start the work as a task, on the background thread; None if the caller has given up."""
        if not self._is_abandoned:
            self._task = asyncio.ensure_future(work(transport))
            self._task.add_done_callback(lambda _: self._done.set())
        return self._task

    def result(self) -> _R:
        """Wait for the work. Ctrl-C cancels it.

        Raises:
            NoAnswer: the thread has not finished it in time.
        """
        try:
            self._done.wait(max(0.0, self.deadline_s - time.monotonic()))
        finally:
            self._is_abandoned = True
            task = self._task
            if task is not None and not task.done():
                with suppress(RuntimeError):  # the loop is closed
                    self._loop.call_soon_threadsafe(task.cancel)
        if task is None or not task.done() or task.cancelled():
            raise NoAnswer(
                "the client's background thread did not respond in time: the process is"
                " overloaded, or the application server has disabled threads (uWSGI requires"
                " --enable-threads)",
                definite=self._is_read,
            )
        return task.result()


class EventLoopThread:
    """A thread with an event loop and a transport.

    Attributes:
        is_running: whether the thread is up and accepts work.
    """

    def __init__(self, connect: Callable[[], Transport]) -> None:
        """Start the thread. No other greenlet runs meanwhile, so the caller may hold a lock.

        Raises:
            RuntimeError: no thread can be started.
            Unreachable: the thread cannot make its event loop or its transport.
        """
        self.is_running = False
        self._failure = f"timed out after {_START_S_MAX:g} s"
        self._thread_id = 0
        self._stopping = asyncio.Event()
        self._tasks: set[asyncio.Future[Any]] = set()
        self._busy_until_s = 0.0
        self._start_lock = unpatched_attribute(_thread, "allocate_lock")()
        self._start_lock.acquire()
        self._join = start_thread(lambda: self._run(connect), "dynamo-client")
        self._start_lock.acquire(timeout=_START_S_MAX)
        if not self.is_running:
            self._stopping.set()  # in case the thread starts late
            raise Unreachable(f"the client's background thread did not start: {self._failure}")

    def submit(self, work: Work[_R], timeout_s: float, *, is_read: bool) -> BackgroundCall[_R]:
        """Hand over work that ends by itself within `timeout_s`.

        Raises:
            Unreachable: the thread has ended.
        """
        call: BackgroundCall[_R] = BackgroundCall(self._loop, timeout_s, is_read=is_read)
        self._busy_until_s = max(self._busy_until_s, call.deadline_s)
        try:
            self._loop.call_soon_threadsafe(self._begin, call, work)
        except RuntimeError as error:
            raise Unreachable("the client's background thread has exited") from error
        return call

    def wait_for_pending_calls(self) -> None:
        """Wait for the requests in progress, at most until the latest of their deadlines."""

        async def others(_: Transport) -> None:
            if tasks := self._tasks - {asyncio.current_task()}:
                await asyncio.wait(tasks)

        with suppress(NoAnswer, Unreachable):
            self.submit(others, self._busy_until_s - time.monotonic(), is_read=True).result()

    def stop(self) -> None:
        """Close the connections and end the thread, once the work in progress has ended."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._stopping.set)
        # A finalizer may call this in the worker thread, which cannot join itself.
        if unpatched_attribute(_thread, "get_ident")() != self._thread_id:
            self._join(GRACE_S)

    def _run(self, connect: Callable[[], Transport]) -> None:
        self._thread_id = unpatched_attribute(_thread, "get_ident")()
        try:
            # Create the loop in this thread: gevent ties sockets and selectors to their creator.
            with asyncio.Runner(loop_factory=new_fork_safe_loop) as runner:
                self._loop = runner.get_loop()
                runner.run(self._serve(connect))
        except Exception as error:
            if self.is_running:
                raise
            self._failure = str(error)
            self._start_lock.release()
        finally:
            self.is_running = False

    async def _serve(self, connect: Callable[[], Transport]) -> None:
        self._transport = connect()
        self.is_running = True
        self._start_lock.release()
        await self._stopping.wait()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._transport.close()  # no `finally`: a forked child could run it, too

    def _begin(self, call: BackgroundCall[_R], work: Work[_R]) -> None:
        if (task := call.begin(work, self._transport)) is not None:
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

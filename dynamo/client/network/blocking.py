"""Connections that block their caller, so that `SyncClient` can run the code of `Client`.

A coroutine that never suspends needs no event loop: one `send` runs it to its end. With these
connections no coroutine of the client suspends, because each wait blocks the calling thread while a
background thread does the network IO. So resolvers, loaders and other callbacks run in the caller's
thread, outside any event loop, and may use its database connection or this client.
"""

import _thread
import asyncio
import os
import sys
import time
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from concurrent.futures import Future
from typing import TypeVar

from dynamo.client.answers import HttpAnswer
from dynamo.client.errors import Unreachable
from dynamo.client.network.threads import unpatched_attribute
from dynamo.client.network.transport import Transport
from dynamo.client.network.worker import BackgroundCall, EventLoopThread, Work, new_fork_safe_loop
from dynamo.client.requests import ClientRequest, checked_timeout_s
from dynamo.errors import BadRequest

_R = TypeVar("_R")


def run_blocking(work: Awaitable[_R]) -> _R:
    """Run a coroutine without an event loop. It may await only `BlockingConnections`."""
    steps = work.__await__()
    try:
        next(steps)
    except StopIteration as end:
        result: _R = end.value
        return result
    steps.close()
    raise BadRequest("SyncClient cannot wait for a coroutine: pass a plain function, or use Client")


def iterate_blocking(items: AsyncIterator[_R]) -> Iterator[_R]:
    """Make an async iterator synchronous. It may await only `BlockingConnections`."""
    try:
        while True:
            yield run_blocking(anext(items))
    except StopAsyncIteration:
        return
    finally:
        if isinstance(items, AsyncGenerator):
            run_blocking(items.aclose())


class BlockingConnections:
    """Connections for all threads of a process. They open at the first request, also after `close`.

    A forked process starts its own background thread, and never touches its parent's connections.
    """

    def __init__(self, connect: Callable[[], Transport]) -> None:
        self._connect = connect
        self._by_pid: dict[int, _ProcessState] = {}
        # Stop the background thread when this object is garbage collected. But not at interpreter
        # exit, so that the application's `atexit` functions can still use the client.
        weakref.finalize(self, _stop_own_worker, self._by_pid).atexit = False

    def __reduce__(self) -> tuple[object, ...]:
        """A copy opens its own connections."""
        return type(self), (self._connect,)

    def enter(self) -> None:
        process = self._process_state()
        with process.lock:
            process.users += 1

    async def leave(self) -> None:
        process = self._process_state()
        with process.lock:
            # Never below 0: a forked child may exit a `with` block that its parent entered.
            process.users = users = max(0, process.users - 1)
        if users == 0:
            process.close()

    async def close(self) -> None:
        self._process_state().close()

    def lifetime(self) -> object:
        return self._process_state().lifetime

    async def exchange(self, request: ClientRequest, timeout_s: float) -> HttpAnswer:
        def work(transport: Transport) -> Awaitable[HttpAnswer]:
            return transport.exchange(request, timeout_s)

        try:
            _, call = self._process_state().start(work, timeout_s, is_read=request.is_read)
        except _NoThread:
            if asyncio._get_running_loop() is not None:
                raise
        else:
            return call.result()
        with asyncio.Runner(loop_factory=new_fork_safe_loop) as runner:
            return runner.run(self._run_without_worker(work))

    async def stream(
        self, request: ClientRequest, timeout_s: float
    ) -> AsyncGenerator[HttpAnswer, None]:
        async def opened(transport: Transport) -> AsyncIterator[HttpAnswer]:
            return transport.stream(request, timeout_s)

        process = self._process_state()
        worker, opening = process.start(opened, timeout_s, is_read=True)
        chunks = opening.result()
        while chunk := process.resume(worker, lambda _: anext(chunks, None), timeout_s).result():
            yield chunk

    async def wait(self, future: Future[_R], timeout_s: float) -> _R:
        return future.result(timeout_s)

    async def sleep(self, pause_s: float) -> None:
        time.sleep(pause_s)  # noqa: ASYNC251 - these connections block their caller

    async def gather(self, calls: Iterable[Awaitable[_R]]) -> list[_R]:
        return [await call for call in calls]

    async def _run_without_worker(self, work: Work[_R]) -> _R:
        """Do `work` without the background thread, on connections of its own."""
        transport = self._connect()
        try:
            return await work(transport)
        finally:
            await transport.close()

    def _process_state(self) -> "_ProcessState":
        pid = os.getpid()
        return self._by_pid.get(pid) or self._by_pid.setdefault(pid, _ProcessState(self._connect))


def _stop_own_worker(by_pid: "dict[int, _ProcessState]") -> None:
    if (process := by_pid.get(os.getpid())) and (worker := process.take_worker()):
        worker.stop()


class _NoThread(Unreachable):
    """No thread can be started, as in an `atexit` function of Python 3.12."""


class _ProcessState:
    """One process's background thread, its count of `with` blocks, and the lock for both.

    A forked child makes its own, since the inherited lock may have been held during the fork.
    """

    def __init__(self, connect: Callable[[], Transport]) -> None:
        # Reentrant, because a signal handler or a `__del__` may use the client.
        self.lock = unpatched_attribute(_thread, "RLock")()
        self.users = 0
        self.lifetime = object()
        self._connect = connect
        self._worker: EventLoopThread | None = None

    def start(
        self, work: Work[_R], timeout_s: float, *, is_read: bool
    ) -> tuple[EventLoopThread, BackgroundCall[_R]]:
        _require_threads()
        checked_timeout_s(timeout_s)
        with self.lock:
            if self._worker is None or not self._worker.is_running:
                try:
                    self._worker = EventLoopThread(self._connect)
                except RuntimeError as error:
                    raise _NoThread(
                        f"cannot start the client's background thread: {error}"
                    ) from error
            return self._worker, self._worker.submit(work, timeout_s, is_read=is_read)

    def resume(
        self, worker: EventLoopThread, work: Work[_R], timeout_s: float
    ) -> BackgroundCall[_R]:
        _require_threads()
        with self.lock:
            if worker is not self._worker:
                raise Unreachable("the client was closed, or the process forked, during a listing")
            return worker.submit(work, timeout_s, is_read=True)

    def take_worker(self) -> EventLoopThread | None:
        with self.lock:
            worker = self._worker
            self._worker = None
        return worker

    def close(self) -> None:
        self.lifetime = object()
        if not sys.is_finalizing() and (worker := self.take_worker()):
            try:
                worker.wait_for_pending_calls()
            finally:
                worker.stop()


def _require_threads() -> None:
    if sys.is_finalizing():
        raise Unreachable(
            "nothing was sent, because Python is shutting down: make the request in an `atexit`"
            " function, not in `__del__`"
        )

"""Connections that block their caller, so that `SyncClient` can run the code of `Client`.

A coroutine that never suspends needs no event loop: one `send` runs it to its end. With these
connections no coroutine of the client suspends, because each wait blocks the calling thread while a
background thread does the network IO. So resolvers, loaders and other callbacks run in the caller's
thread, outside any event loop, and may use its database connection or this client.
"""

import asyncio
import os
import selectors
import threading
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import Future
from typing import TypeVar

from dynamo.client.answers import Answer
from dynamo.client.errors import Unreachable
from dynamo.client.network.transport import Transport
from dynamo.client.requests import Request
from dynamo.errors import BadRequest

_R = TypeVar("_R")


def finish(work: Awaitable[_R]) -> _R:
    """The result of a coroutine that waits only for `BlockingConnections`."""
    steps = work.__await__()
    try:
        next(steps)
    except StopIteration as end:
        result: _R = end.value
        return result
    steps.close()
    raise BadRequest("SyncClient cannot wait for a coroutine: pass a plain function, or use Client")


def iterate(items: AsyncIterator[_R]) -> Iterator[_R]:
    """The items of an iterator that waits only for `BlockingConnections`."""
    while True:
        try:
            yield finish(anext(items))
        except StopAsyncIteration:
            return


class BlockingConnections:
    """Connections for all threads of a process. They open at the first request, also after `close`.

    A forked process starts a thread of its own, and leaves what it inherited alone.
    """

    def __init__(self, connect: Callable[[], Transport]) -> None:
        self._connect = connect
        self._by_pid: dict[int, _Process] = {}
        weakref.finalize(self, _close_own, self._by_pid)  # also runs when the interpreter exits

    def enter(self) -> None:
        process = self._process()
        with process.lock:
            process.users += 1

    async def leave(self) -> None:
        process = self._process()
        with process.lock:
            process.users = users = max(
                0, process.users - 1
            )  # a child may leave its parent's block
        if users == 0:
            process.close()

    async def close(self) -> None:
        self._process().close()

    async def exchange(self, request: Request, timeout_s: float) -> Answer:
        _, answer = self._process().start(lambda transport: transport.exchange(request, timeout_s))
        return _result(answer)

    async def stream(self, request: Request, timeout_s: float) -> AsyncIterator[bytes]:
        async def opened(transport: Transport) -> AsyncIterator[bytes]:
            return transport.stream(request, timeout_s)

        process = self._process()
        worker, opening = process.start(opened)
        chunks = _result(opening)
        while chunk := _result(process.resume(worker, lambda _: anext(chunks, b""))):
            yield chunk

    async def wait(self, future: Future[_R], timeout_s: float) -> _R:
        return future.result(timeout_s)

    def _process(self) -> "_Process":
        pid = os.getpid()
        return self._by_pid.get(pid) or self._by_pid.setdefault(pid, _Process(self._connect))


def _result(future: Future[_R]) -> _R:
    """Wait for a request, which has a deadline of its own. Ctrl-C cancels it."""
    try:
        return future.result()
    finally:
        future.cancel()


def _close_own(by_pid: "dict[int, _Process]") -> None:
    if process := by_pid.get(os.getpid()):
        process.close()


class _Process:
    """What the threads of one process share. A fork may copy the lock while it is held."""

    def __init__(self, connect: Callable[[], Transport]) -> None:
        self.lock = threading.Lock()
        self.users = 0
        self._connect = connect
        self._worker: _Worker | None = None

    def start(self, work: Callable[[Transport], Awaitable[_R]]) -> "tuple[_Worker, Future[_R]]":
        with self.lock:
            worker = self._worker = self._worker or _Worker(self._connect)
            return worker, worker.submit(work)

    def resume(self, worker: "_Worker", work: Callable[[Transport], Awaitable[_R]]) -> Future[_R]:
        with self.lock:
            if worker is not self._worker:
                raise Unreachable("the client was closed, or forked, during a listing")
            return worker.submit(work)

    def close(self) -> None:
        with self.lock:
            worker, self._worker = self._worker, None
        if worker is not None:
            worker.stop()


class _Worker:
    """A thread with an event loop and a transport."""

    def __init__(self, connect: Callable[[], Transport]) -> None:
        # Not epoll: a forked child shares that with its parent, and would unregister the parent's
        # sockets when it frees its copies of them.
        self._loop = asyncio.SelectorEventLoop(selectors.PollSelector())
        self._stopping = asyncio.Event()
        self._requests: set[asyncio.Task[object]] = set()
        self._serving = self._loop.create_task(self._serve(connect))  # runs before any request
        self._thread = threading.Thread(target=self._run, name="dynamo-client", daemon=True)
        self._thread.start()

    def submit(self, work: Callable[[Transport], Awaitable[_R]]) -> Future[_R]:
        return asyncio.run_coroutine_threadsafe(self._request(work), self._loop)

    def stop(self) -> None:
        """Let the requests in progress finish, then close the connections and end the thread."""
        self._loop.call_soon_threadsafe(self._stopping.set)
        if threading.current_thread() is not self._thread:  # garbage is collected in any thread
            self._thread.join()

    def _run(self) -> None:
        self._loop.run_until_complete(self._serving)
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        self._loop.close()

    async def _serve(self, connect: Callable[[], Transport]) -> None:
        self._transport = connect()
        await self._stopping.wait()
        await asyncio.gather(*self._requests, return_exceptions=True)
        await self._transport.close()

    async def _request(self, work: Callable[[Transport], Awaitable[_R]]) -> _R:
        task = asyncio.current_task()
        assert task is not None
        self._requests.add(task)
        try:
            return await work(self._transport)
        finally:
            self._requests.discard(task)

"""A simulated process, which can be paused, resumed and killed like a real one.

All of a node's tasks, callbacks and timers carry its process in their context. A pause holds back
its callbacks while time passes, as SIGSTOP does. A kill holds them back forever: as after SIGKILL,
no `finally` block runs and no last message is sent. The held callbacks run only at the very end,
after the trace is closed, so that Python can clean up.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from typing import Any, Self, TypeVar

T = TypeVar("T")

_current: ContextVar["Process | None"] = ContextVar("process", default=None)


class ProcessDied(Exception):
    """The process was killed before the call returned."""


class ProcessLoop(asyncio.BaseEventLoop):
    """The event loop interface that processes need. `VirtualLoop` in `loop.py` implements it.

    Attributes:
        held: processes that are frozen or killed.
        next_number: numbers tasks and futures in creation order.
    """

    held: list["Process"]
    next_number: Callable[[], int]

    def enqueue_callbacks(self, handles: list[asyncio.Handle]) -> None:
        """Run these callbacks next, in this order."""
        self._ready.extend(handles)  # type: ignore[attr-defined]

    def postpone_timer(self, timer: asyncio.TimerHandle, by_s: float) -> None:
        """Reschedule a timer that was due but has not run, for `by_s` after its old time."""
        raise NotImplementedError


class Process:
    """Everything that runs on behalf of one node between its start and its end.

    Attributes:
        name: the node's name.
        context: callbacks run in it belong to this process.
        alive: False once the process has been killed.
        is_paused: none of its callbacks may run now.
    """

    def __init__(self, loop: ProcessLoop, name: str) -> None:
        self.name = name
        self.context = copy_context()
        self.context.run(_current.set, self)
        self.alive = True
        self.is_paused = False
        self._loop = loop
        self._parked: list[asyncio.Handle] = []
        self._callers: dict[asyncio.Task[Any], asyncio.Future[Any]] = {}
        self._dead: list[asyncio.Task[Any]] = []

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a task that belongs to this process."""
        return self._loop.create_task(work, context=self.context.copy())

    @contextmanager
    def adopt_current_task(self) -> Iterator[None]:
        """Inside the block, the running task pauses with this process, as do those it starts."""
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    async def call(self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` in this process for a caller outside it.

        If the caller is cancelled, it stops waiting, but `work` keeps running.

        Raises:
            ProcessDied: the process was killed before `work` finished. It may have had effects.
        """
        if not self.alive:
            work.close()
            raise ProcessDied(self.name)
        answer: asyncio.Future[T] = self._loop.create_future()
        task = self.spawn(work)
        self._callers[task] = answer
        task.add_done_callback(self._answer)
        return await answer

    def pause(self) -> None:
        """Hold back all callbacks and timers of this process until `resume`."""
        self.is_paused = True
        self._loop.held.append(self)

    def resume(self) -> None:
        """End the pause. The callbacks that were held back run next, in order."""
        if self.is_paused:
            self.is_paused = False
            self._loop.held.remove(self)
            self._loop.enqueue_callbacks(self._parked)
            self._parked = []

    def postpone_timers(self, by_s: float) -> None:
        """Delay the timers that became due in this pause by `by_s`, as if time had stood still."""
        timers = [handle for handle in self._parked if isinstance(handle, asyncio.TimerHandle)]
        self._parked = [
            handle for handle in self._parked if not isinstance(handle, asyncio.TimerHandle)
        ]
        for timer in timers:
            if not timer.cancelled():
                self._loop.postpone_timer(timer, by_s)

    def kill(self) -> None:
        """Stop this process permanently. Callers that are waiting in `call` get `ProcessDied`."""
        self.alive = False
        if not self.is_paused:
            self.pause()
        # Keep the tasks, or the garbage collector would close them and run their `finally` blocks.
        self._dead = [
            task for task in asyncio.all_tasks(self._loop) if process_of_task(task) is self
        ]
        for answer in self._callers.values():
            if not answer.done():
                answer.set_exception(ProcessDied(self.name))
        self._callers.clear()

    def defer_callback(self, handle: asyncio.Handle) -> None:
        """Hold back a callback that became due while this process is paused or dead."""
        self._parked.append(handle)

    def _answer(self, task: asyncio.Task[Any]) -> None:
        answer = self._callers.pop(task, None)
        if task.cancelled():
            if answer is not None and not answer.done():
                answer.cancel()
            return
        error = task.exception()
        if answer is None or answer.done():
            return
        if error is None:
            answer.set_result(task.result())
        else:
            answer.set_exception(error)


class NumberedTask(asyncio.Task[Any]):
    """A task that knows its simulated process, and whose hash is its creation number.

    A set of tasks therefore iterates in the same order in every run, including the sets inside
    asyncio (`asyncio.wait`, `TaskGroup`).
    """

    __slots__ = ("number", "process")

    number: int
    process: Process | None

    def __new__(cls, *_: object, loop: ProcessLoop, context: Context | None, **__: object) -> Self:
        task = super().__new__(cls)
        task.number = loop.next_number()
        task.process = process_of_context(context)
        return task

    def __hash__(self) -> int:
        return self.number


class NumberedFuture(asyncio.Future[Any]):
    """A future whose hash is its creation number, so that sets of futures iterate reproducibly."""

    __slots__ = ("number",)

    number: int

    def __hash__(self) -> int:
        return self.number


def process_of_task(task: asyncio.Task[Any]) -> Process | None:
    """The process that a task belongs to; None if it belongs to the simulation itself."""
    return task.process if isinstance(task, NumberedTask) else None


def process_of_context(context: Context | None) -> Process | None:
    """The process that a context belongs to, or the current process if `context` is None."""
    return _current.get() if context is None else context.get(_current)

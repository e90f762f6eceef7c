"""Runs the functions given to `under_faults` on real threads and tasks, and can kill them.

Python cannot kill a thread, and cancelling a task runs its `finally` blocks. Instead, a killed
caller is prevented from ever running again: a thread blocks in its profile function, and the loop
drops a task's callbacks.
"""

import asyncio
import os
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from queue import Empty, SimpleQueue
from typing import Any, Final

from chaos.errors import SettingError
from chaos.system.processes import kill_processes, list_children
from chaos.testing.runs.failures import find_application_line, walk_coroutine, walk_stack
from chaos.testing.runs.forks import read_real_clock_s
from chaos.testing.runs.stage import gather_callers

_OTHERS_S_MAX: Final = 10.0
"""After one function has raised, how long to wait for each of the others before re-raising."""

_death: Final[ContextVar[threading.Event | None]] = ContextVar("death", default=None)
"""In the tasks of `under_faults`: the event that is set when they are killed."""


class KillableLoop(asyncio.SelectorEventLoop):
    """An ordinary event loop, except that killed tasks do not run.

    Attributes:
        dropped: the killed tasks' callbacks. They are kept, or the garbage collector would close
            the tasks and run their `finally` blocks.
    """

    def __init__(self) -> None:
        super().__init__()
        self.dropped: list[asyncio.Handle] = []

    def time(self) -> float:
        return read_real_clock_s()

    def call_soon(
        self, callback: Callable[..., object], *args: object, context: Context | None = None
    ) -> asyncio.Handle:
        # From Python 3.15, a transport runs in the context of the task that opened it. It must
        # outlive that task, or the test could not close a shared connection pool.
        is_transport = isinstance(getattr(callback, "__self__", None), asyncio.BaseTransport)
        if context and (death := context.get(_death)) and death.is_set() and not is_transport:
            self.dropped.append(asyncio.Handle(callback, args, self, context))
            return self.dropped[-1]
        return super().call_soon(callback, *args, context=context)


class RealCallers:
    """Runs the functions or coroutines passed to `under_faults`, in a test on real time.

    A kill ends all of them, as if they were one process.

    Attributes:
        has_killed: a caller has been killed.
    """

    def __init__(self, *, are_mortal: bool) -> None:
        """With `are_mortal`, callers may be killed, so they never use the test's thread or task."""
        self.has_killed = False
        self._are_mortal = are_mortal
        self._coroutines: Sequence[Awaitable[Any]] = ()
        self._threads: set[int] = set()
        self._dead_threads: set[int] = set()
        self._older_children: set[int] = set()
        self._report_death: Callable[[], object] | None = None
        self._count_running: Callable[[], int] = lambda: 0

    def call_functions(
        self, work: Sequence[Callable[[], Any]], wait_for_turn: Callable[[], object]
    ) -> list[Any]:
        """Call the functions concurrently. Each starts once the earlier ones block or end."""
        __tracebackhide__ = True
        if len(work) == 1 and not self._are_mortal:
            with self._track(threading.enumerate, is_inline=True):
                return [work[0]()]  # in this thread, which has the test's database connections
        results: list[Any] = [None] * len(work)
        ends = SimpleQueue[BaseException | bool]()  # an error, or whether the caller was killed

        def call(number: int) -> None:
            __tracebackhide__ = True
            self._threads.add(threading.get_ident())
            try:
                results[number] = work[number]()
                ends.put(False)
            except BaseException as error:
                ends.put(error)
            self._threads.discard(threading.get_ident())

        with self._track(threading.enumerate), self._expose_to_kill(lambda: ends.put(True)):
            for number in range(len(work)):
                if self._report_death:
                    threading.Thread(
                        None, copy_context().run, args=(call, number), daemon=True
                    ).start()
                    wait_for_turn()
            _wait_for_ends(ends, len(work))
        return results

    async def await_coroutines(self, work: Sequence[Awaitable[Any]]) -> list[Any]:
        """Await the coroutines concurrently."""
        __tracebackhide__ = True
        self._coroutines = work
        loop = asyncio.get_running_loop()
        is_inline = len(work) == 1 and not self._are_mortal
        with self._track(
            lambda: [*asyncio.all_tasks(loop), *threading.enumerate()], is_inline=is_inline
        ):
            return [await work[0]] if is_inline else await self._await_tasks(work)

    async def _await_tasks(self, work: Sequence[Awaitable[Any]]) -> list[Any]:
        __tracebackhide__ = True
        loop = asyncio.get_running_loop()
        death = threading.Event()
        outside = copy_context()
        if self._are_mortal and not isinstance(loop, KillableLoop):
            raise SettingError("kill-caller requires synchronous functions or an `async def` test")
        token = _death.set(death)
        tasks = list(map(asyncio.ensure_future, work))
        died = loop.create_future()
        _death.reset(token)

        def report_death() -> None:
            death.set()
            loop.call_soon_threadsafe(died.set_result, None, context=outside)

        with self._expose_to_kill(report_death):
            return await gather_callers([(task, died) for task in tasks])

    @contextmanager
    def _track(
        self, list_running: Callable[[], Sequence[object]], *, is_inline: bool = False
    ) -> Iterator[None]:
        """Count the threads or tasks started in the block, plus the block if `is_inline`."""
        older = set(list_running())
        self._older_children = set(list_children(os.getpid()))
        self._count_running = lambda: len(set(list_running()) - older) + (1 if is_inline else 0)
        try:
            yield
        finally:
            self._count_running = lambda: 0

    @contextmanager
    def _expose_to_kill(self, report_death: Callable[[], object]) -> Iterator[None]:
        """Let `kill` stop the threads and child processes that are started inside the block."""
        profile = threading.getprofile()
        self._report_death = report_death
        if self._are_mortal:
            threading.setprofile(self._block_if_dead)
        try:
            yield
        finally:
            self._report_death = None
            threading.setprofile(profile)

    def _block_if_dead(self, *_: object) -> None:
        if threading.get_ident() in self._dead_threads:
            threading.Event().wait()

    # -- called by the gateway from another thread, while all callers are blocked ----------------

    def are_several_running(self) -> bool:
        """Whether `under_faults` may be running several callers. A process may contain several."""
        running = self._count_running()
        return running > 1 or bool(
            running and set(list_children(os.getpid())) - self._older_children
        )

    def kill(self) -> bool:
        """Kill the threads, tasks and processes of `under_faults`. False if that is impossible.

        Idle threads and those of libraries survive, since the rest of the test may need them.
        """
        report_death = self._report_death
        self._report_death = None
        if report_death is None or not self._are_mortal:
            return False
        stacks = sys._current_frames().items()
        busy = {thread for thread, frame in stacks if find_application_line(walk_stack(frame))}
        self._dead_threads |= busy | self._threads
        kill_processes(set(list_children(os.getpid())) - self._older_children)
        self.has_killed = True
        report_death()
        return True

    def find_sending_line(self) -> str:
        """The application line that is blocked on a socket; "" unless there is exactly one."""
        frames = [
            frame
            for thread, frame in sys._current_frames().items()
            if thread not in self._dead_threads
        ]
        in_io = [frame for frame in frames if frame.f_code.co_filename != threading.__file__]
        for stacks in (
            map(walk_stack, in_io),
            map(walk_stack, frames),  # a client may have a thread of its own, as `SyncClient` does
            map(walk_coroutine, self._coroutines),
        ):
            own = (
                stack for stack in map(list, stacks) if not any(map(_is_waiting_for_work, stack))
            )
            if lines := set(map(find_application_line, own)) - {""}:
                return "" if len(lines) > 1 else lines.pop()
        return ""


def _is_waiting_for_work(frame: Any) -> bool:  # noqa: ANN401
    return frame.f_code is _wait_for_ends.__code__ or frame.f_code.co_name == "wait_for_turn"


def _wait_for_ends(ends: SimpleQueue[BaseException | bool], count: int) -> None:
    __tracebackhide__ = True
    error = None
    with suppress(Empty):
        for _ in range(count):
            if (end := ends.get(timeout=_OTHERS_S_MAX if error else None)) is True:
                break
            error = error or end
    if error:
        raise error

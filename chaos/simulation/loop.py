"""An asyncio event loop that runs on virtual time, isolated from real IO.

When no callback is ready, the clock jumps to the next timer, so an hour of heartbeats takes
seconds. If every task is waiting and there is no timer, the loop reports a deadlock immediately
instead of hanging. trio's autojump clock and FoundationDB's simulator do the same.

Execution order is deterministic. Ready callbacks run in FIFO order, and timers by due time and then
by creation order. Tasks and futures hash by creation order, so that sets of them iterate the same
way in every run. Automatic garbage collection is disabled, because it runs finalizers at
unpredictable times.
"""

import asyncio
import gc
import heapq
import inspect
import logging
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import Context
from itertools import count
from typing import Any, NoReturn, TypeVar, TypeVarTuple, Unpack

from chaos.simulation.io_guard import IoGuard, forbid_real_io
from chaos.simulation.process import (
    NumberedFuture,
    NumberedTask,
    Process,
    ProcessLoop,
    process_of_context,
    process_of_task,
)

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

# A protocol step takes a handful of callbacks. This many at one virtual instant is an endless loop.
CALLBACKS_PER_INSTANT_MAX = 1_000_000
# The garbage collector runs after this many callbacks, hence at the same point in every run.
CALLBACKS_PER_COLLECTION = 500_000
# How much virtual time the tasks that are cancelled at the end may take to finish.
BURIAL_S_MAX = 600.0

_CREATE_TASK_SIGNATURE = inspect.signature(asyncio.BaseEventLoop.create_task)


class SimulationStuck(Exception):
    """The simulation deadlocked, stopped advancing in time, or exceeded its time limit."""


class VirtualLoop(ProcessLoop):
    """A deterministic event loop whose clock jumps to the next timer when nothing is ready.

    Attributes:
        errors: the errors that reached the loop's exception handler. Any such error fails the
            simulation.
        application_processes: the simulated processes that run an application, and not a node.
        seal: the guard that blocks real IO, and records each attempt.
        limit_s: the time after which the simulation counts as stuck.
        is_shutting_down: the simulation has ended, and its remaining tasks are being cancelled.
    """

    _ready: deque[asyncio.Handle]
    _stopping: bool
    _debug: bool
    _task_factory: object
    _check_callback: Callable[[object, str], None]

    def __init__(self, seal: IoGuard, *, limit_s: float) -> None:
        super().__init__()
        self.errors: list[dict[str, Any]] = []
        self.held: list[Process] = []
        self.application_processes: set[Process] = set()
        self.seal = seal
        self.is_shutting_down = False
        self.next_number = count(1).__next__
        self.limit_s = limit_s
        self._thread = threading.get_ident()
        self._now_s = 0.0
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._timers_cancelled = 0
        self._callbacks = 0
        self._callbacks_at_jump = 0
        self.set_exception_handler(lambda _, context: self.errors.append(context))
        self.set_debug(False)  # regardless of the environment

    def set_debug(self, enabled: bool) -> None:
        super().set_debug(enabled)
        # Every handle and future calls `get_debug`, so make it a C method, which is faster.
        self.get_debug = bool(enabled).__bool__  # type: ignore[method-assign]

    # -- time ------------------------------------------------------------------------------------

    def time(self) -> float:
        return self._now_s

    @property
    def callbacks_run(self) -> int:
        """How many callbacks have run, which measures the cost of a simulation."""
        return self._callbacks

    def call_at(
        self,
        when: float,
        callback: Callable[[Unpack[Ts]], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """Like asyncio's `call_at`, but timers with the same due time run in creation order."""
        if self._debug:
            self._check_callback(callback, "call_at")
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        timer._scheduled = True  # type: ignore[attr-defined]
        heapq.heappush(self._timers, (when, self.next_number(), timer))
        return timer

    def postpone_timer(self, timer: asyncio.TimerHandle, by_s: float) -> None:
        timer._when += by_s  # type: ignore[attr-defined]
        timer._scheduled = True  # type: ignore[attr-defined]
        heapq.heappush(self._timers, (timer.when(), self.next_number(), timer))

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        if not handle._scheduled:  # type: ignore[attr-defined]
            return
        self._timers_cancelled += 1
        if self._timers_cancelled > 1000 and self._timers_cancelled * 2 > len(self._timers):
            self._timers[:] = [entry for entry in self._timers if not entry[2].cancelled()]
            heapq.heapify(self._timers)
            self._timers_cancelled = 0

    # -- running ---------------------------------------------------------------------------------

    def call_soon(
        self,
        callback: Callable[[Unpack[Ts]], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> asyncio.Handle:
        """Like asyncio's `call_soon`, with its helper calls inlined."""
        if self._debug:
            self._check_callback(callback, "call_soon")
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def _run_once(self) -> None:
        ready = self._ready
        held = self.held
        timers = self._timers
        if not ready and not self._stopping:
            self._jump()
        if self._callbacks - self._callbacks_at_jump > CALLBACKS_PER_INSTANT_MAX:
            raise SimulationStuck(
                f"livelock: simulated time is not advancing at {self._now_s} s:\n{self._waiting()}"
            )
        while timers and timers[0][0] <= self._now_s:
            timer = heapq.heappop(timers)[2]
            timer._scheduled = False  # type: ignore[attr-defined]
            if timer._cancelled:
                self._timers_cancelled -= 1
            else:
                ready.append(timer)
        for _ in range(len(ready)):
            handle = ready.popleft()
            if handle._cancelled:
                continue
            if held:
                process = process_of_context(handle._context)  # type: ignore[attr-defined]
                if process is not None and process.is_paused:
                    process.defer_callback(handle)
                    continue
            self._callbacks += 1
            handle._run()
            if self._callbacks % CALLBACKS_PER_COLLECTION == 0:
                gc.collect()

    def _jump(self) -> None:
        """Move the clock to the next timer, unless that timer is due already."""
        timers = self._timers
        while timers and timers[0][2]._cancelled:
            heapq.heappop(timers)
            self._timers_cancelled -= 1
        if not timers:
            raise SimulationStuck(
                f"deadlock: all tasks are blocked and no timer is pending:\n{self._waiting()}"
            )
        when_s = timers[0][0]
        if when_s > self.limit_s:
            raise SimulationStuck(
                f"simulation did not finish within {self.limit_s} s:\n{self._waiting()}"
            )
        if when_s > self._now_s:
            self._now_s = when_s
            self._callbacks_at_jump = self._callbacks

    def _waiting(self) -> str:
        lines = []
        for task in self._tasks():
            frames = task.get_stack(limit=1)
            where = f"{frames[0].f_code.co_filename}:{frames[0].f_lineno}" if frames else "?"
            process = process_of_task(task)
            name = getattr(task.get_coro(), "__qualname__", "?")
            lines.append(f"  {process.name if process else '-'} {name} at {where}")
        return "\n".join(lines)

    # -- tasks and futures -----------------------------------------------------------------------

    def create_task(  # type: ignore[override]
        self,
        coro: Coroutine[Any, Any, T],
        **options: Any,  # noqa: ANN401  those of `asyncio.Task` in the running Python
    ) -> asyncio.Task[T]:
        """Like asyncio's `create_task`, but a task factory is not used for the nodes' tasks.

        Real nodes would run in other processes, out of reach of the application's factory.
        """
        if "eager_start" in options:  # some Pythons accept it in `Task`, but not in `create_task`
            _CREATE_TASK_SIGNATURE.bind(self, coro, **options)
        if self._task_factory is not None:
            process = process_of_context(options.get("context"))
            if process is None or process in self.application_processes:
                return self._create_task_by_factory(coro, options)
        options.setdefault("context", None)
        task: asyncio.Task[T] = NumberedTask(coro, loop=self, **options)
        return task

    def _create_task_by_factory(
        self, coro: Coroutine[Any, Any, T], options: dict[str, Any]
    ) -> asyncio.Task[T]:
        if sys.version_info >= (3, 12) and self._task_factory is asyncio.eager_task_factory:
            factory = asyncio.create_eager_task_factory(NumberedTask)  # a `Task` hashes by address
            return factory(self, coro, **{"context": None, **options})
        return super().create_task(coro, **options)

    def create_future(self) -> asyncio.Future[Any]:
        future = NumberedFuture(loop=self)
        future.number = self.next_number()
        return future

    def call_soon_threadsafe(
        self,
        callback: Callable[[Unpack[Ts]], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> asyncio.Handle:
        """Like `call_soon`, but calls from any thread other than the loop's are rejected.

        Raises:
            RealIoError: it was called from another thread.
        """
        if threading.get_ident() != self._thread:
            raise self.seal.record_violation("call_soon_threadsafe from another thread")
        return self.call_soon(callback, *args, context=context)

    def _tasks(self) -> list[asyncio.Task[Any]]:
        return sorted(asyncio.all_tasks(self), key=hash)

    # -- shutdown --------------------------------------------------------------------------------

    def cancel_remaining_tasks(self) -> None:
        """Cancel the remaining tasks and wait for them. Their errors are ignored.

        Killed processes are resumed so that their tasks can end, and may find their disks closed.
        """
        self.is_shutting_down = True
        self.set_exception_handler(lambda _, __: None)
        for process in list(self.held):
            process.resume()
        self.limit_s = self._now_s + BURIAL_S_MAX
        self._callbacks_at_jump = self._callbacks
        if self._cancel_until_no_task_remains():
            self.run_until_complete(self.shutdown_asyncgens())
            self._cancel_until_no_task_remains()  # pending callbacks may have created more

    def _cancel_until_no_task_remains(self) -> bool:
        """Return false if some tasks had to be abandoned."""
        while tasks := self._tasks():
            for task in tasks:
                task.cancel()
            try:
                self.run_until_complete(asyncio.wait(tasks, timeout=BURIAL_S_MAX / 4))
            except SimulationStuck:
                for task in self._tasks():
                    task._log_destroy_pending = False  # type: ignore[attr-defined]
                return False
        return True

    def raise_unhandled_error(self) -> None:
        """Raise if an error has reached the loop's exception handler.

        Raises:
            AssertionError: an exception that no one retrieved, or a callback that failed.
        """
        for context in self.errors:
            message = f"unhandled error in the simulation: {context.get('message')}"
            raise AssertionError(message) from context.get("exception")


def simulate(
    main: Callable[[VirtualLoop], Coroutine[Any, Any, T]], *, limit_s: float = 3600.0
) -> T:
    """Run `main` on virtual time, isolated from real IO, and return its result.

    :param limit_s: virtual time after which the simulation counts as stuck.

    Raises:
        SimulationStuck: all tasks wait and no timer is set, or the limit passed.
        RealIoError: the simulated code tried to use a real clock, socket or other resource.
        AssertionError: the simulated code raised an exception that was never retrieved.
    """
    with disable_garbage_collector(), forbid_real_io() as seal:
        loop = VirtualLoop(seal, limit_s=limit_s)
        try:
            result = loop.run_until_complete(main(loop))
            gc.collect()  # a task reports an unretrieved exception when it is collected
        finally:
            shut_down(loop)
    seal.raise_first_violation()
    loop.raise_unhandled_error()
    return result


def shut_down(loop: VirtualLoop) -> None:
    """Cancel the remaining tasks with logging disabled, and close the loop."""
    level = logging.root.manager.disable
    logging.disable()
    try:
        loop.cancel_remaining_tasks()
    finally:
        logging.disable(level)
    loop.close()


THAW_EVERY = 500
"""After this many simulations, `gc.unfreeze` lets the collector scan all objects again. In a
process in which pytest has loaded all tests, that takes most of a second."""

_simulations = count(1)


@contextmanager
def disable_garbage_collector() -> Iterator[None]:
    """Inside the block, the garbage collector runs only where the loop calls it."""
    was_on = gc.isenabled()
    gc.disable()
    if next(_simulations) % THAW_EVERY == 0:
        gc.unfreeze()
    gc.collect()  # or the previous simulation's garbage would be frozen too
    gc.freeze()  # so that later collections skip the objects that already exist
    try:
        yield
    finally:
        if was_on:
            gc.enable()


# The event loop's methods that do real IO. In a `VirtualLoop` they raise `RealIoError`.
_REAL_WORLD = (
    "run_in_executor",
    "set_default_executor",
    "getaddrinfo",
    "getnameinfo",
    "create_connection",
    "create_server",
    "create_datagram_endpoint",
    "create_unix_connection",
    "create_unix_server",
    "connect_accepted_socket",
    "connect_read_pipe",
    "connect_write_pipe",
    "sendfile",
    "sock_sendfile",
    "start_tls",
    "subprocess_exec",
    "subprocess_shell",
    "add_reader",
    "remove_reader",
    "add_writer",
    "remove_writer",
    "add_signal_handler",
    "remove_signal_handler",
    "sock_accept",
    "sock_connect",
    "sock_recv",
    "sock_recv_into",
    "sock_recvfrom",
    "sock_recvfrom_into",
    "sock_sendall",
    "sock_sendto",
)


def _refused(name: str) -> Callable[..., NoReturn]:
    def refuse(loop: VirtualLoop, *_: object, **__: object) -> NoReturn:
        raise loop.seal.record_violation(f"loop.{name}")

    return refuse


for _name in _REAL_WORLD:
    setattr(VirtualLoop, _name, _refused(_name))

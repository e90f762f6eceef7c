"""The environment in which a test runs, and helpers for both kinds: virtual time and real ports."""

import asyncio
import threading
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from chaos.simulation.patched_stdlib import replace_attribute
from chaos.testing.runs.cases import RunOutcome
from chaos.testing.runs.failures import failure_signature
from chaos.testing.runs.fixture import SimulationFixture

AsyncTest = Callable[[SimulationFixture], Awaitable[object]]

_CANCELLATION_S_MAX: Final = 5.0


class NeedsRealPorts(BaseException):
    """The test cannot run on virtual time. The message says why."""


class RunEnvironment(ABC):
    """Runs a test once against simulated nodes and faults, on virtual time or real ports.

    Attributes:
        fixture: for blocking code; None on virtual time, where only `run_async` has one.
    """

    fixture: SimulationFixture | None = None

    def run_blocking(self, test: Callable[[], object]) -> None:
        """Call the test, and raise what it raises. Raises `NeedsRealPorts` on virtual time."""
        raise NeedsRealPorts("it is a synchronous function")

    @abstractmethod
    def run_async(self, test: AsyncTest) -> None:
        """Await the test in a new event loop, and raise what it raises. Call it at most once.

        Raises:
            NeedsRealPorts: it has used a thread, a blocking socket or another process.
        """


Test = Callable[[RunEnvironment], RunOutcome]
"""Sets up, runs and tears down a test. It raises only what should end the whole search."""


class TaskErrorCollector:
    """Collects an application's tasks, and the errors of its callbacks and threads.

    Python would only log those errors, and the log of a passing run is not shown.
    """

    def __init__(self, is_own: Callable[[asyncio.Task[Any]], bool] = lambda _: True) -> None:
        self.tasks: list[asyncio.Task[Any]] = []
        self._errors: list[BaseException | None] = []
        self._is_own = is_own

    @contextmanager
    def watch(self, loop: asyncio.AbstractEventLoop) -> Iterator[None]:
        """Collect the loop's new tasks and its callbacks' errors inside the block."""
        create = loop.create_task
        report = loop.call_exception_handler

        def create_task(*arguments: Any, **options: Any) -> asyncio.Task[Any]:  # noqa: ANN401
            if self._is_own(task := create(*arguments, **options)):
                self.tasks.append(task)
            return task

        def on_loop_exception(context: dict[str, Any]) -> None:
            self._errors.append(context.get("exception"))
            report(context)

        with (
            replace_attribute(loop, "create_task", create_task),
            replace_attribute(loop, "call_exception_handler", on_loop_exception),
        ):
            yield

    @contextmanager
    def watch_threads(self) -> Iterator[None]:
        """Collect the errors that end threads inside the block."""

        def on_thread_exception(failure: threading.ExceptHookArgs) -> None:
            if not isinstance(failure.exc_value, SystemExit):
                self._errors.append(failure.exc_value)

        with replace_attribute(threading, "excepthook", on_thread_exception):
            yield

    def raise_unretrieved_error(self) -> None:
        """Raise the first unretrieved error whose traceback has a line of the application."""
        __tracebackhide__ = True
        unretrieved = [task.exception() for task in self.tasks if task._log_traceback]
        for error in (*self._errors, *unretrieved):
            if error is not None and failure_signature(error)[1:]:
                error.add_note("This exception was unhandled in a task, callback or thread.")
                raise error


async def cancel_tasks(tasks: Sequence[asyncio.Task[Any]]) -> None:
    """Cancel the tasks that are still running, and wait briefly for them to finish."""
    if running := [task for task in tasks if task.cancel()]:
        await asyncio.wait(running, timeout=_CANCELLATION_S_MAX)
    for task in running:
        if task.done() and not task.cancelled():
            task.exception()


async def gather_callers(
    callers: Sequence[tuple[asyncio.Task[Any], asyncio.Future[None]]],
) -> list[Any]:
    """Wait for all tasks, and return their results; None for a task that was killed.

    Each task is paired with a future that is set when it is killed. If a task raises, the others
    are cancelled.
    """
    __tracebackhide__ = True
    try:
        while waiting := [
            caller for caller in callers if not (caller[0].done() or caller[1].done())
        ]:
            ends = [end for caller in waiting for end in caller]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            for task, _ in waiting:
                if task.done():
                    task.result()
    except BaseException as error:
        stuck = [task for task, death in callers if not (task.done() or death.done())]
        await cancel_tasks(stuck)
        if isinstance(error, asyncio.CancelledError) and stuck and stuck[0].cancelled():
            stuck[0].result()  # its traceback shows where it waited
        raise
    return [task.result() if task.done() else None for task, _ in callers]

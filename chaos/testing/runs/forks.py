"""Runs a function in a forked child, so that its changes to memory do not persist."""

import os
import select
import signal
import sys
import threading
import time
import traceback
import warnings
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from typing import Any, Final, Generic, NoReturn, Self, TypeVar

from chaos.errors import ClusterError
from chaos.system.processes import kill_processes, lead_mortal_session
from chaos.testing.runs.failures import Crash, Hang, make_picklable_error

T = TypeVar("T")

_HANG_SIGNAL: Final = signal.SIGUSR2
_TEARDOWN_S_MAX: Final = 5.0
"""How long an interrupted child may take to tear its fixtures down, before it is killed."""

_EXIT_POLL_S: Final = 0.2
"""How often to check whether a child has exited. A crash does not close the child's pipe if a
grandchild still holds it open, and conda's Python lacks pidfd support.
"""


def read_real_clock_s() -> float:
    """A monotonic clock that neither the simulation nor freezegun replaces."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def is_readable(connection: Connection, within_s: float) -> bool:
    """Like `Connection.poll`, but it also times out while a test has frozen the clock."""
    return _poll([connection], within_s)


def _poll(connections: Iterable[Connection], within_s: float) -> bool:
    poller = select.poll()
    for connection in connections:
        poller.register(connection, select.POLLIN)
    return bool(poller.poll(within_s * 1000))


def _wait_for_first(forks: Sequence["Fork[Any]"], within_s: float) -> bool:
    """Wait until one of the children has a result or has exited. False after `within_s`."""
    until_s = read_real_clock_s() + within_s
    while True:
        left_s = max(until_s - read_real_clock_s(), 0.0)
        if _poll([fork.results for fork in forks], min(left_s, _EXIT_POLL_S)):
            return True
        if any(fork.poll_exit() is not None for fork in forks):
            return True
        if not left_s:
            return False


class Fork(Generic[T]):
    """A forked child process that calls a function.

    It and its descendants are killed when the `with` block exits, or this process exits.

    Attributes:
        pid: the child's process id. The child leads a session of its own.
        results: the pipe that carries the function's result or exception.
    """

    def __init__(self, work: Callable[[], T]) -> None:
        self.results, sender = Pipe(duplex=False)
        lifeline, self._lifeline = os.pipe()
        self._is_busy = True
        self._exit_code: int | None = None
        pool_workers = [thread for thread in threading.enumerate() if _is_pool_worker(thread)]
        _flush_output()
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            self.pid = os.fork()  # warns if other threads run, such as those of xdist
        if not self.pid:
            self._live_as_child(work, sender, lifeline, pool_workers)
        sender.close()
        os.close(lifeline)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            if self._is_busy:
                self._signal(signal.SIGINT)
                self._has_ended_within(_TEARDOWN_S_MAX)
        finally:
            try:
                if self._exit_code is None:
                    kill_processes([self.pid])
            finally:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(self.pid, signal.SIGKILL)  # descendants whose parent has crashed
                self._kill_and_reap()
                os.close(self._lifeline)
                self.results.close()

    def poll_exit(self) -> int | None:
        """The child's exit status, or minus the signal that killed it; None while it runs."""
        return self._reap(os.WNOHANG)

    def wait(self, timeout_s: float, server: "Fork[Any] | None" = None) -> T:
        """Wait for the child's function, and return its result or raise its error.

        After `timeout_s`, a signal raises `Hang` inside the function.

        Raises:
            ClusterError: `server`, the fork that runs the simulated nodes, has ended first.
            Hang: the function has not ended in time, even after `Hang` was raised inside it.
            Crash: the child has ended without a result.
        """
        _wait_for_first([self, server or self], timeout_s)
        if server and server._has_ended_within(0):
            try:
                server.wait(0)
            except Exception as cause:
                raise ClusterError(f"the simulated nodes failed: {cause!r}") from cause
        if not self._has_ended_within(0):
            self._signal(_HANG_SIGNAL)
            if not self._has_ended_within(_TEARDOWN_S_MAX):
                self._is_busy = False
                raise Hang(f"the test did not finish within {timeout_s:.0f} s of real time")
        self._is_busy = False
        try:
            if not is_readable(self.results, 0):
                raise EOFError
            result, error = self.results.recv()
        except (EOFError, OSError):
            raise Crash(f"the test process {self._describe_exit()}") from None
        if error is not None:
            raise error
        return result  # type: ignore[no-any-return]

    def _has_ended_within(self, within_s: float) -> bool:
        return _wait_for_first([self], within_s)

    def _signal(self, number: signal.Signals) -> None:
        if self._exit_code is None:  # once the child is reaped, its process id may be reused
            with suppress(ProcessLookupError):  # macOS cannot signal a process that is exiting
                os.kill(self.pid, number)

    def _reap(self, options: int) -> int | None:
        if self._exit_code is None:
            pid, status = os.waitpid(self.pid, options)
            if pid:
                self._exit_code = os.waitstatus_to_exitcode(status)
        return self._exit_code

    def _kill_and_reap(self) -> int:
        self._signal(signal.SIGKILL)
        code = self._reap(0)
        assert code is not None
        return code

    def _describe_exit(self) -> str:
        code = self._kill_and_reap()  # it may only have closed its files
        if code >= 0:
            return f"exited with status {code}"
        return f"was killed by signal {-code} ({signal.strsignal(-code)})"

    def _live_as_child(
        self, work: Callable[[], T], sender: Connection, lifeline: int, pool_workers: Iterable[Any]
    ) -> NoReturn:
        try:
            os.close(self._lifeline)
            lead_mortal_session(lifeline)
            signal.signal(_HANG_SIGNAL, _raise_hang)
            signal.signal(signal.SIGINT, signal.default_int_handler)
            for worker in pool_workers:
                threading.Thread(
                    None, worker._target, worker.name, worker._args, daemon=True
                ).start()
            me = os.getpid()
            result = None
            error = None
            try:
                result = work()
            except BaseException as raised:
                raised.add_note(
                    "".join(["In the forked process:\n", *traceback.format_exception(raised)])
                )
                error = make_picklable_error(raised)
            if me == os.getpid():  # not a process that the application forked
                _flush_output()
                sender.send((result, error))
                os.read(lifeline, 1)  # stay alive, so the parent can find our descendants
        finally:
            os._exit(1)


def _is_pool_worker(thread: threading.Thread) -> bool:
    """Whether a thread is a `ThreadPoolExecutor` worker, which a forked child must restart.

    A forked child inherits only the calling thread. The executor would not notice that its workers
    are gone, and would wait forever.
    """
    return (
        getattr(getattr(thread, "_target", None), "__module__", "") == "concurrent.futures.thread"
    )


def _raise_hang(*_: object) -> NoReturn:
    __tracebackhide__ = True
    raise Hang("the test was still waiting here when its real-time limit expired")


def _flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError, AttributeError):
            stream.flush()

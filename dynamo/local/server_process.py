"""A server as a child process: starts, stops, pauses and kills it."""

import asyncio
import enum
import os
import re
import signal
from abc import ABC, abstractmethod
from contextlib import suppress
from pathlib import Path
from typing import Final

from dynamo.errors import StartupError
from dynamo.files.private_files import FILE_MODE

READY_S_MAX: Final = 30.0  # two seconds is usual; five nodes on one busy core need more

STOP_S_MAX: Final = 10.0  # enough to flush the store; then the process is killed

_POLL_S_MIN: Final = 0.05
_POLL_S_MAX: Final = 1.0
_POLL_GROWTH: Final = 1.05  # a server that is slow to start lacks CPU, and each ping takes some
_LAST_WORDS_BYTES_MAX: Final = 4096


class ProcessState(enum.StrEnum):
    """The state of a process, as its parent knows it."""

    STARTING = "starting"
    SERVING = "serving"
    PAUSED = "paused"
    STOPPED = "stopped"
    DIED = "died"


class ServerProcess(ABC):
    """One server, running or not.

    Attributes:
        name: its name in messages.
        log_path: the file with its standard output and error.
    """

    def __init__(self, name: str, log_path: Path) -> None:
        self.name = name
        self.log_path = log_path
        self._process: asyncio.subprocess.Process | None = None
        self._state = ProcessState.STOPPED

    @property
    @abstractmethod
    def url(self) -> str:
        """The server's address."""

    @abstractmethod
    async def _spawn(self, log_fd: int) -> asyncio.subprocess.Process:
        """Create the process. It must end when the pipe to its standard input closes."""

    @abstractmethod
    async def _answers(self) -> bool:
        """Whether any process answers at the server's address."""

    @property
    def state(self) -> ProcessState:
        """The current state of its process."""
        if self.exit_status is not None and self._state is not ProcessState.STOPPED:
            return ProcessState.DIED
        return self._state

    @property
    def pid(self) -> int | None:
        """The id of its process; None if it does not run."""
        return None if self._process is None or self.exit_status is not None else self._process.pid

    @property
    def exit_status(self) -> int | None:
        """The exit status of the last process, negative for a signal; None if it has not ended."""
        return None if self._process is None else self._process.returncode

    def last_log_line(self) -> str:
        """The last line of the server's log, whole if it continues as a list or is indented."""
        try:
            with self.log_path.open("rb") as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - _LAST_WORDS_BYTES_MAX))
                text = file.read().decode(errors="replace").strip()
        except OSError as error:
            return f"no log at {self.log_path}: {error.strerror}"
        return re.split(r"\n(?![ *] )", text)[-1] or "(the log is empty)"

    async def start(self) -> None:
        """Start the process. `wait_until_ready` waits until it serves.

        Raises:
            StartupError: its files cannot be written, or the process cannot be created.
        """
        assert self.pid is None, f"{self.name} is already running"
        try:
            log_fd = os.open(self.log_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, FILE_MODE)
            try:
                self._process = await self._spawn(log_fd)
            finally:
                os.close(log_fd)
        except OSError as error:
            raise StartupError(f"cannot start {self.name}: {error}") from error
        self._state = ProcessState.STARTING

    async def wait_until_ready(self, timeout_s: float = READY_S_MAX) -> None:
        """Wait until the server answers requests.

        Raises:
            StartupError: it ended, or did not serve in time.
        """
        pause_s = _POLL_S_MIN
        try:
            async with asyncio.timeout(timeout_s):
                while not await self._answers() and self.pid is not None:
                    await asyncio.sleep(pause_s)
                    pause_s = min(_POLL_GROWTH * pause_s, _POLL_S_MAX)
        except TimeoutError:
            raise StartupError(
                f"timed out after {timeout_s:.3g} s waiting for {self.name} to respond on"
                f" {self.url}; see {self.log_path}"
            ) from None
        # Check that our process is still alive: the answer may have come from another process on
        # the same port.
        if self.pid is None:
            why = self.last_log_line().removeprefix("Error: ")  # avoids printing "Error: " twice
            raise StartupError(f"{self.name} did not start: {why}")
        self._state = ProcessState.SERVING

    async def stop(self, timeout_s: float = STOP_S_MAX) -> None:
        """Stop the server, if it runs, with SIGTERM, or with SIGKILL after `timeout_s`."""
        self._state = ProcessState.STOPPED
        self._signal(signal.SIGTERM)
        self._signal(signal.SIGCONT)  # a paused process gets SIGTERM only after this
        try:
            await self._end(timeout_s)
        except TimeoutError:
            self._signal(signal.SIGKILL)
            await self._end(STOP_S_MAX)

    async def kill(self) -> None:
        """End the server with SIGKILL, like a crash."""
        self._state = ProcessState.STOPPED
        self._signal(signal.SIGKILL)
        await self._end(STOP_S_MAX)

    def pause(self) -> None:
        """Freeze the process until `resume`; its connections stay open."""
        self._signal(signal.SIGSTOP)
        self._state = ProcessState.PAUSED

    def resume(self) -> None:
        """Continue a paused process. Does nothing if it was killed meanwhile."""
        self._signal(signal.SIGCONT)
        if self._state is ProcessState.PAUSED:
            self._state = ProcessState.SERVING

    def _signal(self, number: signal.Signals) -> None:
        if self.pid is not None:
            # Use `os.kill`, because `Process.send_signal` may reap a process that has just ended.
            # asyncio would then report exit status 255 (CPython issue 87744, fixed in 3.13).
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    async def _end(self, timeout_s: float) -> None:
        if self._process is not None:
            async with asyncio.timeout(timeout_s):
                await self._process.wait()

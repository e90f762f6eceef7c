"""Standard input, output and error of a node. Each may be closed, full, stalled or a file."""

import asyncio
import atexit
import io
import logging
import os
import queue
import select
import stat
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

log = logging.getLogger(__name__)

LINES_MAX = 4096
"""The most output lines that are queued while a stream's reader is stalled; more are dropped."""

DRAIN_S_MAX = 2.0
"""How long an exiting process waits for the reader of a stream."""

_INPUT = 0
_ERROR = 2
_INPUT_BYTES = 2**16


class BackgroundWriter(io.RawIOBase):
    """Writes to a file descriptor from a thread, so that `write` never waits and never fails.

    A write to a pipe or terminal waits for its reader, and would stop the event loop. The
    descriptor cannot be made non-blocking, because other processes share that flag.
    """

    def __init__(self, number: int) -> None:
        self.name = self._descriptor = number
        self._dropped_count = 0
        # Signal handlers log too, and `put` of a `SimpleQueue` is safe for them.
        self._lines: queue.SimpleQueue[bytes | threading.Event] = queue.SimpleQueue()
        threading.Thread(target=self._run, name=f"write to {number}", daemon=True).start()

    def fileno(self) -> int:
        return self._descriptor

    def writable(self) -> bool:
        return True

    def write(self, line: Any) -> int:  # noqa: ANN401  any buffer
        if self._lines.qsize() >= LINES_MAX:
            self._dropped_count += 1
        elif line:
            self._lines.put(bytes(line))
        return len(line)

    def drain(self) -> None:
        """Wait until all lines are written, for at most `DRAIN_S_MAX`."""
        written = threading.Event()
        self._lines.put(written)
        written.wait(DRAIN_S_MAX)

    def _run(self) -> None:
        while True:
            line = self._lines.get()
            if isinstance(line, threading.Event):
                line.set()
            elif not self._write_whole(line):
                self._dropped_count += 1
            elif self._dropped_count and self._lines.qsize() < LINES_MAX // 2:
                dropped = self._dropped_count
                self._dropped_count = 0
                log.error(
                    "log lines dropped while log output was blocked", extra={"lines": dropped}
                )

    def _write_whole(self, line: bytes) -> bool:
        while line:
            try:
                line = line[os.write(self._descriptor, line) :]
            except BlockingIOError:  # another process made it non-blocking
                select.select([], [self._descriptor], [])
            except OSError:
                return False
        return True


def install_background_writers() -> Callable[[], None]:
    """Give standard output and error a `BackgroundWriter` each, for the rest of the process.

    Returns:
        A function that drains standard error, for an exit that skips `atexit`.
    """
    output = BackgroundWriter(1)
    error = BackgroundWriter(_ERROR)
    for name, writer in (("stdout", output), ("stderr", error)):
        text = io.TextIOWrapper(writer, "utf-8", "backslashreplace", write_through=True)
        setattr(sys, name, text)
        atexit.register(writer.drain)
    return error.drain


def open_crash_output() -> int:
    """A descriptor for the stack traces of a fatal signal, which no other thread can write.

    A stalled reader must not keep the process alive, so a pipe or terminal is opened a second time
    without blocking. Only Linux can do that, and not for a socket; standard error itself is
    returned then.
    """
    with suppress(OSError):
        if stat.S_ISFIFO(os.fstat(_ERROR).st_mode) or os.isatty(_ERROR):
            return os.open(f"/proc/self/fd/{_ERROR}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
    return _ERROR


def print_line(line: str) -> None:
    """Write a line to standard output in one piece."""
    sys.stdout.write(f"{line}\n")


def call_at_end_of_input(call: Callable[[], None]) -> None:
    """Call a function from the running event loop when standard input ends.

    A pipe ends when the process at its other end closes it or dies. A file or the null device
    counts as ended.
    """
    loop = asyncio.get_running_loop()

    def read() -> None:
        with suppress(OSError):
            if os.read(_INPUT, _INPUT_BYTES):
                return
        loop.remove_reader(_INPUT)
        call()

    mode = os.fstat(_INPUT).st_mode
    if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or os.isatty(_INPUT):
        loop.add_reader(_INPUT, read)
    else:  # count a file as ended, since polling a regular file is not portable
        call()

"""Makes the standard streams of a command safe to use, whatever state they were inherited in.

A stream may be closed, non-blocking, or open in the wrong direction. Output to a closed stream is
discarded. Input that cannot be read raises `InputError`, so it is never mistaken for empty input.
"""

import errno
import io
import os
import select
import sys
from typing import Any

from dynamo.process.missing_streams import open_missing_streams
from dynamo.system import IS_WINDOWS


class InputError(OSError):
    """Standard input cannot be read."""


def prepare_standard_streams() -> None:
    """Replace the process's standard streams where necessary. Redirected ones are left alone."""
    is_input_closed = sys.stdin is None
    is_input_inherited = sys.stdin is sys.__stdin__
    open_missing_streams()
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is getattr(sys, f"__{name}__"):
            _prepare_output(name, stream)
    if is_input_inherited and not IS_WINDOWS:
        raw = (_ClosedInput if is_input_closed else _BlockingFile)(0, "r", closefd=False)
        raw.name = "<stdin>"
        sys.stdin = io.TextIOWrapper(io.BufferedReader(raw), sys.stdin.encoding, "surrogateescape")


def is_output_closed() -> bool:
    """Whether the process was started without a standard output."""
    return sys.__stdout__ is None


def has_reader_left() -> bool:
    """Whether standard output is a pipe or socket whose other end has been closed.

    On Windows, only a write reveals this.
    """
    if IS_WINDOWS:
        return False
    try:
        descriptor = sys.stdout.fileno()
    except io.UnsupportedOperation:
        return False
    poller = select.poll()
    poller.register(descriptor, select.POLLOUT)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poller.poll(0))


def discard_output() -> None:
    """Discard buffered output, or the interpreter would report another error when it exits."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, sys.stdout.fileno())
    os.close(nowhere)


def _prepare_output(name: str, stream: io.TextIOWrapper) -> None:
    if stream.errors == "strict":  # the locale's encoding may be unable to represent a key
        stream.reconfigure(errors="backslashreplace")
    if not IS_WINDOWS and not os.get_blocking(stream.fileno()):
        buffer = io.BufferedWriter(_BlockingFile(stream.fileno(), "w", closefd=False))
        setattr(
            sys, name, io.TextIOWrapper(buffer, stream.encoding, stream.errors, line_buffering=True)
        )


class _BlockingFile(io.FileIO):
    """A file that blocks even if its descriptor is non-blocking.

    The descriptor's flag cannot be cleared, because other processes share it.
    """

    def readall(self) -> bytes:
        return io.RawIOBase.readall(self)

    def read(self, size: int | None = -1) -> bytes:
        return io.RawIOBase.read(self, -1 if size is None else size) or b""

    def readinto(self, buffer: Any) -> int:  # noqa: ANN401  any buffer
        try:
            while (count := super().readinto(buffer)) is None:
                select.select([self], [], [])
        except OSError as error:
            raise InputError(error.errno, error.strerror) from error
        return count

    def write(self, data: Any) -> int:  # noqa: ANN401  any buffer
        count: int | None
        while (count := super().write(data)) is None:
            select.select([], [self], [])
        return count


class _ClosedInput(_BlockingFile):
    def readinto(self, buffer: Any) -> int:  # noqa: ANN401  any buffer
        raise InputError(errno.EBADF, "it is closed")

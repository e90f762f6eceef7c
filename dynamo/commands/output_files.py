"""The output of `dynamo dump` and `dynamo export`: a stream, or a file that is created atomically.

The file is written as FILE.partial. The next run reuses it, so killed runs leave no pile of
temporary files.
"""

import contextlib
import fcntl
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

import click

from dynamo.storage.disk.files import fsync_descriptor, sync_directory
from dynamo.terminal.options import STANDARD_OUTPUT


def is_stream(path: Path) -> bool:
    """Whether `path` is standard output, a pipe, a device, or a file that the shell has opened."""
    if path in (STANDARD_OUTPUT, Path("/dev/stderr")):
        return True
    is_descriptor = os.path.realpath(path.parent) == os.path.realpath("/dev/fd")
    return is_descriptor or (os.path.exists(path) and not os.path.isfile(path))


@contextlib.contextmanager
def open_stream(path: Path) -> Iterator[BinaryIO]:
    """Open a pipe, a device or standard output for appending.

    Write errors on standard output are not caught here, since `cli.py` reports them.
    """
    if path == STANDARD_OUTPUT:
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
    else:
        with _errors_of(path), path.open("ab") as out:
            yield out


def partial_path_of(path: Path) -> Path:
    """The temporary path, FILE.partial, that an output file has until it is complete."""
    return Path(f"{path}.partial")


@contextlib.contextmanager
def open_atomic_file(path: Path) -> Iterator[BinaryIO]:
    """Open and lock FILE.partial without truncating it, and rename it to `path` on success."""
    partial, flags = partial_path_of(path), os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW
    with _errors_of(partial), open(os.open(partial, flags, 0o600), "r+b") as out:
        try:
            fcntl.flock(out, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise click.ClickException(f"another command is writing {partial}") from None
        partial.stat()  # raises if the previous holder of the lock has renamed the file
        os.fchmod(out.fileno(), 0o600)  # an existing file may have a wider mode
        yield out
        out.flush()
        fsync_descriptor(out.fileno())
        partial.replace(path)
        sync_directory(path.parent)


@contextlib.contextmanager
def _errors_of(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise click.ClickException(f"cannot write {path}: {error.strerror}") from error

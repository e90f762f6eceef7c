"""A command's output: a stream, or a file that is created atomically.

An existing file is replaced only with `--overwrite`, and only once the new one is complete. The
file is written as FILE.partial. A killed run leaves that file behind, but a user may also have
chosen its name. So it is reused only with `--overwrite`, or if it is empty or clearly a leftover.
"""

import contextlib
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

import click

from dynamo.system.files import fsync_descriptor, open_exclusively, prepare_to_move, sync_directory
from dynamo.terminal.options import STANDARD_OUTPUT

overwrite_option = click.option(
    "--overwrite", is_flag=True, help="Replace FILE if it exists, once the new file is complete."
)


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
def open_output(path: Path, *, overwrite: bool) -> Iterator[BinaryIO]:
    """Open a stream, or an empty temporary file that becomes `path` on success."""
    if is_stream(path):
        with open_stream(path) as out:
            yield out
        return
    path = resolve_output_file(path, overwrite=overwrite)
    with open_atomic_file(path, overwrite=overwrite) as out:
        out.truncate()
        try:
            yield out
        except BaseException:
            discard_partial_file(out, path)
            raise


def resolve_output_file(path: Path, *, overwrite: bool) -> Path:
    """The file to write, which is the target of a symlink. It must be new without `overwrite`."""
    target = Path(os.path.realpath(path)) if os.path.islink(path) else path
    if os.path.lexists(target) and not overwrite:
        raise click.ClickException(
            f"{path} already exists; choose a different name, or pass --overwrite to replace it"
        )
    return target


@contextlib.contextmanager
def open_atomic_file(
    path: Path, *, overwrite: bool, is_leftover: Callable[[BinaryIO], bool] | None = None
) -> Iterator[BinaryIO]:
    """Open and lock FILE.partial without truncating it, and rename it to `path` on success.

    `is_leftover` tells whether an earlier run of the command has written an existing FILE.partial.
    """
    partial = partial_path_of(path)
    with _errors_of(path), contextlib.ExitStack() as stack:
        try:
            out = stack.enter_context(open_exclusively(partial))
        except BlockingIOError:
            raise click.ClickException(f"another command is writing {partial}") from None
        status = os.fstat(out.fileno())
        if status.st_nlink > 1:
            raise click.ClickException(
                f"{partial} is a hard link to another file; delete it, or choose a different name"
            )
        if status.st_size and not (overwrite or (is_leftover and is_leftover(out))):
            raise click.ClickException(
                f"{partial} already exists, perhaps from a run that was killed; choose a different"
                " name, or pass --overwrite to replace it"
            )
        out.seek(0)
        yield out
        out.flush()
        fsync_descriptor(out.fileno())
        prepare_to_move(out)
        if os.path.lexists(path) and not overwrite:
            raise click.ClickException(
                f"{path} was created by another program in the meantime; the complete output is in"
                f" {partial}"
            )
        partial.replace(path)
        sync_directory(path.parent)


def discard_partial_file(out: BinaryIO, path: Path) -> None:
    """Delete the file that `open_atomic_file(path)` has opened as `out`."""
    prepare_to_move(out)
    partial_path_of(path).unlink()


@contextlib.contextmanager
def _errors_of(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise click.ClickException(f"cannot write {path}: {error.strerror}") from error

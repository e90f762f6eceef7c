"""Keeps the pages of a dump in a temporary file, until it is known which keys are superseded."""

import tempfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Final

import click

from dynamo.features.dumps.rules.contents import DumpPage, decode, encode

_LENGTH_BYTES: Final = 4


class PageSpool:
    """A list of pages, each with the number of the read that produced it."""

    def __init__(self, file: BinaryIO, directory: Path) -> None:
        self._file = file
        self._directory = directory

    def append(self, read_number: int, page: DumpPage) -> None:
        """Add a page."""
        body = zlib.compress(encode((read_number, page)), 1)
        with _errors_in(self._directory):
            self._file.write(len(body).to_bytes(_LENGTH_BYTES) + body)
            self._file.flush()

    def __iter__(self) -> Iterator[tuple[int, DumpPage]]:
        self._file.seek(0)
        while length := self._file.read(_LENGTH_BYTES):
            body = zlib.decompress(self._file.read(int.from_bytes(length)))
            yield decode(body, tuple[int, DumpPage])


@contextmanager
def open_spool(directory: Path) -> Iterator[PageSpool]:
    """A spool in a file without a name, so that a killed command leaves nothing behind."""
    with _errors_in(directory):
        file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115  closed below
    try:
        yield PageSpool(file, directory)
    finally:
        with _errors_in(directory):
            file.close()


@contextmanager
def _errors_in(directory: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise click.ClickException(
            f"cannot write a temporary file in {directory}: {error.strerror}. It must have room for"
            " the keys of Redis databases and consistent buckets. A dump to a pipe uses $TMPDIR."
        ) from error

"""Reads the value of `dynamo put` from a file or standard input, and guesses its content type."""

import mimetypes
import sys
from typing import BinaryIO, Final

import click

from dynamo.core.values import STATE_BYTES_MAX

_COMPRESSED_TYPES: Final = {
    "gzip": "application/gzip",
    "bzip2": "application/x-bzip2",
    "xz": "application/x-xz",
    "compress": "application/x-compress",
}


def read_value(file: BinaryIO) -> bytes:
    """Read a file to its end, unless it is larger than any node can be configured to accept."""
    name = "standard input" if file is sys.stdin.buffer else file.name
    try:
        value = file.read(STATE_BYTES_MAX + 1)
    except OSError as error:
        raise click.ClickException(f"cannot read {name}: {error.strerror}") from error
    if len(value) > STATE_BYTES_MAX:
        raise click.ClickException(
            f"{name} is too large: a value cannot exceed {STATE_BYTES_MAX // 2**20} MiB."
            " Split it across several keys"
        )
    return value


def guess_content_type(file_name: str) -> str | None:
    """The media type of the file's bytes: `report.json.gz` is gzip data, not JSON."""
    # The prefix prevents a name that contains a colon from being parsed as a URL.
    content_type, compression = mimetypes.guess_type(f"./{file_name}")
    return content_type if compression is None else _COMPRESSED_TYPES.get(compression)

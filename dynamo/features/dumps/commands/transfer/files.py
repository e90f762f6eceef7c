"""Opens the file of an import, and parses it as JSON Lines or CSV."""

import contextlib
import io
import itertools
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import cast

import click

from dynamo.features.dumps.commands.transfer.fragments import join_fragments
from dynamo.features.dumps.commands.transfer.json_lines import read_json_lines
from dynamo.features.dumps.commands.transfer.lines import read_numbered_lines
from dynamo.features.dumps.commands.transfer.records import (
    ImportEntry,
    KeyValueFields,
    group_records_by_key,
)
from dynamo.features.dumps.commands.transfer.tables import read_table


def read_entries(
    file: io.BufferedReader,
    note: Callable[[str], None],
    *,
    form: str | None,
    encoding: str | None,
    layout: KeyValueFields | None,
    columns: list[str] | None = None,
    is_redis: bool = False,
) -> Iterator[ImportEntry]:
    """Parse the entries of a file. If `form` is None, the first line decides the format.

    With `is_redis`, `note` gets a warning about a JSON null, since Redis has no null value.

    Raises:
        BadLine: a line cannot be imported.
        click.ClickException: the file is empty, as a failed export leaves it.
    """
    lines = itertools.dropwhile(
        lambda line: not line[1].strip(), read_numbered_lines(file, encoding)
    )
    if (first := next(lines, None)) is None:
        raise click.ClickException(
            "the input is empty, so nothing was imported; check the command that produced it"
        )
    again = itertools.chain([first], lines)
    if form == "jsonl" or (form is None and first[1].lstrip().startswith(("{", "["))):
        records = read_json_lines(again, layout, note if is_redis else None)
    else:
        records = read_table(again, layout, columns, note)
    return group_records_by_key(join_fragments(records))


def open_input(path: Path) -> contextlib.AbstractContextManager[io.BufferedReader]:
    """A file to read; `-` is standard input."""
    if str(path) == "-":
        return contextlib.nullcontext(io.BufferedReader(cast("io.RawIOBase", sys.stdin.buffer)))
    return path.open("rb")


@contextlib.contextmanager
def name_file_in_errors(path: Path) -> Iterator[None]:
    """Turn an `OSError` into a command error that names the file. For `-`, it passes unchanged."""
    try:
        yield
    except OSError as error:
        if str(path) == "-":
            raise
        raise click.ClickException(f"cannot use {path}: {error.strerror}") from error

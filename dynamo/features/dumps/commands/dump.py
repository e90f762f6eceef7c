"""`dynamo dump`: writes the keys of a running cluster to a file.

Pages of keys are appended to FILE.partial, which is renamed to FILE when it is complete and on
disk. Each page holds the cursor of the next, so the partial file is all that is needed to resume.
Each page is verified while the nodes prepare the next one, so pipes are verified too.
"""

import asyncio
import os
import tempfile
from collections.abc import Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, fields
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple, cast

import click
from msgspec.structs import replace

from dynamo.commands.bucket_names import (
    NoKeysSelected,
    allow_empty_option,
)
from dynamo.commands.key_options import help_examples
from dynamo.commands.printing import as_one_line
from dynamo.commands.progress import ProgressLine
from dynamo.core.ids import type_prefix
from dynamo.core.reports.wording import pluralize
from dynamo.errors import BadRequest, CodecError, DynamoError
from dynamo.features.dumps.commands.dump_checks import (
    ConsistentKeyChecker,
    print_gaps,
    print_omitted_keys,
)
from dynamo.features.dumps.commands.dump_pages import TransactionsBegan, fetch_pages
from dynamo.features.dumps.commands.dump_requests import (
    DumpClient,
    key_selection_of,
    with_dump_options,
)
from dynamo.features.dumps.commands.page_source import PageSource
from dynamo.features.dumps.commands.page_spool import open_spool
from dynamo.features.dumps.commands.whole_transactions import DumpMustRestart
from dynamo.features.dumps.rules.bucket_entries import transactional_types_of
from dynamo.features.dumps.rules.contents import (
    DumpCursor,
    DumpGaps,
    DumpHeader,
    DumpPage,
    DumpStart,
    KeySelection,
)
from dynamo.features.dumps.rules.frames import FIRST_LINES, FrameReader, FrameWriter
from dynamo.features.dumps.rules.verifying import DumpVerifier
from dynamo.terminal.options import STANDARD_OUTPUT, OutputPath, with_node_options
from dynamo.terminal.output_files import (
    discard_partial_file,
    is_stream,
    open_atomic_file,
    open_stream,
    overwrite_option,
    partial_path_of,
    resolve_output_file,
)

_INCOMPLETE_STATUS: Final = 3


class _Options(NamedTuple):
    retry_s: float
    best_effort: bool
    strict: bool
    spool_directory: Path


@dataclass(slots=True)
class _DumpProgress:
    """The progress of a dump."""

    verifier: DumpVerifier | None
    consistent_keys: ConsistentKeyChecker | None = None
    header: DumpHeader | None = None
    frames: FrameWriter = field(default_factory=FrameWriter)
    cursor: DumpCursor = field(default_factory=DumpCursor)
    keys: int = 0
    omitted_keys: int = 0
    may_lack: bool = False
    gaps: DumpGaps = field(default_factory=DumpGaps)
    is_first_pass: bool = False
    has_transactional_keys: bool = False
    has_stale_end: bool = False  # truncate first: an earlier run may have left trailing bytes

    def reset(self) -> None:
        """Forget everything that was written."""
        empty = _DumpProgress(self.verifier and DumpVerifier(), has_stale_end=True)
        for attribute in fields(self):
            setattr(self, attribute.name, getattr(empty, attribute.name))

    def count(self, page: DumpPage) -> None:
        self.cursor = page.position
        self.is_first_pass = bool(page.first_pass)
        self.keys += len(page.keys)
        self.omitted_keys += len(page.omitted or ())
        self.may_lack |= page.may_lack and not page.omitted
        self.gaps = self.gaps.union(page.gaps)
        if self.header and not self.has_transactional_keys:
            prefixes = tuple(map(type_prefix, transactional_types_of(self.header)))
            keys = (*page.keys, *(piece.key for piece in page.pieces), *(page.omitted or ()))
            self.has_transactional_keys = any(key.startswith(prefixes) for key in keys)
        if self.verifier and self.header:
            self.consistent_keys = self.consistent_keys or ConsistentKeyChecker(self.header)
            self.consistent_keys.check_page(page)

    def append(self, page: DumpPage | None, out: BinaryIO) -> None:
        """Write a page, leaving out the keys that fail verification."""
        if page is None:
            return
        self.may_lack |= page.may_lack
        if self.verifier:
            try:
                page, errors = self.verifier.omit_invalid_keys(page)
            except CodecError as error:
                raise click.ClickException(
                    f"dump verification failed: {error}. Keep your earlier dumps, and select other"
                    " keys with --type or --bucket."
                ) from error
            print_omitted_keys(page, errors)
        out.write(self.frames.encode_frame(page))
        out.flush()
        self.count(page)


@click.command(
    epilog=help_examples(
        "dynamo dump monday.dump",
        "dynamo dump --bucket carts --prefix eu- carts.dump",
        "dynamo dump - | dynamo restore --node other:8098 -",
    )
)
@with_node_options
@with_dump_options
@click.option("--resume", is_flag=True, help="Resume an interrupted dump from FILE.partial.")
@click.option(
    "--best-effort",
    is_flag=True,
    help="Dump the available data instead of failing when too many nodes are down to guarantee"
    " that every acknowledged write and only whole transactions are included.",
)
@click.option(
    "--strict",
    is_flag=True,
    help="Fail instead of warning when a node is down and a bucket has w=1.",
)
@click.option(
    "--detailed-exit-code",
    is_flag=True,
    help="Exit with status 3 instead of 0 if the dump was written but may lack writes.",
)
@click.option(
    "--verify/--no-verify",
    default=True,
    help="Check that `dynamo restore` accepts every key, and fail otherwise. Enabled by default.",
)
@overwrite_option
@allow_empty_option
@click.argument("file", type=OutputPath())
def dump(
    urls: list[str],
    bucket_type: str | None,
    bucket: str | None,
    prefix: str | None,
    retry_s: float,
    resume: bool,
    best_effort: bool,
    strict: bool,
    detailed_exit_code: bool,
    verify: bool,
    overwrite: bool,
    allow_empty: bool,
    file: Path,
) -> None:
    """Back up a running cluster to a single file.

    The dump contains every write that was acknowledged before it started, as well as bucket types
    and properties. It contains all writes of a transaction or none. If a node is down, the command
    warns that writes with w=1 may be missing. The dump does not contain users. If FILE is `-`, it
    is written to standard output. Use `dynamo restore` to load it into any cluster.
    """
    if strict and best_effort:
        raise click.UsageError("--strict and --best-effort cannot be combined")
    selection = key_selection_of(bucket_type, bucket, prefix)
    written = _DumpProgress(DumpVerifier() if verify else None)

    is_file = not is_stream(file)
    directory = Path(os.path.realpath(file)).parent if is_file else Path(tempfile.gettempdir())
    options = _Options(retry_s, best_effort, strict, directory)

    def write(out: BinaryIO) -> None:
        try:
            asyncio.run(_dump(urls, selection, out, written, options))
        except DumpMustRestart as error:
            if not is_file:
                raise
            ProgressLine.print_message(f"{error.reason}; starting again")
            out.seek(0)
            written.reset()
            asyncio.run(_dump(urls, selection, out, written, options))
        if selection.encoded_key_prefix() and not (
            written.keys or written.omitted_keys or allow_empty
        ):
            raise NoKeysSelected("--type, --bucket and --prefix")

    if is_file:
        size_bytes = _to_file(file, write, written, resume=resume, overwrite=overwrite)
        to = f" to {file}, {size_bytes / 1e6:.1f} MB"
    elif resume:
        raise click.UsageError("--resume requires a file; a dump to a pipe cannot be resumed")
    else:
        with open_stream(file) as out:
            if out.isatty():
                raise click.UsageError(
                    "cannot write a dump to a terminal; use a pipe or specify a file"
                )
            write(out)
        to = ""
    print_gaps(written.gaps)
    if written.may_lack:
        ProgressLine.print_message(
            "warning: too few nodes responded, so acknowledged writes may be missing"
        )
    ProgressLine.print_message(
        f"dumped {pluralize(written.keys, 'key')}{to}", err=file == STANDARD_OUTPUT
    )
    problems = []
    if written.omitted_keys:
        problems.append(
            f"the dump omits {pluralize(written.omitted_keys, 'key')}, listed above. Keep your"
            " earlier dumps. Overwrite or delete each listed key, and start a new dump."
        )
    if written.consistent_keys and written.consistent_keys.problem:
        problems.append(
            f"{written.consistent_keys.problem}. The dump includes this key, but can only be"
            " restored with --keep-properties, into a cluster in which that bucket type is not"
            " consistent."
        )
    if problems:
        raise click.ClickException(
            "\n".join(f"dump verification failed: {problem}" for problem in problems)
        )
    if detailed_exit_code and (written.may_lack or written.gaps != DumpGaps()):
        raise click.exceptions.Exit(_INCOMPLETE_STATUS)


def _to_file(
    path: Path,
    write: Callable[[BinaryIO], None],
    written: _DumpProgress,
    *,
    resume: bool,
    overwrite: bool,
) -> int:
    """Write FILE.partial and rename it to FILE. Returns its size in bytes."""
    path = resolve_output_file(path, overwrite=overwrite)
    partial_path = partial_path_of(path)
    if resume and not partial_path.exists():
        raise click.ClickException(
            f"cannot resume: {partial_path} does not exist; omit --resume to start a new dump"
        )
    with open_atomic_file(path, overwrite=overwrite, is_leftover=_is_dump) as out:
        if resume:
            _resume_partial_file(out, written)
        written.has_stale_end = True
        try:
            write(out)
        except NoKeysSelected:
            discard_partial_file(out, path)
            raise
        except DynamoError as error:
            if written.header is None and not os.fstat(out.fileno()).st_size:
                discard_partial_file(out, path)
            elif written.header is not None and not isinstance(error, BadRequest):
                error.add_note(f"To continue {partial_path}, run the command again with --resume.")
            raise
        return out.tell()


def _is_dump(file: BinaryIO) -> bool:
    """Whether a file begins like a dump."""
    start = file.read(len(FIRST_LINES[1]))
    return any(line.startswith(start) for line in FIRST_LINES.values())


def _resume_partial_file(out: BinaryIO, written: _DumpProgress) -> None:
    """Seek to the end of a partial file's last valid frame, verifying and counting its pages."""
    end = 0
    with suppress(CodecError):
        reader = FrameReader(out.read)
        written.header = reader.header
        written.frames = FrameWriter(reader.checksum)
        end = reader.offset
        for page in takewhile(lambda page: not page.cursor.is_deferred, reader.read_pages()):
            if written.verifier:
                written.verifier.verify_page(page)
            print_omitted_keys(page, {})
            written.count(page)
            written.frames = FrameWriter(reader.checksum)
            end = reader.offset
    out.seek(end)


async def _dump(
    urls: list[str], selection: KeySelection, out: BinaryIO, written: _DumpProgress, how: _Options
) -> None:
    """Fetch and write the remaining pages of a dump."""
    async with DumpClient(urls) as client:
        start = await client.post("/admin/dump", selection, DumpStart)
        if written.header is not None:
            _check_resumable(written, start, strict=how.strict)
            if start.has_transactions and written.has_transactional_keys:
                raise TransactionsBegan
            if start.has_transactions is None and written.is_first_pass:
                raise DumpMustRestart("a node of 0.15.0 cannot track transactions")
            start = replace(start, header=written.header)
        header = start.header
        if written.has_stale_end:
            out.truncate()
        if written.header is None:
            written.header, written.frames = header, FrameWriter(FIRST_LINES[header.format])
            out.write(FIRST_LINES[header.format] + written.frames.encode_frame(header))
        if written.cursor.partition == header.partitions:
            return
        source = PageSource(
            client, start, retry_s=how.retry_s, best_effort=how.best_effort, strict=how.strict
        )
        pages = fetch_pages(
            source,
            written.cursor,
            defers=_defers_transactional_types(start, written),
            new_spool=partial(open_spool, how.spool_directory),
            warn=lambda text: ProgressLine.print_message(as_one_line(text)),
        )
        progress = ProgressLine("dumping", header.partitions)
        read_keys = written.keys

        def show_progress(page: DumpPage) -> None:
            nonlocal read_keys
            read_keys += len(page.keys)
            progress.update(page.cursor.partition, read_keys)

        source.on_progress = show_progress
        page: DumpPage | None = None
        async with aclosing(pages):
            while True:
                appending = asyncio.create_task(asyncio.to_thread(written.append, page, out))
                try:
                    page = await anext(pages, None)
                finally:
                    await appending
                if page is None:
                    return


def _check_resumable(written: _DumpProgress, start: DumpStart, *, strict: bool) -> None:
    old, new = cast("DumpHeader", written.header), start.header
    if (old.origin, old.selection) != (new.origin, new.selection):
        raise BadRequest(
            "the partial dump is from a different cluster, or was started with a different"
            " --type, --bucket or --prefix; use the same options, or omit --resume"
        )
    if strict and written.may_lack:
        raise BadRequest("the partial dump may lack acknowledged writes; omit --resume or --strict")


def _defers_transactional_types(start: DumpStart, written: _DumpProgress) -> bool:
    if not transactional_types_of(start.header) or written.has_transactional_keys:
        return False
    if start.has_transactions is None:
        ProgressLine.print_message(
            "warning: the node runs 0.15.0, so the dump may hold part of a transaction; use --node"
            " to choose an upgraded node"
        )
        return False
    return start.has_transactions or written.is_first_pass

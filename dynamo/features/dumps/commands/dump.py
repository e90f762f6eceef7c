"""`dynamo dump`: writes the keys of a running cluster to a file.

Pages of keys are appended to FILE.partial, which is renamed to FILE when it is complete and on
disk. Each page holds the cursor of the next, so the partial file is all that is needed to resume.
Each page is verified while the nodes prepare the next one, so pipes are verified too.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO, Final

import click

from dynamo.commands.bucket_names import (
    NoKeysSelected,
    allow_empty_option,
)
from dynamo.commands.key_options import help_examples
from dynamo.commands.progress import ProgressLine
from dynamo.core.reports.wording import pluralize
from dynamo.errors import BadRequest, CodecError, DynamoError
from dynamo.features.dumps.commands.dump_checks import (
    ConsistentKeyChecker,
    print_gaps,
    print_omitted_keys,
)
from dynamo.features.dumps.commands.dump_requests import (
    DumpClient,
    key_selection_of,
    with_dump_options,
)
from dynamo.features.dumps.rules.contents import (
    DumpCursor,
    DumpGaps,
    DumpHeader,
    DumpPage,
    DumpPageRequest,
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
    has_stale_end: bool = False  # truncate first: an earlier run may have left trailing bytes

    def count(self, page: DumpPage) -> None:
        self.cursor = page.cursor
        self.keys += len(page.keys)
        self.omitted_keys += len(page.omitted or ())
        self.may_lack |= page.may_lack and not page.omitted
        self.gaps = self.gaps.union(page.gaps)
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
    " that every acknowledged write is included.",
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
    and properties. If a node is down, the command warns that writes with w=1 may be missing. The
    dump does not contain users. If FILE is `-`, it is written to standard output. Use `dynamo
    restore` to load it into any cluster.
    """
    if strict and best_effort:
        raise click.UsageError("--strict and --best-effort cannot be combined")
    selection = key_selection_of(bucket_type, bucket, prefix)
    written = _DumpProgress(DumpVerifier() if verify else None)

    def write(out: BinaryIO) -> None:
        asyncio.run(_dump(urls, selection, out, written, retry_s, best_effort, strict))
        if selection.encoded_key_prefix() and not (
            written.keys or written.omitted_keys or allow_empty
        ):
            raise NoKeysSelected("--type, --bucket and --prefix")

    if not is_stream(file):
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
    if detailed_exit_code and (written.may_lack or written.gaps.nodes):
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
    partial = partial_path_of(path)
    if resume and not partial.exists():
        raise click.ClickException(
            f"cannot resume: {partial} does not exist; omit --resume to start a new dump"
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
                error.add_note(f"To continue {partial}, run the command again with --resume.")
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
        for page in reader.read_pages():
            if written.verifier:
                written.verifier.verify_page(page)
            print_omitted_keys(page, {})
            written.count(page)
            written.frames = FrameWriter(reader.checksum)
            end = reader.offset
    out.seek(end)


async def _dump(
    urls: list[str],
    selection: KeySelection,
    out: BinaryIO,
    written: _DumpProgress,
    retry_s: float,
    best_effort: bool,
    strict: bool,
) -> None:
    """Fetch and write the remaining pages of a dump."""

    async def next_page(has_failed: bool) -> DumpPage:
        if has_failed:  # the set of lagging nodes may have changed since the failure
            behind[:] = (await client.post("/admin/dump", selection, DumpStart)).behind
        wanted = DumpPageRequest(
            origin=header.origin,
            selection=selection,
            bucket_types=[entry.bucket_type for entry in header.buckets if not entry.bucket],
            behind=behind,
            cursor=cursor,
            best_effort=best_effort,
            format=header.format,
            strict=strict,
        )
        return await client.post("/admin/dump/pages", wanted, DumpPage)

    async with DumpClient(urls) as client:
        begun = await client.post("/admin/dump", selection, DumpStart)
        header = written.header or begun.header
        behind = begun.behind
        if (header.origin, header.selection) != (begun.header.origin, selection):
            raise BadRequest(
                "the partial dump is from a different cluster, or was started with a different"
                " --type, --bucket or --prefix; use the same options, or omit --resume"
            )
        if strict and written.may_lack:
            raise BadRequest(
                "the partial dump may lack acknowledged writes; omit --resume or --strict"
            )
        if written.has_stale_end:
            out.truncate()
        if written.header is None:
            written.header, written.frames = header, FrameWriter(FIRST_LINES[header.format])
            out.write(FIRST_LINES[header.format] + written.frames.encode_frame(header))
        progress = ProgressLine("dumping", header.partitions)
        page: DumpPage | None = None
        cursor = written.cursor
        while cursor.partition < header.partitions:
            appending = asyncio.create_task(asyncio.to_thread(written.append, page, out))
            try:
                page = await client.retry(next_page, retry_s)
            finally:
                await appending
            cursor = page.cursor
            progress.update(cursor.partition, written.keys + len(page.keys))
        written.append(page, out)

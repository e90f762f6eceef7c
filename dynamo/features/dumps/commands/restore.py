"""`dynamo restore`: merges a dump into a running cluster, or rolls keys back to it."""

import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import BinaryIO, Final

import click

from dynamo.client.paths import name_bytes
from dynamo.commands.key_options import help_examples
from dynamo.commands.printing import escape_unprintable
from dynamo.commands.progress import ProgressLine
from dynamo.core.ids import Bucket
from dynamo.core.reports.wording import pluralize
from dynamo.errors import CodecError, DynamoError
from dynamo.features.dumps.commands.dump_checks import print_gaps, print_omitted_keys
from dynamo.features.dumps.commands.dump_requests import key_selection_of, with_dump_options
from dynamo.features.dumps.commands.restore_pages import RestoreRun, RestoreSelection
from dynamo.features.dumps.commands.restore_properties import buckets_of
from dynamo.features.dumps.commands.restore_report import RestoreReport
from dynamo.features.dumps.commands.transfer.lines import COMPRESSED
from dynamo.features.dumps.rules.contents import (
    BUCKETS_MAX,
    DumpGaps,
)
from dynamo.features.dumps.rules.frames import FrameReader
from dynamo.features.dumps.rules.verifying import DumpVerifier
from dynamo.terminal.options import (
    RepeatableCommand,
    with_node_options,
)

_MAY_LACK: Final = (
    "warning: the dump may be missing acknowledged writes, because of an absent node, --best-effort"
    " or invalid keys"
)
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


def _parse_time_ms(_ctx: click.Context, _param: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    with suppress(ValueError):
        time = datetime.fromisoformat(text)
        if time.tzinfo is not None and 1970 < time.year < 6000:
            return (time - _EPOCH) // _MILLISECOND
    raise click.BadParameter("expected a time with a time zone, such as 2030-01-31T14:00:00Z")


@click.command(
    cls=RepeatableCommand,
    epilog=help_examples(
        "dynamo restore monday.dump",
        "dynamo restore --roll-back --bucket carts --key ann monday.dump",
        "dynamo restore --roll-back --undelete --bucket carts --dry-run monday.dump",
        "dynamo restore --check monday.dump",
    ),
)
@with_node_options
@with_dump_options
@click.option(
    "--key",
    "names",
    multiple=True,
    metavar="KEY",
    help="Include only this key. Can be repeated. Requires --bucket.",
)
@click.option(
    "--roll-back", is_flag=True, help="Make the dumped values current again, replacing newer ones."
)
@click.option(
    "--before",
    "before_ms",
    metavar="TIME",
    callback=_parse_time_ms,
    help="Do not undo writes and deletes that were made after this ISO 8601 time. The default is"
    " the time at which the restore began.",
)
@click.option("--dry-run", is_flag=True, help="Only list the keys that would change, and how.")
@click.option(
    "--undelete", is_flag=True, help="Also restore keys that were deleted after the dump was taken."
)
@click.option("--replace", "replaces", is_flag=True, help="Overwrite conflicting keys.")
@click.option(
    "--keep-properties",
    is_flag=True,
    help="Leave the properties of existing bucket types unchanged, even if they differ from those"
    " in the dump.",
)
@click.option(
    "--apply-properties",
    is_flag=True,
    help="Also restore properties that were reset, and those that could weaken a bucket that"
    " contains keys, such as a TTL, an eviction policy or a lower quorum.",
)
@click.option(
    "--check",
    is_flag=True,
    help="Only verify the integrity of the dump, without connecting to a cluster.",
)
@click.argument("file", type=click.File("rb"))
def restore(
    urls: list[str],
    bucket_type: str | None,
    bucket: str | None,
    prefix: str | None,
    retry_s: float,
    names: tuple[str, ...],
    roll_back: bool,
    before_ms: int | None,
    dry_run: bool,
    undelete: bool,
    replaces: bool,
    keep_properties: bool,
    apply_properties: bool,
    check: bool,
    file: BinaryIO,
) -> None:
    """Restore a dump into a running cluster.

    FILE is the output of `dynamo dump`, or `-` for standard input. The cluster can be of any size
    and may already contain data. The dump is merged without overwriting newer values or deleting
    keys, so you can safely run the command again after an interruption.

    With --roll-back, the dumped values replace newer ones. With any option, writes and deletes that
    arrive during the restore are kept. After an interruption, the same command continues that
    restore, and keeps the changes made in between.

    The command exits with status 3 if it leaves out keys that need your decision: conflicts, keys
    that changed during the restore or cannot be rolled back, and keys that are missing although
    this cluster has had them.
    """
    selection = key_selection_of(bucket_type, bucket, prefix)
    if keep_properties and apply_properties:
        raise click.UsageError("--keep-properties and --apply-properties cannot be combined")
    if names and (bucket is None or prefix is not None):
        raise click.UsageError("--key requires --bucket, and cannot be combined with --prefix")
    if "" in names:
        raise click.UsageError("--key cannot be empty")
    if check and (dry_run or roll_back or before_ms is not None):
        raise click.UsageError("--check reads only the file; use --dry-run to preview a restore")
    keys = RestoreSelection(selection, list(map(name_bytes, names)))
    if file.isatty():
        raise click.UsageError("cannot read a dump from a terminal; use a pipe or specify a file")
    buckets: set[Bucket] = set()
    if check or file.seekable():
        start = 0 if check else file.tell()
        with _name_file_in_errors(file, "Nothing was restored."):
            dump_summary, omitted, buckets = _verify_dump(_open_reader(file), keys)
        ProgressLine.print_message(dump_summary, err=not check)
        if check and omitted:
            raise click.ClickException(
                f"the dump omits {pluralize(omitted, 'key')}, listed above. Its other keys can be"
                " restored, but keep your earlier dumps."
            )
        if check:
            return
        file.seek(start)
    run = RestoreRun(
        keys=keys,
        report=RestoreReport(dry_run=dry_run, roll_back=roll_back),
        retry_s=retry_s,
        undelete=undelete,
        replaces=replaces,
        roll_back=roll_back,
        before_ms=before_ms,
        dry_run=dry_run,
        keep_properties=keep_properties,
        apply_properties=apply_properties,
    )
    try:
        with _name_file_in_errors(file, ""):
            asyncio.run(run.run(urls, _open_reader(file), buckets))
    except (DynamoError, click.ClickException, KeyboardInterrupt):
        if done := run.report.counts.total():
            ProgressLine.print_message(
                f"stopped after {pluralize(done, 'key')}; it is safe to run the command again"
            )
        raise
    if not file.seekable():  # for a seekable file, the check has already warned
        print_gaps(run.gaps)
        if run.may_lack:
            ProgressLine.print_message(_MAY_LACK)
    run.report.finish()


@contextmanager
def _name_file_in_errors(file: BinaryIO, consequence: str) -> Iterator[None]:
    """Name the file in the errors of reading it."""
    name = "standard input" if file is sys.stdin.buffer else file.name
    try:
        yield
    except (CodecError, OSError) as error:
        why = error.strerror if isinstance(error, OSError) else error
        raise click.ClickException(f"cannot use {name}: {why}. {consequence}".rstrip()) from error


def _open_reader(file: BinaryIO) -> FrameReader:
    """A reader for a dump. Raises `CodecError` if the file is not a dump."""
    start = b""

    def read(size: int) -> bytes:
        nonlocal start
        data = file.read(size)
        if not start and (start := data).startswith(COMPRESSED):
            raise CodecError(
                "the file is compressed; decompress it first, for example `zcat FILE | dynamo"
                " restore -`"
            )
        return data

    return FrameReader(read)


def _verify_dump(reader: FrameReader, wanted: RestoreSelection) -> tuple[str, int, set[Bucket]]:
    """Read a whole dump. Returns its description, how many selected keys it omits, and its buckets.

    Raises:
        CodecError: it is truncated or altered, or has a key whose state a node would refuse.
    """
    header = reader.header
    keys = 0
    may_lack = False
    progress = ProgressLine("checking", header.partitions)
    verifier = DumpVerifier()
    omitted = 0
    gaps = DumpGaps()
    buckets: set[Bucket] = set()
    for page in reader.read_pages():
        verifier.verify_page(page)
        print_omitted_keys(page, {})
        omitted += sum(map(wanted.includes, page.omitted or ()))
        selected = wanted.states_in(page)
        keys += len(selected)
        if len(buckets) < BUCKETS_MAX:
            buckets |= buckets_of(selected)
        gaps = gaps.union(page.gaps)
        may_lack |= page.may_lack
        progress.update(page.position.partition, keys)
    print_gaps(gaps)
    wanted.require_matches()
    if not keys:
        ProgressLine.print_message("warning: the dump contains no keys")
    began_at = datetime.fromtimestamp(header.began_at_ms // 1000, UTC)
    verdict = "dump is incomplete" if omitted else "dump verified"
    summary = (
        f"{verdict}: {pluralize(keys, 'key')} from cluster"
        f" {escape_unprintable(header.origin.name)}, {began_at:%Y-%m-%d %H:%M} UTC"
        + (f"\n{_MAY_LACK}" if may_lack else "")
    )
    return summary, omitted, buckets

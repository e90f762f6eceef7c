"""`dynamo restore`: merges a dump into a running cluster."""

import asyncio
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import BinaryIO, Final

import click
from msgspec.structs import replace

from dynamo.commands.dump_checks import print_gaps, print_omitted_keys
from dynamo.commands.dump_requests import (
    DumpClient,
    KeysInConflict,
    ProgressLine,
    key_selection_of,
    retry_request,
    with_dump_options,
)
from dynamo.commands.key_options import help_examples
from dynamo.commands.printing import as_one_line, escape_unprintable
from dynamo.commands.restore_properties import PropertyRestorer, buckets_of
from dynamo.commands.transfer.lines import COMPRESSED
from dynamo.core.dumps.contents import (
    BUCKETS_MAX,
    DumpGaps,
    KeySelection,
    RestorePageRequest,
    RestorePreparation,
)
from dynamo.core.dumps.frames import FrameReader
from dynamo.core.dumps.restoring import Outcome
from dynamo.core.dumps.verifying import DumpVerifier
from dynamo.core.ids import Bucket, decode_key
from dynamo.core.reports.wording import pluralize
from dynamo.errors import CodecError, DynamoError
from dynamo.terminal.options import RepeatableCommand, with_node_options

_OTHER_OUTCOMES: Final[dict[Outcome, tuple[str, str]]] = {
    "kept": (
        "key already has the same or a newer value",
        "keys already have the same or newer values",
    ),
    "expired": ("key has expired since the dump", "keys have expired since the dump"),
    "deleted": (
        "key was deleted after the dump; pass --undelete to restore it",
        "keys were deleted after the dump; pass --undelete to restore them",
    ),
}

_MAY_LACK: Final = (
    "warning: the dump may be missing acknowledged writes, because of an absent node, --best-effort"
    " or invalid keys"
)
_NONE_SELECTED: Final = "no keys in the dump match --type, --bucket and --prefix"


@click.command(
    cls=RepeatableCommand,
    epilog=help_examples(
        "dynamo restore monday.dump",
        "dynamo restore --bucket carts --undelete monday.dump",
        "dynamo restore --check monday.dump",
    ),
)
@with_node_options
@with_dump_options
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

    Keys that cannot be merged without losing data are left unchanged and listed, and the command
    exits with status 3.
    """
    selection = key_selection_of(bucket_type, bucket, prefix)
    if keep_properties and apply_properties:
        raise click.UsageError("--keep-properties and --apply-properties cannot be combined")
    if file.isatty():
        raise click.UsageError("cannot read a dump from a terminal; use a pipe or specify a file")
    buckets: set[Bucket] = set()
    if check or file.seekable():
        start = 0 if check else file.tell()
        with _name_file_in_errors(file, "Nothing was restored."):
            dump_summary, omitted, buckets = _verify_dump(_open_reader(file), selection)
        ProgressLine.print_message(dump_summary, err=not check)
        if check and omitted:
            raise click.ClickException(
                f"the dump omits {pluralize(omitted, 'key')}, listed above. Its other keys can be"
                " restored, but keep your earlier dumps."
            )
        if check:
            return
        file.seek(start)
    outcomes: Counter[Outcome] = Counter()
    try:
        with _name_file_in_errors(file, ""):
            reader = _open_reader(file)
            may_lack, gaps = asyncio.run(
                _restore(
                    urls,
                    reader,
                    selection,
                    outcomes,
                    retry_s,
                    undelete,
                    replaces,
                    keep_properties,
                    apply_properties,
                    buckets,
                )
            )
    except (DynamoError, click.ClickException):
        if outcomes:
            ProgressLine.print_message(
                f"stopped after {pluralize(outcomes.total(), 'key')}; it is safe to run the"
                " command again"
            )
        raise
    if not file.seekable():  # for a seekable file, the check has already warned
        print_gaps(gaps)
        if may_lack:
            ProgressLine.print_message(_MAY_LACK)
    ProgressLine.print_message(f"restored {pluralize(outcomes['restored'], 'key')}", err=False)
    for outcome, words in _OTHER_OUTCOMES.items():
        if outcomes[outcome]:
            click.echo(pluralize(outcomes[outcome], *words))
    if outcomes["conflict"]:
        raise KeysInConflict(outcomes["conflict"])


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


def _verify_dump(reader: FrameReader, selection: KeySelection) -> tuple[str, int, set[Bucket]]:
    """Read a whole dump. Returns its description, how many selected keys it omits, and its buckets.

    Raises:
        CodecError: it is truncated or altered, or has a key whose state a node would refuse.
    """
    header = reader.header
    keys = 0
    prefix = selection.encoded_key_prefix()
    may_lack = False
    progress = ProgressLine("checking", header.partitions)
    verifier = DumpVerifier()
    omitted = 0
    gaps = DumpGaps()
    buckets: set[Bucket] = set()
    for page in reader.read_pages():
        verifier.verify_page(page)
        print_omitted_keys(page, {})
        omitted += sum(key.startswith(prefix) for key in page.omitted or ())
        selected = [key for key in page.keys if key.startswith(prefix)]
        keys += len(selected)
        if len(buckets) < BUCKETS_MAX:
            buckets |= buckets_of(selected)
        gaps = gaps.union(page.gaps)
        may_lack |= page.may_lack
        progress.update(page.cursor.partition, keys)
    print_gaps(gaps)
    if prefix and not keys:
        raise CodecError(_NONE_SELECTED)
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


async def _restore(
    urls: list[str],
    reader: FrameReader,
    selection: KeySelection,
    outcomes: Counter[Outcome],
    retry_s: float,
    undelete: bool,
    replaces: bool,
    keep_properties: bool,
    apply_properties: bool,
    buckets: set[Bucket],
) -> tuple[bool, DumpGaps]:
    """Restore the selected keys, and add what became of them to `outcomes`.

    Returns whether the dump may lack acknowledged writes, and its gaps.
    """

    async def send(_has_failed: bool) -> list[Outcome]:
        given = RestorePageRequest(
            header.origin, list(left), list(left.values()), undelete, pieces, replaces
        )
        return await client.restore(given)

    header = reader.header
    prefix = selection.encoded_key_prefix()
    may_lack = False
    if prefix:
        entries = [entry for entry in header.buckets if selection.includes(entry.name)]
        header = replace(header, selection=selection, buckets=entries)
    async with DumpClient(urls) as client:
        preparation = RestorePreparation(header, keep_properties, apply_properties)
        properties = PropertyRestorer(client, preparation)
        await properties.begin(buckets)
        gaps = DumpGaps()
        progress = ProgressLine("restoring", header.partitions)
        for page in reader.read_pages():
            pairs = zip(page.keys, page.states, strict=True)
            left = {key: state for key, state in pairs if key.startswith(prefix)}
            pieces = [piece for piece in page.pieces if piece.key.startswith(prefix)]
            await properties.prepare_keys(left.keys())
            gaps = gaps.union(page.gaps)
            while left or pieces:
                done = await retry_request(send, retry_s)
                outcomes.update(done)
                for key, outcome in zip(left, done, strict=False):
                    if outcome == "conflict":
                        name = b"/".join(decode_key(key)).decode(errors="surrogateescape")
                        ProgressLine.print_message(f"conflict: {as_one_line(name)}", err=False)
                left = dict(list(left.items())[len(done) :])
                pieces = []
            may_lack |= page.may_lack
            progress.update(page.cursor.partition, outcomes.total())
    if prefix and not outcomes:
        raise CodecError(_NONE_SELECTED)
    return may_lack, gaps

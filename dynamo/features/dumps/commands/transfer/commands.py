"""The arguments, help and main steps of `dynamo import` and `dynamo export`."""

import codecs
import importlib.util
import io
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import click

from dynamo.client.network.blocking import run_blocking
from dynamo.client.options import PutOptions
from dynamo.client.paths import Quorum, name_bytes
from dynamo.commands import key_options as options
from dynamo.commands.bucket_names import (
    NoKeysSelected,
    allow_empty_option,
    check_bucket_argument,
    require_unambiguous_bucket,
)
from dynamo.commands.key_options import help_examples
from dynamo.commands.printing import as_one_line
from dynamo.commands.progress import ProgressLine
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.reports.wording import pluralize
from dynamo.features.dumps.commands.dump_requests import (
    BlockingDumpClient,
    KeysInConflict,
    retry_option,
)
from dynamo.features.dumps.commands.transfer.destination import ImportDestination
from dynamo.features.dumps.commands.transfer.exporting import (
    may_have_default_ttl,
    read_spooled_values,
    spool_keys,
)
from dynamo.features.dumps.commands.transfer.files import (
    name_file_in_errors,
    open_input,
    read_entries,
)
from dynamo.features.dumps.commands.transfer.fragments import split_long_values
from dynamo.features.dumps.commands.transfer.importer import Done, Importer
from dynamo.features.dumps.commands.transfer.json_lines import encode_json_line
from dynamo.features.dumps.commands.transfer.large_keys import LargeKeyTransfer, is_large_collection
from dynamo.features.dumps.commands.transfer.lines import BadLine
from dynamo.features.dumps.commands.transfer.pacing import ImportPacer
from dynamo.features.dumps.commands.transfer.records import (
    KEY_SEPARATOR,
    ImportEntry,
    KeyValueFields,
    Record,
    records_of_siblings,
    split_into_part_records,
)
from dynamo.features.dumps.commands.transfer.repeats import FirstLines
from dynamo.features.dumps.commands.transfer.requests import TransferClient
from dynamo.features.dumps.commands.transfer.summary import ImportSummary
from dynamo.features.dumps.commands.transfer.tables import encode_row, header_row
from dynamo.process.installation import install_command_for_extra
from dynamo.terminal.options import (
    STANDARD_OUTPUT,
    OutputPath,
    RepeatableCommand,
    current_command_with_option,
    with_node_options,
)
from dynamo.terminal.output_files import is_stream, open_output, overwrite_option

_REQUEST_S: Final = 60.0
_PIPE_STEP: Final = 100_000  # keys between progress messages when the input is a pipe
_FORMATS: Final = {".csv": "csv", ".tsv": "csv", ".jsonl": "jsonl", ".ndjson": "jsonl"}

_bucket = click.argument("name", metavar="BUCKET", callback=check_bucket_argument)


class _InputPath(click.Path):
    """A path argument whose error never echoes a URL, which may contain a password."""

    def fail(
        self, message: str, param: click.Parameter | None = None, ctx: click.Context | None = None
    ) -> NoReturn:
        text = (
            "expected a file, got a URL. To import from Redis, use --from URL."
            if "://" in message
            else message
        )
        raise click.BadParameter(text, ctx, param, param_hint="'FILE'")


class _KeysRepeated(click.ClickException):
    """Ends an import that skipped records because the file has earlier ones with the same keys."""

    exit_code = KeysInConflict.exit_code

    def __init__(self, count: int, conflict_count: int) -> None:
        conflicts = (
            f" Also, {pluralize(conflict_count, 'key was', 'keys were')} left unchanged because of"
            " conflicts with the cluster's values."
        )
        super().__init__(
            f"{pluralize(count, 'record was', 'records were')} not stored because the file repeats"
            f" a key.{conflicts if conflict_count else ''} If the records are distinct, choose a"
            " unique field with --key, or repeat --key to join several fields. Otherwise, remove"
            " the records that you do not want, and run the following command. It stores the last"
            " record of each key, and overwrites the"
            f" cluster's values:\n  {current_command_with_option('--replace')}"
        )


def _format(default: str) -> Callable[[options.Command], options.Command]:
    description = f"File format. By default, it is inferred from the file extension, {default}."
    return click.option("--format", "form", type=click.Choice(["jsonl", "csv"]), help=description)


def _encoding(ctx: click.Context, param: click.Parameter, given: str | None) -> str | None:
    try:
        io.TextIOWrapper(io.BytesIO(), given)
    except (LookupError, ValueError):
        raise click.BadParameter(
            f"{given!r} is not a known text encoding, such as utf-8 or cp1252."
        ) from None
    return given


@click.command(
    "import",
    cls=RepeatableCommand,
    epilog=help_examples(
        "dynamo import fruit fruit.jsonl",
        "dynamo import users users.csv --key email --replace",
        "dynamo import orders export.json --key Item.PK --key Item.SK",
        "zcat fruit.jsonl.gz | dynamo import fruit -",
        "dynamo import --from redis://old:6379",
    ),
)
@with_node_options
@options.bucket_type
@click.option(
    "--key",
    "keys",
    multiple=True,
    metavar="FIELD",
    help="Use this field, or a nested field such as a.b, as the key, and store the whole record as"
    " JSON. Repeat it to join several fields into one key.",
)
@click.option(
    "--key-separator",
    metavar="TEXT",
    help="Text between the fields of a key. Only the last field may contain it."
    f"  [default: {KEY_SEPARATOR}]",
)
@click.option(
    "--value",
    metavar="FIELD",
    help="Store only this field instead of the whole record. Requires --key.",
)
@click.option(
    "--replace", is_flag=True, help="Overwrite existing keys, including keys with siblings."
)
@click.option(
    "--columns", metavar="NAME,NAME", help="Column names for a CSV file without a header row."
)
@click.option(
    "--objects",
    is_flag=True,
    help="In a Redis database, store plain objects, which the Redis GET command cannot read.",
)
@_format("or else from the first line")
@click.option(
    "--encoding",
    callback=_encoding,
    metavar="NAME",
    help="Character encoding of the file, if it is not UTF-8 or UTF-16.",
)
@options.ttl
@options.w
@retry_option
@click.option(
    "--rate",
    type=click.IntRange(min=1),
    metavar="KEYS",
    help="Process at most this many keys per second. By default, there is no limit.",
)
@click.option(
    "--from",
    "source",
    metavar="URL",
    help="Import from a Redis, Valkey or Kvrocks server instead of a file.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Report what can be imported, without storing anything. Requires --from.",
)
@click.option(
    "--skip-unsupported",
    is_flag=True,
    help="Continue even if some keys cannot be imported. Requires --from.",
)
@click.option(
    "--allow-incomplete",
    is_flag=True,
    help="Continue even if the source is missing data, for example because it is a lagging"
    " replica. Requires --from.",
)
@click.option(
    "--merge",
    is_flag=True,
    help="Import into databases that already contain keys. This keeps or brings back the keys that"
    " were deleted on only one side. Requires --from.",
)
@click.argument("name", metavar="[BUCKET]", required=False)
@click.argument(
    "path",
    metavar="[FILE]",
    required=False,
    type=_InputPath(exists=True, dir_okay=False, allow_dash=True, path_type=Path),
)
def import_(
    urls: list[str],
    bucket_type: str,
    keys: tuple[str, ...],
    key_separator: str | None,
    value: str | None,
    replace: bool,
    columns: str | None,
    objects: bool,
    form: str | None,
    encoding: str | None,
    ttl_s: float | None,
    w: Quorum | None,
    retry_s: float,
    rate: int | None,
    source: str | None,
    dry_run: bool,
    skip_unsupported: bool,
    allow_incomplete: bool,
    merge: bool,
    name: str | None,
    path: Path | None,
) -> None:
    """Import keys from a JSON Lines or CSV file, or from Redis.

    BUCKET and FILE are required unless you use --from. If FILE is `-`, reads standard input. By
    default, each record must contain a key and a value, in the format that `dynamo export` writes.
    For other records, use --key to specify the field or column that contains the key.

    Keys that already exist in BUCKET are skipped and counted, so an import can safely be repeated.
    Exits with status 3 if an existing key, or an earlier record with the same key, has a different
    value. A file is validated before anything is stored, whereas input from a pipe is stored up to
    the first invalid line. With --type redis, BUCKET is a database number from 0 to 15, and the
    keys are stored for use by Redis clients.

    With --from, checks all databases on a Redis server, copies their keys and TTLs, and verifies
    the result. The destination databases must be empty, unless you pass --merge. To import a single
    database, end the URL with its number; BUCKET can then specify a different destination database.
    The URL of any Redis Cluster node imports the whole cluster, and the URL of a Sentinel imports
    from its master.
    """
    importer = partial(
        Importer,
        options=PutOptions(w=w, dw=w, ttl_s=ttl_s),  # as in `put_options_of_flags`
        replaces=replace,
        retry_s=retry_s,
        pacer=ImportPacer(rate),
    )
    if key_separator is not None and not (key_separator and len(keys) > 1):
        raise click.UsageError(
            "--key-separator requires several --key options, and cannot be empty"
        )
    if source is not None:
        of_files = (path, keys or None, value, columns, objects or None, form, encoding, ttl_s)
        if any(option is not None for option in of_files) or bucket_type not in (
            "default",
            "redis",
        ):
            raise click.UsageError(
                "--from cannot be combined with FILE, --type, --ttl, --objects or file format"
                " options"
            )
        if importlib.util.find_spec("redis") is None:
            raise click.ClickException(
                f"--from requires redis-py: {install_command_for_extra('redis')}"
            )
        from dynamo.features.dumps.commands.transfer.from_redis.migration import import_from_redis

        with _client(urls) as client:
            import_from_redis(
                source,
                name,
                client,
                importer,
                is_dry=dry_run,
                skips_unfit=skip_unsupported,
                allows_gaps=allow_incomplete,
                merges=merge,
                retry_s=retry_s,
            )
        return
    if name is None or path is None:
        raise click.UsageError("Missing argument: specify BUCKET and FILE, or --from URL.")
    require_unambiguous_bucket(name)
    if dry_run or skip_unsupported or allow_incomplete or merge:
        raise click.UsageError(
            "--dry-run, --skip-unsupported, --allow-incomplete and --merge require --from"
        )
    if value is not None and not keys:
        raise click.UsageError("--value requires --key")
    if columns is not None and (form == "jsonl" or not columns.strip(", ")):
        raise click.UsageError(
            "--columns requires a CSV file and a list of column names, such as id,name"
        )
    layout = KeyValueFields(keys, value, key_separator or KEY_SEPARATOR) if keys else None
    read = partial(
        read_entries,
        form="csv" if columns else form or _FORMATS.get(path.suffix.lower()),
        encoding=encoding,
        layout=layout,
        columns=[column.strip() for column in columns.split(",")] if columns else None,
    )
    with name_file_in_errors(path), open_input(path) as file, _client(urls) as client:
        requests = TransferClient(client, name, bucket_type)
        destination = ImportDestination(requests, as_objects=objects)
        if name_bytes(bucket_type) == REDIS_TYPE and not (destination.is_redis or objects):
            raise click.UsageError(
                f"Redis clients cannot read bucket {as_one_line(name)}; specify a database from 0"
                " to 15, or pass --objects to store plain objects for HTTP clients"
            )
        storable = destination.validate_entries
        read = partial(read, is_redis=destination.is_redis)
        total = None
        if file.seekable():
            start = file.tell()
            size_bytes = file.seek(0, io.SEEK_END)
            file.seek(start)
            total = _checked(storable(read(file, lambda _: None)), file, size_bytes)
            file.seek(start)
        with closing(FirstLines()) as first_lines:
            summary = ImportSummary(destination.ttl_s if ttl_s is None else 0, first_lines)
            entries = storable(read(file, ProgressLine.print_message))
            _import(importer(requests), entries, summary, total)


def _import(
    importer: Importer, entries: Iterable[ImportEntry], summary: ImportSummary, total: int | None
) -> None:
    progress = ProgressLine("importing", total or 1)

    def tell(page: list[Done]) -> bool:
        before = summary.total
        goes_on = summary.add(page)
        if total is not None:
            progress.update(summary.total, summary.total)
        elif before // _PIPE_STEP < summary.total // _PIPE_STEP:  # a pipe's length is unknown
            ProgressLine.print_message(f"importing: {pluralize(summary.total, 'key')}")
        else:
            progress.show(pluralize(summary.total, "key"))
        return goes_on

    try:
        importer.run(entries, tell)
    finally:
        for line in summary.lines():
            ProgressLine.print_message(line, err=False)
    if summary.failed:
        raise click.ClickException(summary.failure_message())
    if summary.skipped_repeat_count:
        raise _KeysRepeated(summary.skipped_repeat_count, summary.conflict_count)
    if summary.conflict_count:
        raise KeysInConflict(summary.conflict_count)


def _checked(entries: Iterable[ImportEntry], file: io.BufferedReader, size_bytes: int) -> int:
    count = 0
    progress = ProgressLine("checking", size_bytes or 1)
    try:
        for count, _ in enumerate(entries, start=1):
            if not count % 1000:
                progress.update(file.tell(), count)
    except BadLine as error:
        error.add_note("Nothing was imported.")
        raise
    return count


@click.command(
    epilog=help_examples(
        "dynamo export fruit fruit.jsonl",
        "dynamo export fruit fruit.csv --separator ';'",
        "dynamo export fruit - | gzip > fruit.jsonl.gz",
    )
)
@with_node_options
@options.bucket_type
@options.prefix
@_format("falling back to jsonl")
@click.option(
    "--separator",
    type=click.Choice([",", ";", "tab"]),
    help="CSV field separator. Defaults to a tab for .tsv files, and a comma otherwise.",
)
@retry_option
@overwrite_option
@allow_empty_option
@_bucket
@click.argument("path", metavar="FILE", type=OutputPath())
def export(
    urls: list[str],
    bucket_type: str,
    prefix: str | None,
    form: str | None,
    separator: str | None,
    retry_s: float,
    overwrite: bool,
    allow_empty: bool,
    name: str,
    path: Path,
) -> None:
    """Export a bucket as JSON Lines or CSV.

    Writes one record per value to FILE, or to standard output if FILE is `-`. Records are
    unordered, and each sibling is a separate record. `dynamo import` can read the output. For
    backups, use `dynamo dump` instead.
    """
    suffix = path.suffix.lower()
    preamble = b""
    if suffix in (".xlsx", ".xls", ".ods", ".gz", ".zip") and form is None:
        raise click.UsageError(
            f"cannot write {suffix} files; specify a .csv or .jsonl file, or `-`"
        )
    render: Callable[[Record], bytes] = encode_json_line
    if (form or _FORMATS.get(suffix)) == "csv":
        between = (separator or ("tab" if suffix == ".tsv" else ",")).replace("tab", "\t")
        # Excel needs a byte order mark to read UTF-8, but programs in a pipe do not expect one.
        preamble = (b"" if is_stream(path) else codecs.BOM_UTF8) + header_row(between)
        render = partial(encode_row, separator=between)
    elif separator is not None:
        raise click.UsageError("--separator requires a .csv file or --format csv")
    keys = conflicts = 0
    with (
        open_output(path, overwrite=overwrite) as file,
        tempfile.TemporaryFile() as spool,
        _client(urls) as client,
    ):
        requests = TransferClient(client, name, bucket_type)
        bucket = requests.objects
        listed = spool_keys(spool, bucket, prefix)
        if not (listed or allow_empty):
            selection = f"bucket {as_one_line(name)} of type {as_one_line(bucket_type)}"
            raise NoKeysSelected(f"--prefix in {selection}" if prefix else selection)
        progress = ProgressLine("exporting", listed)
        is_redis = (
            requests.bucket.bucket_type == REDIS_TYPE and requests.read_limits().is_redis_database
        )
        database = requests if is_redis else None
        records = partial(
            records_of_siblings, says_never=may_have_default_ttl(bucket), is_redis=is_redis
        )
        file.write(preamble)
        for key, found in read_spooled_values(spool, bucket, database, retry_s):
            its = records(key, found, time.time())
            if is_large_collection(found):
                large = LargeKeyTransfer(requests, retry_s)
                its = split_into_part_records(its, large.read_pages(key, is_redis=is_redis))
            file.writelines(map(render, split_long_values(its)))
            if found.siblings:
                keys += 1
            if len(found.siblings) > 1:
                conflicts += 1
            progress.update(keys, keys)
    ProgressLine.print_message(f"exported {pluralize(keys, 'key')}", err=path == STANDARD_OUTPUT)
    if conflicts:
        ProgressLine.print_message(
            f"{pluralize(conflicts, 'key has', 'keys have')} siblings; each sibling was exported"
            " as a separate record"
        )


@contextmanager
def _client(urls: list[str]) -> Iterator[BlockingDumpClient]:
    client = BlockingDumpClient(urls, _REQUEST_S)
    try:
        yield client
    finally:
        run_blocking(client.close())

"""`dynamo keys`, `buckets` and `bucket`: listings, and commands for one whole bucket."""

import sys
from collections.abc import Iterable
from dataclasses import asdict

import click
from click.core import ParameterSource

from dynamo.client.answers import JsonObject
from dynamo.client.bucket_requests import LISTING_S
from dynamo.client.errors import Refused
from dynamo.client.paths import Quorum
from dynamo.client.sync_client import SyncClient
from dynamo.commands import key_options as options
from dynamo.commands import prefixes
from dynamo.commands.bucket_names import check_bucket_argument
from dynamo.commands.bucket_sizes import show_bucket_sizes
from dynamo.commands.conflicts import print_conflicts
from dynamo.commands.key_options import help_examples
from dynamo.commands.merging_databases import confirm_merging, databases_to_confirm, yes_option
from dynamo.commands.printing import as_one_line, print_json
from dynamo.commands.properties_option import (
    allows_unknown,
    parse_properties,
    print_properties,
    refusal_reason_of,
)
from dynamo.errors import BadRequest
from dynamo.terminal.options import given_credential_options, with_node_options

_allow_partial = click.option(
    "--allow-partial",
    is_flag=True,
    help="If the result could be incomplete, print it with a warning instead of failing.",
)
_name = click.argument("name", metavar="BUCKET", callback=check_bucket_argument)


@click.command(
    epilog=help_examples(
        "dynamo keys fruit",
        "dynamo keys --type carts shop --prefix alice: --json",
        "dynamo keys sessions --index user_bin=alice",
        "dynamo keys sessions --index started_int=0 --to 1700000000",
        "dynamo keys carts --conflicts",
    )
)
@with_node_options
@options.bucket_type
@options.prefix
@options.group
@options.index_option("List only keys that have this secondary index entry.")
@click.option(
    "--to",
    "last",
    metavar="TERM",
    help="Match the range from the --index term to this term, inclusive.",
)
@click.option("--reverse", is_flag=True, help="List the keys in descending order.")
@click.option(
    "--conflicts",
    is_flag=True,
    help="List only keys that have siblings. This reads every key, or every key with --prefix.",
)
@options.r
@_allow_partial
@options.timeout_option(LISTING_S)
@options.as_json
@_name
def keys(
    urls: list[str],
    bucket_type: str,
    prefix: str | None,
    group: str | None,
    indexes: options.Entries,
    last: str | None,
    reverse: bool,
    conflicts: bool,
    r: Quorum | None,
    allow_partial: bool,
    timeout_s: float,
    as_json: bool,
    name: str,
) -> None:
    """List or search the keys in a bucket.

    Prints one key per line. A key that contains unprintable characters is printed as a JSON string.
    Without --prefix, --group, --index or --reverse, the command scans the whole bucket and the
    output is unordered. A nonzero exit status or a warning means that the list is incomplete.

    With --conflicts, each key that cannot be read is reported on standard error, and the exit
    status is 1.
    """
    entries = [(field, term) for field, terms in indexes.items() for term in terms]
    if len(entries) + (prefix is not None) > 1:
        raise click.UsageError("specify either --prefix or a single --index")
    if last is not None and not entries:
        raise click.UsageError("--to requires --index FIELD=TERM as the start of the range")
    if conflicts and (entries or reverse or group is not None):
        raise click.UsageError("--conflicts cannot be combined with --index, --group or --reverse")
    if r is not None and not (entries or conflicts):
        raise click.UsageError("-r requires --index FIELD=TERM or --conflicts")
    with SyncClient(urls, **given_credential_options()) as client:
        asked = client.bucket(name, bucket_type=bucket_type)
        if conflicts:
            print_conflicts(
                asked,
                prefix=prefix,
                r=r,
                allow_partial=allow_partial,
                timeout_s=timeout_s,
                as_json=as_json,
            )
            return
        if entries:
            listed = asked.query(
                *entries[0],
                last,
                group=group,
                reverse=reverse,
                r=r,
                allow_partial=allow_partial,
                timeout_s=timeout_s,
            )
        else:
            listed = asked.list_keys(
                prefix=prefix,
                group=group,
                reverse=reverse,
                timeout_s=timeout_s,
                allow_partial=allow_partial,
            )
        _print_names(listed, as_json=as_json)


@click.command(
    epilog=help_examples("dynamo buckets", "dynamo buckets --type carts", "dynamo buckets --sizes")
)
@with_node_options
@options.bucket_type
@click.option(
    "--sizes",
    is_flag=True,
    help="Estimate each bucket's keys and bytes, largest first. Without --type, this covers all"
    " bucket types and Redis databases.",
)
@_allow_partial
@options.timeout_option(LISTING_S)
@options.as_json
def buckets(
    urls: list[str],
    bucket_type: str,
    sizes: bool,
    allow_partial: bool,
    timeout_s: float,
    as_json: bool,
) -> None:
    """List non-empty buckets.

    Lists the buckets of one bucket type, in the same format as `dynamo keys`. To list the types,
    use `dynamo bucket-type list`.
    """
    if sizes:
        source = click.get_current_context().get_parameter_source("bucket_type")
        only_type = None if source is ParameterSource.DEFAULT else bucket_type
        with SyncClient(urls, timeout_s=timeout_s, **given_credential_options()) as client:
            show_bucket_sizes(client, only_type, as_json=as_json)
        return
    with SyncClient(urls, **given_credential_options()) as client:
        listed = client.list_buckets(
            bucket_type=bucket_type, timeout_s=timeout_s, allow_partial=allow_partial
        )
        _print_names(listed, as_json=as_json)


def _print_names(names: Iterable[str], *, as_json: bool) -> None:
    if as_json:
        print_json(list(names))
        return
    for name in names:
        click.echo(as_one_line(name))


@click.group(
    epilog=help_examples("dynamo bucket show fruit", "dynamo bucket update cache '{\"ttl_s\":60}'")
)
def bucket() -> None:
    """Configure, count or flush a bucket.

    Buckets do not need to be created. A bucket inherits the properties of its type unless you
    override them with `dynamo bucket update`.
    """


@bucket.command(epilog=help_examples("dynamo bucket show fruit"))
@with_node_options
@options.bucket_type
@options.as_json
@_name
def show(urls: list[str], bucket_type: str, as_json: bool, name: str) -> None:
    """Print all properties of a bucket.

    The read-only property conflict_policy shows how concurrent writes are handled. With causal, the
    default, a write replaces only values that its client has read, or that were read on its behalf.
    """
    with SyncClient(urls, **given_credential_options()) as client:
        properties = client.bucket(name, bucket_type=bucket_type).properties()
    (print_json if as_json else print_properties)(properties)


@bucket.command(epilog=help_examples("dynamo bucket update cache '{\"ttl_s\":60}'"))
@with_node_options
@options.bucket_type
@allows_unknown
@yes_option
@_name
@click.argument("properties", callback=parse_properties)
def update(
    urls: list[str],
    bucket_type: str,
    allow_unknown: bool,
    yes: bool,
    name: str,
    properties: JsonObject,
) -> None:
    """Update the properties of a bucket.

    PROPERTIES is a JSON object containing the properties to change, or @FILE to read that object
    from a file. Other properties keep their values.
    """
    if not yes:
        confirm_merging(databases_to_confirm(urls, bucket_type, name, properties))
    with SyncClient(urls, **given_credential_options()) as client:
        changed = client.bucket(name, bucket_type=bucket_type)
        try:
            changed.set_properties(properties, allow_unknown=allow_unknown)
        except Refused as refused:
            raise BadRequest(
                f"cannot update {as_one_line(name)}: {refusal_reason_of(refused)}"
            ) from refused
    click.echo(f"{as_one_line(name)} updated")


@bucket.command(epilog=help_examples("dynamo bucket reset cache"))
@with_node_options
@options.bucket_type
@yes_option
@_name
def reset(urls: list[str], bucket_type: str, yes: bool, name: str) -> None:
    """Reset a bucket's properties to those of its type.

    The bucket's keys are not affected.
    """
    with SyncClient(urls, **given_credential_options()) as client:
        if not yes and databases_to_confirm(urls, bucket_type, name):
            inherited = client.bucket_type(bucket_type)["props"]
            assert isinstance(inherited, dict), "the report of a type has its properties"
            confirm_merging(databases_to_confirm(urls, bucket_type, name, inherited))
        client.bucket(name, bucket_type=bucket_type).reset_properties()
    click.echo(f"{as_one_line(name)} reset to the properties of its bucket type")


@bucket.command(
    epilog=help_examples(
        "dynamo bucket count fruit",
        "dynamo bucket count orders --prefix acme:",
        "dynamo bucket count --type redis 0",
    )
)
@with_node_options
@options.bucket_type
@options.prefix
@options.group
@_allow_partial
@options.timeout_option(LISTING_S)
@options.as_json
@_name
def count(
    urls: list[str],
    bucket_type: str,
    prefix: str | None,
    group: str | None,
    allow_partial: bool,
    timeout_s: float,
    as_json: bool,
    name: str,
) -> None:
    """Count the keys in a bucket.

    This scans the whole bucket, or one --group. With --prefix instead, it reads the matching keys,
    and also prints the size of their names and values. That size is not disk usage: it excludes
    replicas, metadata and compression.
    """
    with SyncClient(urls, **given_credential_options()) as client:
        counted = client.bucket(name, bucket_type=bucket_type)
        if prefix is None or group is not None:
            total = counted.count_keys(
                prefix=prefix, group=group, timeout_s=timeout_s, allow_partial=allow_partial
            )
            document: JsonObject = {"keys": total}
            text = str(total)
        else:
            size = prefixes.measure_with_progress(
                counted, prefix, timeout_s, allow_partial=allow_partial
            )
            document = asdict(size)
            text = prefixes.describe_size(size)
    if as_json:
        print_json(document)
    else:
        click.echo(text)


@bucket.command(
    epilog=help_examples(
        "dynamo bucket flush cache",
        "dynamo bucket flush orders --prefix acme:",
        "dynamo bucket flush --type redis 0",
    )
)
@with_node_options
@options.bucket_type
@options.prefix
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
@_name
def flush(urls: list[str], bucket_type: str, prefix: str | None, yes: bool, name: str) -> None:
    """Delete all keys in a bucket, or those with a prefix.

    Prompts for confirmation. The bucket's properties are kept. A flush is fast regardless of the
    bucket's size, and applies to every region that replicates the bucket. The keys can be recovered
    only from a dump.

    With --prefix, the command shows a preview, and then deletes the keys individually. It names
    each key that failed or was written concurrently, and then exits with status 1. It is safe to
    run it again, also after an interruption.
    """
    if prefix == "":
        raise click.UsageError(
            "--prefix must not be empty; to delete all keys, run `dynamo bucket flush` without it"
        )
    named = f"{as_one_line(name)} (type {as_one_line(bucket_type)})"
    with SyncClient(urls, **given_credential_options()) as client:
        flushed = client.bucket(name, bucket_type=bucket_type)
        if prefix is None:
            if not yes:
                _confirm_flush(f"all keys in {named}")
            flushed.flush()
            click.echo(f"flushed {named}; disk space will be reclaimed in the background")
        elif expected_keys := prefixes.print_preview(flushed, prefix):
            if not yes:
                _confirm_flush(f"the keys that start with {prefix!r} in {named}")
            prefixes.delete_with_progress(flushed, prefix, expected_keys)


def _confirm_flush(selection: str) -> None:
    if not (sys.stdin and sys.stdin.isatty()):
        click.echo(
            "Standard input is not a terminal; pass --yes to flush without confirmation.", err=True
        )
    click.confirm(
        f"Permanently delete {selection}, in every region that it is replicated to?", abort=True
    )

"""`dynamo buckets --sizes`: the estimated keys and bytes of each bucket."""

import click
import msgspec
from rich.filesize import decimal

from dynamo.client.reports import parse_report
from dynamo.client.sync_client import SyncClient
from dynamo.commands.printing import as_one_line, new_table, print_json
from dynamo.core.reports.bucket_sizes import BUCKETS_MAX, BucketSizes
from dynamo.core.reports.wording import list_nodes, pluralize
from dynamo.terminal.console import plain_console


def show_bucket_sizes(client: SyncClient, bucket_type: str | None, *, as_json: bool) -> None:
    """Print the sizes of the buckets of one type, or of all types if `bucket_type` is None."""
    report = parse_report(client.bucket_sizes(), BucketSizes)
    _warn_of_omissions(report)
    if bucket_type is not None:
        matching = [size for size in report.buckets if size.bucket_type == bucket_type]
        report = msgspec.structs.replace(report, buckets=matching)
    if as_json:
        print_json(msgspec.to_builtins(report))
    elif report.buckets:
        _print_table(report)
    elif bucket_type is None:
        click.echo("No buckets were found.")
    else:
        click.echo(f"No buckets of type {as_one_line(bucket_type)} were found.")


def _warn_of_omissions(report: BucketSizes) -> None:
    if report.silent:
        click.echo(
            f"Warning: sizes exclude {list_nodes(report.silent)} (down or slow).",
            err=True,
        )
    if report.withheld:
        click.echo(
            f"Warning: {pluralize(report.withheld, 'bucket is', 'buckets are')} not shown. You need"
            " riak_kv.list_buckets on a bucket's type, or riak_kv.list_keys on the bucket.",
            err=True,
        )
    if len(report.buckets) + report.withheld >= BUCKETS_MAX:
        click.echo(f"Warning: only the {BUCKETS_MAX:,} largest buckets are reported.", err=True)


def _print_table(report: BucketSizes) -> None:
    table = new_table("type", "bucket", "keys", "size", "most on one node")
    for size in report.buckets:
        table.add_row(
            as_one_line(size.bucket_type),
            as_one_line(size.bucket),
            f"~{size.estimated_keys:,}",
            f"~{decimal(size.estimated_bytes)}",
            f"~{decimal(size.largest_node_bytes)} ({size.largest_node})",
        )
    console = plain_console()
    console.print(table)
    console.print(
        "Estimated from a sample, which may miss small buckets. Sizes include replicas, but not"
        " hints or indexes."
    )

"""`dynamo top`: shows which keys, buckets and clients cause the cluster's load and failures."""

import asyncio
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

import click
from rich.console import Console
from rich.table import Column, Table
from rich.text import Text

from dynamo.client.answers import JsonObject
from dynamo.client.client import Client
from dynamo.client.reports import parse_report
from dynamo.commands import key_options as options
from dynamo.commands.one_node import connect_to_one_node, warn_of_silent_nodes
from dynamo.commands.printing import escape_unprintable, print_json
from dynamo.core.reports.bucket_sizes import BucketSizes
from dynamo.core.reports.fields import KeyName
from dynamo.core.reports.sampling import SAMPLE_EVERY
from dynamo.core.reports.traffic import Traffic
from dynamo.core.reports.traffic_notes import group_notes
from dynamo.core.reports.traffic_rankings import (
    MANY_SIBLINGS_MIN,
    BusyBucket,
    EstimatedLoad,
    ListingCount,
    TrafficClient,
    shorten_ranking,
)
from dynamo.core.reports.traffic_workloads import ThrottledWorkload
from dynamo.core.reports.wording import format_duration
from dynamo.core.sizes import REPORTED_VALUE_BYTES_MIN
from dynamo.errors import DynamoError
from dynamo.terminal.options import with_node_options

_COLUMNS: Final = 80
_ROWS_MAX: Final = 5
_PROXY_NOTE: Final = (
    "An address may be a proxy that serves many clients. To tell them apart, give each application"
    " its own user, or check the proxy's log."
)


@click.command(epilog=options.help_examples("dynamo top", "dynamo top --json"))
@with_node_options
@options.as_json
def top(urls: list[str], as_json: bool) -> None:
    """Show the busiest keys, buckets and clients.

    Also shows the largest values, the keys with the most siblings, failures by error code, the
    workloads that are delayed or rejected, and the number of open watches. The report covers the
    HTTP and Redis requests of the last ten minutes. Rankings have up to five rows, or ten with
    --json. Key groups that make some nodes much busier or fuller than the others are named last.
    """
    report, notes = asyncio.run(_fetch(urls))
    traffic = parse_report(report, Traffic)
    if as_json:
        print_json({**report, "group_notes": [*notes]} if notes else report)
    else:
        click.echo("\n".join(format_traffic(traffic)))
        for note in notes:
            click.echo("\n" + textwrap.fill(escape_unprintable(note), _COLUMNS))
    warn_of_silent_nodes(traffic.silent)


async def _fetch(urls: Sequence[str]) -> tuple[JsonObject, list[str]]:
    async with connect_to_one_node(urls) as asked:
        report = await asked.client.traffic()
        return report, await ask_group_notes(asked.client, parse_report(report, Traffic))


async def ask_group_notes(client: Client, traffic: Traffic) -> list[str]:
    """Describe the key groups that unbalance the nodes. Disks are sampled only if groups exist."""
    sizes = BucketSizes(buckets=())
    if traffic.has_groups:
        with suppress(DynamoError):
            sizes = parse_report(await client.bucket_sizes(), BucketSizes)
    return list(group_notes(traffic, sizes.large_groups))


def format_traffic(traffic: Traffic) -> Iterator[str]:
    """The report as lines of at most 80 columns."""
    yield f"About {traffic.requests_s:,.0f} key reads and writes per second now."
    yield f"Open watches: {traffic.watches:,}"
    yield from _load_sections(traffic)
    yield from _unsampled_sections(traffic)
    yield from _workload_section(traffic)
    yield ""
    yield f"~ marks an estimate from a sample of 1 in {SAMPLE_EVERY} requests."
    clients = [*traffic.clients, *(failure.client for failure in traffic.failures)]
    clients += [value.client for value in traffic.large_values]
    clients += [listing.client for listing in traffic.listings]
    if any(client and client.kind == "address" for client in clients):
        yield from textwrap.wrap(_PROXY_NOTE, _COLUMNS)


def _load_sections(traffic: Traffic) -> Iterator[str]:
    rankings = {
        "keys": [(_key(key), key.estimate) for key in traffic.keys],
        "buckets": [(_bucket(bucket), bucket.estimate) for bucket in traffic.buckets],
        "clients": [(_client(client), client.estimate) for client in traffic.clients],
    }
    period = f"In the last {format_duration(traffic.period_s)}"
    if any(load.stands_out for ranking in rankings.values() for _, load in ranking):
        yield f"{period}, the entries marked * were far busier than the others."
    else:
        yield f"{period}, no key, bucket or client dominated reads and writes."
    for subject, ranking in rankings.items():
        rows = [_load_row(name, load) for name, load in shorten_ranking(ranking, _ROWS_MAX)]
        heading = (f"Busiest {subject}", "now/s", "peak/s", "total", "")
        yield from _table(heading, rows, "none with enough requests for an estimate")


def _load_row(name: str, load: EstimatedLoad) -> Sequence[str]:
    amounts = [f"~{amount:,.0f}" for amount in (load.requests_s, load.peak_s, load.requests)]
    return name, *amounts, "*" if load.stands_out else ""


def _unsampled_sections(traffic: Traffic) -> Iterator[str]:
    def age(at_ms: int) -> str:
        return f"{format_duration((traffic.at_ms - at_ms) / 1000)} ago"

    listings = [
        (
            _bucket(row) if row.bucket else f"buckets of type {row.bucket_type}",
            f"{row.count:,}",
            _client(row.client),
        )
        for row in traffic.listings[:_ROWS_MAX]
    ]
    yield from _table(("Listings and queries", "at least", "client"), listings, "none")
    values = [
        (_key(value), f"{value.size_bytes / 1024:,.0f}", age(value.at_ms), _client(value.client))
        for value in traffic.large_values[:_ROWS_MAX]
    ]
    no_values = f"none of {REPORTED_VALUE_BYTES_MIN // 1024} KiB or more"
    yield from _table(("Largest values", "KiB", "seen", "written by"), values, no_values)
    keys = [(_key(key), str(key.siblings), age(key.at_ms)) for key in traffic.siblings[:_ROWS_MAX]]
    no_keys = f"no requested key had {MANY_SIBLINGS_MIN} or more"
    yield from _table(("Most siblings", "siblings", "seen"), keys, no_keys)
    failures = [
        (f"{row.protocol} {row.code}", f"{row.count:,}", age(row.at_ms), _client(row.client))
        for row in traffic.failures
    ]
    yield from _table(("Failures", "count", "latest", "latest client"), failures, "none")


def _workload_section(traffic: Traffic) -> Iterator[str]:
    heading = ("Throttled workloads", "waiting", "delayed", "mean ms", "rejected")
    rows = [
        (
            _workload(row),
            f"{row.waiting:,}",
            f"{row.delayed:,}",
            f"{1000 * row.waited_s / row.delayed:,.0f}" if row.delayed else "-",
            f"{row.rejected:,}",
        )
        for row in traffic.workloads[:_ROWS_MAX]
    ]
    yield from _table(heading, rows, "none")


def _workload(row: ThrottledWorkload) -> str:
    subject = _bucket(row) if row.bucket else "other requests"
    user = f", user {row.user}" if row.user else ""
    return f"{subject} ({row.kind}{user})"


def _table(heading: Sequence[str], rows: Sequence[Sequence[str]], if_empty: str) -> Iterator[str]:
    """A table whose first column takes the remaining width. Long cells wrap, and are never cut."""
    yield ""
    if not rows:
        yield f"{heading[0]}: {if_empty}"
        return
    table = Table.grid(Column(ratio=1, overflow="fold"), padding=(0, 2), expand=True)
    for _ in heading[1:]:
        table.add_column(justify="right", overflow="fold", min_width=1, max_width=_COLUMNS // 3)
    for row in (heading, *rows):
        table.add_row(*(Text(escape_unprintable(cell)) for cell in row))
    for line in Console(width=_COLUMNS).render_lines(table):
        yield "".join(segment.text for segment in line).rstrip()


def _bucket(name: KeyName | BusyBucket | ListingCount | ThrottledWorkload) -> str:
    return name.bucket if name.bucket_type == "default" else f"{name.bucket_type}/{name.bucket}"


def _key(name: KeyName) -> str:
    return f"{_bucket(name)}/{name.key}"


def _client(client: TrafficClient | None) -> str:
    return "-" if client is None else f"{client.kind} {client.name}"

"""`dynamo divergence`: whether the replicas of all partitions are equal."""

import asyncio
from collections.abc import Sequence
from typing import Final

import click
from rich.console import Console
from rich.table import Table

from dynamo.client.answers import JsonObject
from dynamo.client.client import Client
from dynamo.client.reports import parse_report
from dynamo.commands import key_options as options
from dynamo.commands.printing import ExitStatus, escape_unprintable, new_table, print_json
from dynamo.core.reports.divergence import ComparedPartition, Divergence
from dynamo.terminal.console import plain_console
from dynamo.terminal.options import given_credential_options, with_node_options

TIMEOUT_S: Final = 65.0
"""The request timeout. It is long, because a node needs up to a minute to compare all replicas."""

PARTITIONS_SHOWN_MAX: Final = 10
"""The most partition numbers in a row of the table; the JSON output has all."""


@click.command(epilog=options.help_examples("dynamo divergence", "dynamo divergence --keys 0"))
@with_node_options
@click.option(
    "--keys",
    "keys_max",
    type=click.IntRange(0, 1000),
    default=20,
    show_default=True,
    metavar="N",
    help="Maximum number of divergent keys to list.",
)
@options.as_json
def divergence(urls: list[str], keys_max: int, as_json: bool) -> None:
    """Check whether the replicas of each partition are in sync.

    The node that you connect to compares the replicas on all nodes. Exits with status 0 if all
    replicas respond and are identical, and with status 5 otherwise.
    """
    report = asyncio.run(_ask(urls, keys_max))
    seen = parse_report(report, Divergence)
    if as_json:
        print_json(report)
    else:
        _print_divergence(seen, plain_console())
    if not seen.equal:
        raise SystemExit(ExitStatus.UNSETTLED)


async def _ask(urls: Sequence[str], keys_max: int) -> JsonObject:
    async with Client(urls, timeout_s=TIMEOUT_S, **given_credential_options()) as client:
        return await client.divergence(keys_max=keys_max)


def _print_divergence(seen: Divergence, console: Console) -> None:
    """Print the partitions and keys that differ, and the nodes that were not compared."""
    everything = {found.partition for found in seen.partitions}
    unequal = {found.partition for found in seen.partitions if not found.equal}
    partial = {found.partition for found in seen.partitions if found.silent}
    counts = f"{len(unequal)} differ, {len(partial)} not compared with all replicas"
    console.print(f"{len(everything)} partitions: {counts}")
    for node in sorted({node for found in seen.partitions for node in found.silent}):
        missed = {found.partition for found in seen.partitions if node in found.silent}
        console.print(f"no response from {node}, which replicates {len(missed)} of them")
    alone = {
        found.partition
        for found in seen.partitions
        if found.silent and len(found.primaries) - len(found.silent) < 2
    }
    if alone:
        console.print(
            f"{len(alone)} could not be compared at all, because fewer than two replicas responded"
        )
    if unequal:
        console.print(_table_of_unequal(seen.partitions))
    if not seen.keys:
        return
    table = new_table("partition", "type", "bucket", "key", "digest on each replica")
    for key in seen.keys:
        held = " ".join(f"{node}: {digest or 'missing'}" for node, digest in key.digests.items())
        name = map(escape_unprintable, (key.bucket_type, key.bucket, key.key))
        table.add_row(str(key.partition), *name, held)
    console.print(table)
    if seen.keys_left_out:
        console.print("(more keys not shown)")


def _table_of_unequal(partitions: Sequence[ComparedPartition]) -> Table:
    """The differing partitions, grouped by the nodes that hold them."""
    table = new_table("divergent", "n_val", "replicas", "partitions")
    by_holders: dict[tuple[int, str], list[int]] = {}
    for found in partitions:
        if not found.equal:
            holders = " ".join(sorted(found.primaries))
            by_holders.setdefault((found.n_val, holders), []).append(found.partition)
    for (n_val, holders), differing in sorted(by_holders.items()):
        shown = " ".join(map(str, differing[:PARTITIONS_SHOWN_MAX]))
        more = " ..." if len(differing) > PARTITIONS_SHOWN_MAX else ""
        table.add_row(str(len(differing)), str(n_val), holders, shown + more)
    return table

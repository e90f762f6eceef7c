"""`dynamo tombstones`: the deleted and expired keys that nodes hold, and what they wait for."""

import asyncio
from collections.abc import Iterator, Sequence

import click

from dynamo.client.answers import JsonObject
from dynamo.client.reports import parse_report
from dynamo.commands import key_options as options
from dynamo.commands.one_node import connect_to_one_node
from dynamo.commands.printing import escape_unprintable, new_table, print_json
from dynamo.core.reports.tombstones import Tombstones
from dynamo.terminal.console import plain_console
from dynamo.terminal.options import with_node_options


@click.command(epilog=options.help_examples("dynamo tombstones", "dynamo tombstones --json"))
@with_node_options
@options.as_json
def tombstones(urls: list[str], as_json: bool) -> None:
    """Show deleted and expired keys that await collection.

    Reports how many keys are retained, and why. A tombstone is collected once every replica has it
    and the deleted value can no longer be resurrected. For each key, one node is responsible for
    collection.
    """
    reports = asyncio.run(_ask(urls))
    each = parse_report(reports, dict[str, Tombstones | None])
    if as_json:
        print_json(reports)
        return
    table = new_table("node", "tombstones", "to collect", "waiting", "reason", "example key")
    for node, report in each.items():
        numbers = (
            (node, str(report.held), str(report.owned)) if report else (node, "no response", "")
        )
        first, *others = (report and list(_wait_reason_rows(report))) or [()]
        table.add_row(*numbers, *map(escape_unprintable, first))
        for row in others:
            table.add_row("", "", "", *map(escape_unprintable, row))
    plain_console().print(table)


async def _ask(urls: Sequence[str]) -> JsonObject:
    async with connect_to_one_node(urls) as asked:
        return await asked.reports_by_member("tombstones")


def _wait_reason_rows(report: Tombstones) -> Iterator[tuple[str, ...]]:
    """One table row for each reason why tombstones are not collected yet."""
    for wait in report.waits:
        more = f", {report.settling_s_max:.0f} s at most" if wait.reason == "settling" else ""
        example = [f"{key.bucket_type}/{key.bucket}/{key.key}" for key in wait.keys[:1]]
        yield str(wait.count), wait.reason + more, *example
    if report.expired.keys:
        yield (
            str(report.expired.keys),
            f"expired; {report.expired.obstacle or 'will be collected soon'}",
        )

"""`dynamo gossip`: which nodes each node sees as up, and when it learned the last changes.

In a network split no node can ask all others. So the command itself asks every node whose URL it
can trust: the nodes given by the user, and the other nodes of their local cluster. It never
connects to an address that a node advertises (`one_node.py`).
"""

import asyncio
import shutil
import sys
import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import click
import msgspec
from rich.console import Console
from rich.table import Table

from dynamo.client.client import Client
from dynamo.client.reports import parse_report
from dynamo.commands import key_options as options
from dynamo.commands.one_node import ANSWER_S_MAX
from dynamo.commands.printing import escape_unprintable, new_table, print_json
from dynamo.core.ids import NodeId
from dynamo.core.reports.gossip import GossipReport, LearnedChange, PeerStatusReport
from dynamo.core.reports.wording import format_duration
from dynamo.errors import DynamoError
from dynamo.local.discovery import urls_of_local_cluster
from dynamo.terminal.console import plain_console
from dynamo.terminal.options import given_credential_options, with_node_options

_COLUMNS_MAX: Final = 9
"""The most nodes that get a table column each. A larger cluster gets summaries."""

_Reports = Mapping[NodeId, GossipReport]


class _ChangeRow(NamedTuple):
    """A change, with the text that describes its arrival under each column heading."""

    text: str
    age: str
    cells: Mapping[str, str]


@click.command(
    epilog=options.help_examples("dynamo gossip", "dynamo gossip --node db1:8098,db4:8098")
)
@partial(with_node_options, several="are all queried")
@click.option(
    "--last",
    type=click.IntRange(min=1),
    default=5,
    show_default=True,
    metavar="N",
    help="Number of recent changes to show.",
)
@options.as_json
def gossip(urls: list[str], last: int, as_json: bool) -> None:
    """Show each node's view of its peers, and recent gossip.

    Each node determines the status of its peers from its own heartbeats. Changes to the membership,
    ring, buckets and users are propagated by gossip, and the command shows when each node received
    them, according to that node's wall clock. "known" means that the node has the change but did
    not record when it arrived. "?" means that the node's history does not go back far enough.

    To see both sides of a network partition, specify a node from each side with --node. In a local
    cluster, all nodes are queried automatically.
    """
    reports = asyncio.run(_ask(list(urls_of_local_cluster(urls).values()) or urls))
    nodes = _in_order(member.node for report in reports.values() for member in report.members)
    if as_json:
        print_json(msgspec.to_builtins({node: reports.get(node) for node in nodes}))
        return
    console = plain_console()
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else console.width
    reports = {node: reports[node] for node in _in_order(reports)}
    _print_reports(console, width, nodes, reports, last)


def _print_reports(
    console: Console, width: int, nodes: Sequence[NodeId], reports: _Reports, last: int
) -> None:
    """Print the reports. A table that is wider than `width` is replaced by a narrower form."""
    is_small = len(nodes) <= _COLUMNS_MAX
    if (
        is_small
        and console.measure(peer_statuses := _peer_status_table(nodes, reports)).maximum <= width
    ):
        console.print(peer_statuses)
    else:
        console.print(_peer_status_summary(reports))
    if changes := list(_changes(nodes if is_small else [], reports, last)):
        console.print()
        table = _change_table(changes)
        if console.measure(table).maximum <= width:
            console.print(table)
        else:
            console.print("\n".join(_change_list(changes, width)))
    console.print()
    for line in _notes(nodes, reports):
        console.print(textwrap.fill(escape_unprintable(line), width, break_on_hyphens=False))


async def _ask(urls: Sequence[str]) -> _Reports:
    """Fetch the gossip reports of the nodes at `urls`, and through them those of their peers."""
    answers = await asyncio.gather(*map(_report_of_node, urls))
    asked = {
        url: answer
        for url, answer in zip(urls, answers, strict=True)
        if isinstance(answer, GossipReport)
    }
    if not asked:
        raise next(answer for answer in answers if isinstance(answer, DynamoError))
    reports = {report.node: report for report in asked.values()}
    tried = set(reports)
    for url, report in asked.items():
        if not (reached := _believed_up(report)) <= tried:
            with suppress(DynamoError):
                async with Client(
                    [url], timeout_s=ANSWER_S_MAX, **given_credential_options()
                ) as client:
                    each = parse_report(
                        await client.each("gossip"), dict[NodeId, GossipReport | None]
                    )
                reports |= {node: report for node, report in each.items() if report}
                tried |= reached
    return reports


async def _report_of_node(url: str) -> GossipReport | DynamoError:
    async with Client([url], timeout_s=ANSWER_S_MAX, **given_credential_options()) as client:
        try:
            return parse_report(await client.gossip(), GossipReport)
        except DynamoError as error:
            return error


def _in_order(nodes: Iterable[NodeId]) -> list[NodeId]:
    return sorted(set(nodes), key=lambda node: (len(node), node))


def _believed_up(report: GossipReport) -> frozenset[NodeId]:
    return frozenset(member.node for member in report.members if member.opinion == "up")


def _peer_status_table(nodes: Sequence[NodeId], reports: _Reports) -> Table:
    table = new_table("", *nodes)
    for node, report in reports.items():
        cells = {member.node: _peer_status_text(member, report.now_ms) for member in report.members}
        table.add_row(f"seen by {node}", *(cells.get(other, "-") for other in nodes))
    return table


def _peer_status_text(belief: PeerStatusReport, now_ms: int) -> str:
    if belief.opinion == "up" or belief.since_ms is None:
        return belief.opinion
    return f"{belief.opinion} {format_duration((now_ms - belief.since_ms) / 1000)}"


def _peer_status_summary(reports: _Reports) -> str:
    """Who sees whom as up, as text: a line for each group of nodes with the same peer statuses."""
    sides: dict[str, list[NodeId]] = {}
    for node, report in reports.items():
        lost = _in_order(member.node for member in report.members if member.opinion != "up")
        description = f"{len(report.members) - len(lost)} of {len(report.members)} up"
        exceptions = f" (unreachable: {','.join(lost)})" if lost else ""
        sides.setdefault(description + exceptions, []).append(node)
    return "\n".join(
        f"{','.join(side) if len(sides) > 1 else 'all reporting nodes'}: {description}"
        for description, side in sides.items()
    )


def _changes(columns: Sequence[NodeId], reports: _Reports, last: int) -> Iterator[_ChangeRow]:
    # By change id, then by node. Both dicts are in the order in which changes were learned.
    learned: dict[str, dict[NodeId, LearnedChange]] = {}
    entries = [(node, change) for node, report in reports.items() for change in report.changes]
    for node, change in sorted(entries, key=lambda entry: entry[1].learned_at_ms):
        learned.setdefault(change.id, {}).setdefault(node, change)
    for by_node in list(learned.values())[-last:]:
        (origin, first), *later = by_node.items()
        # A node that does not list the change still has it if its digest (a hash of all that it
        # knows by gossip) equals that of a node which does list it.
        digests = {reports[node].digest for node in by_node}
        cells = {node: "known" for node, report in reports.items() if report.digest in digests}
        cells[origin] = "first" + _learned_from_text(first)
        for node, report in later:
            cells[node] = _delay_text(
                report.learned_at_ms - first.learned_at_ms
            ) + _learned_from_text(report)
        told = {
            node
            for node, report in reports.items()
            if node in cells or _history_reaches_back_to(report, first)
        }
        row: dict[str, str] = {
            node: cells.get(node, "-" if node in told else "?") for node in columns
        }
        if not columns:
            slowest = f"{later[-1][0]} {cells[later[-1][0]]}" if later else ""
            row = {"first": origin, "last": slowest, "known to": f"{len(cells)} of {len(told)}"}
        age = format_duration((reports[origin].now_ms - first.learned_at_ms) / 1000)
        yield _ChangeRow(escape_unprintable(first.text), age, row)


def _change_table(changes: Sequence[_ChangeRow]) -> Table:
    table = new_table("change", "age", *changes[0].cells)
    for change in changes:
        table.add_row(change.text, change.age, *change.cells.values())
    return table


def _change_list(changes: Sequence[_ChangeRow], width: int) -> Iterator[str]:
    """Each change on a line of its own, followed by its cells in as many columns as fit."""
    rows = [[f"  {name}: {cell}" for name, cell in change.cells.items()] for change in changes]
    cell_width = max(len(cell) for row in rows for cell in row)
    per_line = max(1, width // cell_width)
    for change, row in zip(changes, rows, strict=True):
        yield textwrap.fill(f"{change.text} ({change.age} ago)", width, break_on_hyphens=False)
        for start in range(0, len(row), per_line):
            yield "".join(cell.ljust(cell_width) for cell in row[start : start + per_line]).rstrip()


def _history_reaches_back_to(report: GossipReport, change: LearnedChange) -> bool:
    """Whether a node's list of changes goes back far enough that it would include `change`.

    A restart empties the list, although the node still has the changes.
    """
    oldest_ms = report.changes[0].learned_at_ms if report.changes else 0
    return oldest_ms <= change.learned_at_ms


def _delay_text(delay_ms: int) -> str:
    return f"+{delay_ms} ms" if delay_ms < 2000 else f"+{format_duration(delay_ms / 1000)}"


def _learned_from_text(change: LearnedChange) -> str:
    return f" via {change.learned_from}" if change.learned_from else ""


def _notes(nodes: Sequence[NodeId], reports: _Reports) -> Iterator[str]:
    groups: dict[str, list[NodeId]] = {}
    for node, report in reports.items():
        groups.setdefault(report.digest, []).append(node)
    if len(groups) > 1:
        yield (
            "These groups of nodes have received different changes:"
            f" {' | '.join(map(','.join, groups.values()))}."
        )
    else:
        yield "All reporting nodes have received the same changes."
    if silent := [node for node in nodes if node not in reports]:
        yield (
            f"No report from {','.join(silent)}. If a node is only partitioned from the others,"
            " add its URL to --node."
        )

"""`dynamo hints`: shows the writes that nodes keep for others, and waits for their delivery."""

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

import click
import msgspec

from dynamo.client.client import Client
from dynamo.client.reports import parse_report
from dynamo.commands import key_options as options
from dynamo.commands.one_node import PING_S_MAX, POLL_S, connect_to_one_node, warn_of_silent_nodes
from dynamo.commands.printing import ExitStatus, escape_unprintable, new_table, print_json
from dynamo.commands.status_notes import stale_read_notes
from dynamo.core.ids import NodeId
from dynamo.core.reports.local_copies import Hints
from dynamo.core.reports.node_health import NodeHealth
from dynamo.core.reports.slow_links import SlowLink
from dynamo.core.reports.stale_reads import judge_stale_reads
from dynamo.core.reports.transfer_rules import describe_slow_links, stall_findings
from dynamo.core.reports.verdict import Health
from dynamo.core.reports.wording import subject_and_verb
from dynamo.errors import DynamoError
from dynamo.local.discovery import urls_of_local_cluster
from dynamo.terminal.console import plain_console
from dynamo.terminal.options import (
    FiniteRange,
    given_credential_options,
    typed_connection_options,
    with_connection_options,
    with_node_options,
)

_HintsByNode = dict[str, Hints | None]
_Counts = Mapping[NodeId, int]


@click.group(
    invoke_without_command=True,
    epilog=options.help_examples("dynamo hints", "dynamo hints wait --timeout-s 300"),
)
@with_node_options
@options.as_json
@click.pass_context
def hints(ctx: click.Context, urls: list[str], as_json: bool) -> None:
    """Show writes that are waiting for hinted handoff.

    When a replica is unreachable, another node stores the write as a hint and delivers it after the
    replica recovers. Notes on standard error say whether the hints can cause stale reads, name
    slow links with their speed and the estimated time left, and explain stalled deliveries.
    """
    if ctx.invoked_subcommand is not None:
        if as_json or typed_connection_options():
            raise click.UsageError(f"options must come after `{ctx.invoked_subcommand}`")
        return
    each = asyncio.run(_ask(urls))
    if as_json:
        print_json(msgspec.to_builtins({node: of and of.hints for node, of in each.items()}))
    else:
        _print(each, asyncio.run(_ask_health_if_pending(urls, each)))


async def _ask(urls: Sequence[str]) -> _HintsByNode:
    async with connect_to_one_node(urls) as asked:
        each = parse_report(await asked.reports_by_member("hints"), _HintsByNode)
    # In a local cluster, ask unreached nodes directly. That works even during a network partition.
    silent = [
        url for node, url in urls_of_local_cluster(urls).items() if node in each and not each[node]
    ]
    return each | {
        report.node: report
        for report in await asyncio.gather(*map(_hints_of_node, silent))
        if report
    }


async def _ask_health_if_pending(urls: Sequence[str], each: _HintsByNode) -> Sequence[NodeHealth]:
    """The nodes' health, which shows whether they can store hints; empty if it is unavailable."""
    if any(kept.hints for report in each.values() if report for kept in report.hints):
        with suppress(DynamoError):
            async with connect_to_one_node(urls) as asked:
                return parse_report(await asked.client.health(), Health).nodes
    return ()


async def _hints_of_node(url: str) -> Hints | None:
    with suppress(DynamoError):
        async with Client([url], timeout_s=PING_S_MAX, **given_credential_options()) as client:
            return parse_report(await client.hints(), Hints)
    return None


def _print(each: _HintsByNode, nodes: Sequence[NodeHealth]) -> None:
    table = new_table("node", "target", "hints", "bytes", "oldest", "target status")
    for node, of in each.items():
        if of is None:
            continue
        for row in of.hints:
            oldest = "?" if row.oldest_age_s is None else f"{row.oldest_age_s:.0f} s"
            peer_status = "removed" if row.removed else "up" if row.reachable else "down"
            table.add_row(
                node, row.target, str(row.hints), str(row.size_bytes), oldest, peer_status
            )
    silent = [node for node, of in each.items() if of is None]
    heard = each.keys() - silent
    none = "no pending hints"
    # Name the nodes that answered, since "no hints" may not be true of the whole cluster: some may
    # be silent, and a node that has not joined reports only on itself.
    if silent or len(heard) == 1:
        none = (
            f"{subject_and_verb(heard, 'holds', 'hold')} no hints" if heard else "no node responded"
        )
    plain_console().print(table if table.row_count else none)
    # The note goes to standard error, because scripts read every line of output as a table row.
    rows = {NodeId(node): None if of is None else of.hints for node, of in each.items()}
    for note in (*_progress_notes(each), *stale_read_notes(judge_stale_reads(rows, nodes))):
        click.echo(escape_unprintable(with_connection_options(note)), err=True)
    warn_of_silent_nodes(silent)


def _progress_notes(each: _HintsByNode) -> Iterator[str]:
    """The slow links to each target, and the deliveries that have stalled."""
    rows = {NodeId(node): report.hints for node, report in each.items() if report is not None}
    links = defaultdict[NodeId, dict[tuple[NodeId, NodeId], SlowLink]](dict)
    for holder, held in rows.items():
        for kept in held:
            if kept.slow_link is not None:
                links[kept.target][holder, kept.target] = kept.slow_link
    yield from map(describe_slow_links, links.values())
    for finding in stall_findings(rows):
        yield f"{finding.sentence} {finding.to_do}"


@hints.command(
    epilog=options.help_examples("dynamo hints wait", "dynamo hints wait --timeout-s 300")
)
@with_node_options
@click.option(
    "--timeout-s",
    type=FiniteRange(min=0.001, max=3600),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="Maximum time to wait.",
)
def wait(urls: list[str], timeout_s: float) -> None:
    """Wait until all current hints have been delivered.

    Exits with status 5 if hints remain after the timeout, or if a node does not respond.
    """
    left = asyncio.run(_wait(urls, timeout_s))
    if held := [
        f"{node} holds {count} for {target}"
        for node, counts in left.items()
        for target, count in (counts or {}).items()
    ]:
        click.echo(f"hints still pending: {', '.join(held)}", err=True)
    warn_of_silent_nodes([node for node, counts in left.items() if counts is None])
    if left:
        raise SystemExit(ExitStatus.UNSETTLED)
    click.echo("all hints delivered")


async def _wait(urls: Sequence[str], timeout_s: float) -> Mapping[str, _Counts | None]:
    """Poll until the current hints are delivered, or until the timeout.

    Returns the unfinished nodes, each with its hint counts by target, or None if it did not answer.

    A node is done with a target once one poll finds no hints for it. Later hints are ignored.
    """
    clock_s = asyncio.get_running_loop().time
    began_s = clock_s()
    async with connect_to_one_node(urls) as asked:
        each: _HintsByNode = {member.node: None for member in asked.members.present_members}
    pending: dict[str, _Counts] = {}
    while True:
        try:
            async with connect_to_one_node(urls) as asked:
                each = parse_report(await asked.client.each("hints"), _HintsByNode)
        except DynamoError:  # the node may be restarting
            each = dict.fromkeys(each)
        for node, of in each.items():
            if of is not None:
                now = {row.target: row.hints for row in of.hints if row.hints}
                pending[node] = {t: now[t] for t in pending.get(node, now) if t in now}
        left = {
            node: None if of is None else pending[node]
            for node, of in each.items()
            if pending.get(node) != {}
        }
        left_s = began_s + timeout_s - clock_s()
        if not left or left_s <= 0:
            return left
        await asyncio.sleep(min(POLL_S, left_s))

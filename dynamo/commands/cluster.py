"""`dynamo cluster`: plans, commits, watches and aborts membership changes."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import click

from dynamo.client.answers import JsonObject
from dynamo.client.client import Client
from dynamo.client.errors import Denied, Lost, Unavailable, Unreachable
from dynamo.client.reports import fetch_member_list, parse_report
from dynamo.commands.key_options import help_examples
from dynamo.commands.machine_names import expand_machine_names, has_machine_names, is_machine
from dynamo.commands.printing import ExitStatus, escape_unprintable, print_json
from dynamo.commands.rebalance_printing import print_plan_preview, print_rebalance_status
from dynamo.commands.unfinished_work import UnfinishedWork, Work
from dynamo.commands.upgrade import upgrade
from dynamo.core.cluster.placement import WEIGHT_MAX
from dynamo.core.ids import NodeId, is_node_id
from dynamo.core.rebalancing.report import MoveStatus, NodeShare, PlanPreview
from dynamo.errors import DeadlineExceeded, NotReady
from dynamo.terminal.options import (
    FiniteRange,
    given_credential_options,
    suggested_command_line,
    with_connection_options,
    with_node_options,
)
from dynamo.terminal.suggestions import SuggestingGroup

TIMEOUT_S: Final = 30.0
POLL_S: Final = 0.5

_json_option = click.option("--json", "as_json", is_flag=True, help="Print the output as JSON.")


def _parse_names(_ctx: click.Context, _option: click.Parameter, given: Sequence[str]) -> list[str]:
    return list(map(_parse_node, _split_commas(given)))


def _split_commas(given: Sequence[str]) -> list[str]:
    return [item.strip() for items in given for item in items.split(",")]


def _parse_node(name: str) -> str:
    if not is_node_id(name) and not is_machine(name):
        raise click.BadParameter(f"{name!r} is not a valid node ID")
    return name


def _parse_pairs(
    _ctx: click.Context, option: click.Parameter, given: Sequence[str]
) -> dict[str, str]:
    pairs: dict[str, str] = {}
    for pair in _split_commas(given):
        node, equals, value = pair.partition("=")
        if not equals or node in pairs or not value.isprintable():
            raise click.BadParameter(
                f"expected {option.metavar}, at most once per node, got {pair!r}"
            )
        pairs[_parse_node(node)] = value
    return pairs


def _parse_successors(
    ctx: click.Context, option: click.Parameter, given: Sequence[str]
) -> dict[str, str]:
    successors = {old: _parse_node(new) for old, new in _parse_pairs(ctx, option, given).items()}
    for old, new in successors.items():
        if is_machine(old) != is_machine(new):
            raise click.BadParameter(
                f"expected two nodes or machine:OLD=machine:NEW, got {old!r} and {new!r}"
            )
    return successors


def _parse_weights(
    ctx: click.Context, option: click.Parameter, given: Sequence[str]
) -> dict[str, int]:
    pairs = _parse_pairs(ctx, option, given)
    return {
        node: click.IntRange(0, WEIGHT_MAX)(weight, option, ctx) for node, weight in pairs.items()
    }


_ADVICE: Final[dict[tuple[str, ...], str]] = {
    ("up", "start", "create", "init"): (
        "To start a local cluster, use `dynamo up`, or `dynamo demo` for fault injection."
    ),
    ("down", "stop"): "To stop a local cluster, press Ctrl-C in its terminal.",
}


class _ClusterCommands(SuggestingGroup):
    advice = _ADVICE


@click.group(
    cls=_ClusterCommands,
    epilog=help_examples("dynamo cluster change --leave n4", "dynamo cluster upgrade"),
)
def cluster() -> None:
    """Add, replace, remove and upgrade nodes without downtime."""


cluster.add_command(upgrade)


@cluster.command(
    epilog="""\b
Examples:
  dynamo cluster change --leave n4,n5
  dynamo cluster change --replace n2=n6 --weight n3=2
  dynamo cluster change --replace machine:n2=machine:n4
  dynamo cluster change --commit 8f3a02c1"""
)
@with_node_options
@click.option(
    "--join",
    metavar="NODES",
    multiple=True,
    callback=_parse_names,
    help="Add these nodes, which must be waiting to join.",
)
@click.option(
    "--leave",
    metavar="NODES",
    multiple=True,
    callback=_parse_names,
    help="Decommission these nodes. Each node transfers its data and then exits.",
)
@click.option(
    "--replace",
    metavar="OLD=NEW",
    multiple=True,
    callback=_parse_successors,
    help="Transfer the partitions of OLD to NEW. OLD leaves the cluster, or is treated as dead if"
    " it does not respond.",
)
@click.option(
    "--dead",
    metavar="NODES",
    multiple=True,
    callback=_parse_names,
    help="Remove these permanently failed nodes, and reassign their partitions to the remaining"
    " nodes.",
)
@click.option(
    "--weight",
    metavar="NODE=NUMBER",
    multiple=True,
    callback=_parse_weights,
    help="Set a node's share of the data, relative to other nodes. A weight of 0 makes the node a"
    " gateway.",
)
@click.option(
    "--zone",
    metavar="NODE=ZONE",
    multiple=True,
    callback=_parse_pairs,
    help="Move a node's machine to a different zone.",
)
@click.option(
    "--accept-loss",
    metavar="PARTITIONS",
    type=click.IntRange(0),
    default=0,
    help="Accept the loss of keys that are stored only on dead nodes, in this many partitions.",
)
@click.option(
    "--align",
    is_flag=True,
    help="Align the nodes of different machines, so that each replicates with few peers. This can"
    " move most of the data.",
)
@click.option(
    "--quorum-unit",
    type=click.Choice(["machine", "node"]),
    help="Make R, W and DW count distinct machines, or nodes. This moves no data, and takes effect"
    " immediately, without --commit.",
)
@click.option(
    "--commit", "plan", metavar="PLAN", help="Execute a plan that this command printed earlier."
)
@_json_option
def change(
    urls: list[str], plan: str | None, as_json: bool, quorum_unit: str | None, **changes: object
) -> None:
    """Plan or commit membership changes.

    Prints a plan that combines all the specified changes. No member is changed until you pass the
    plan's ID to --commit. If you do not specify any changes, the plan rebalances the ring.

    In place of a node, specify machine:NAME for all nodes of a machine. A machine and its
    replacement may run different numbers of nodes.
    """
    if quorum_unit is not None:
        if plan is not None or any(changes.values()):
            raise click.UsageError(
                "--quorum-unit cannot be combined with other changes or --commit"
            )
        answer = _ask(urls, lambda client: _switch_quorum_unit(client, quorum_unit))
    elif plan is None:
        if has_machine_names(changes):
            now = parse_report(_ask(urls, Client.cluster), MoveStatus)
            changes = expand_machine_names(changes, now)
        if not changes["align"]:
            del changes["align"]  # the field is optional, and is sent only on request
        answer = _ask(urls, lambda client: client.plan_changes(changes))
    elif any(changes.values()):
        raise click.UsageError(
            "--commit cannot be combined with other changes; the plan already lists them"
        )
    else:
        answer = _ask(urls, lambda client: client.commit_plan(plan))
    preview = parse_report(answer, PlanPreview)
    if as_json:
        print_json(answer)
    elif quorum_unit is not None:
        click.echo(f"R, W and DW now count {quorum_unit}s")
        for risk in preview.risks:
            click.echo(f"risk: {escape_unprintable(risk)}")
    elif plan is None:
        print_plan_preview(preview, _suggested_command("change", "--commit", preview.plan))
    else:
        click.echo(f"plan {plan} started; follow its progress with: {_suggested_command('status')}")


@cluster.command()
@with_node_options
@click.option(
    "--wait-s",
    type=FiniteRange(min=0),
    metavar="SECONDS",
    help="Wait up to this long for all rebalances, joins, departures, rebuilds and quorum unit"
    " changes to finish. Exits with status 5 on timeout.",
)
@_json_option
def status(urls: list[str], wait_s: float | None, as_json: bool) -> None:
    """Show ring ownership and rebalancing progress.

    If a node stops responding while --wait-s is waiting for it to rebuild or join, the wait
    continues. Other nodes that are down do not prolong it.
    """
    work = UnfinishedWork()
    answer = asyncio.run(_wait_until_settled(urls, wait_s or 0.0, work))
    now = parse_report(answer, MoveStatus)
    if as_json:
        print_json(answer)
    else:
        print_rebalance_status(now)
    if wait_s is not None and not _is_settled(now, work):
        work.warn_of_silent_nodes()
        raise SystemExit(ExitStatus.UNSETTLED)


@cluster.command()
@with_node_options
def abort(urls: list[str]) -> None:
    """Abort the current rebalance.

    Partitions that have already been transferred stay on their new nodes, and new weights and zones
    remain in effect. Transfers that replace the replicas of dead nodes or apply a changed n_val
    still take place.
    """
    now = parse_report(_ask(urls, Client.abort_move), MoveStatus)
    click.echo(
        with_connection_options("rebalance aborted; run `dynamo cluster change` to plan a new one")
    )
    print_rebalance_status(now)


def _new_client(urls: Sequence[str]) -> Client:
    return Client(urls, timeout_s=TIMEOUT_S, **given_credential_options())


def _ask(urls: Sequence[str], request: Callable[[Client], Awaitable[JsonObject]]) -> JsonObject:
    async def asked() -> JsonObject:
        async with _new_client(urls) as client:
            return await request(client)

    return asyncio.run(asked())


async def _switch_quorum_unit(client: Client, quorum_unit: str) -> JsonObject:
    answer = await client.plan_changes({"quorum_unit": quorum_unit})
    return await client.commit_plan(parse_report(answer, PlanPreview).plan)


async def _wait_until_settled(
    urls: Sequence[str], wait_s: float, work: UnfinishedWork
) -> JsonObject:
    """Poll until nothing is pending, even if the node that is asked restarts during its rebuild.

    A restart changes the password of `local-admin`, so a new client is used after each error.
    """
    clock_s = asyncio.get_running_loop().time
    until_s = clock_s() + wait_s
    was_denied = False
    while True:
        try:
            async with _new_client(urls) as client:
                while True:
                    answer = await client.cluster()
                    was_denied = False
                    now = parse_report(answer, MoveStatus)
                    await _record_work(client, now, work)
                    if clock_s() >= until_s or _is_settled(now, work):
                        return answer
                    await asyncio.sleep(POLL_S)
        except (Unreachable, Lost, Unavailable, DeadlineExceeded, NotReady, Denied) as error:
            is_denied = isinstance(error, Denied)
            if clock_s() >= until_s or not work.exists or (is_denied and was_denied):
                raise
            was_denied = is_denied
        await asyncio.sleep(POLL_S)


async def _record_work(client: Client, now: MoveStatus, work: UnfinishedWork) -> None:
    responses: dict[NodeId, Work | None] = dict.fromkeys(now.waiting)
    for share in now.nodes:
        # The placement shows whether a node is joining, but only the node knows of its rebuild.
        if share.bytes_now is not None or work.last_known(share.node) == "joining":
            responses[share.node] = _work_of(share)
    work.record(responses)
    # The report omits both a removed node and a silent one that has yet to be admitted.
    if work.silent_nodes - {share.node for share in now.nodes}:
        members = await fetch_member_list(client)
        work.forget_removed_nodes({member.node for member in members.present_members})


def _work_of(share: NodeShare) -> Work | None:
    if share.refills:
        return "rebuilding"
    return "joining" if share.state == "joining" else None


def _is_settled(now: MoveStatus, work: UnfinishedWork) -> bool:
    return now.is_settled and not work.exists and not now.quorum_unit_pending


def _suggested_command(*arguments: str) -> str:
    """A `dynamo cluster` command line to suggest, with this command's connection options."""
    return suggested_command_line("cluster", *arguments)

"""`dynamo remove`: permanently removes a node or machine from the cluster."""

import asyncio
from collections.abc import Sequence
from typing import Annotated, Final

import click
import msgspec

from dynamo.client.client import Client
from dynamo.client.reports import parse_report
from dynamo.commands.machine_names import is_machine, nodes_of_machine
from dynamo.core.rebalancing.report import MoveStatus
from dynamo.core.reports.wording import pluralize
from dynamo.errors import DynamoError
from dynamo.shell import shell_command
from dynamo.terminal.options import given_credential_options, with_node_options

STATUS_S_MAX: Final = 4.0
TIMEOUT_S: Final = 10.0


class _RingReport(msgspec.Struct):
    ring_num_partitions: Annotated[int, msgspec.Meta(ge=1)]


@click.command(epilog="\b\nExamples:\n  dynamo remove n3\n  dynamo remove machine:n3")
@with_node_options
@click.option(
    "--force",
    is_flag=True,
    help="Remove the node even if it is up. Data stored only on that node is lost.",
)
@click.option(
    "--accept-loss", is_flag=True, help="Remove the node even if it holds the last replica of keys."
)
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
@click.argument("node")
def remove(urls: list[str], force: bool, accept_loss: bool, yes: bool, node: str) -> None:
    """Permanently remove a failed node from the cluster.

    The other nodes take over its partitions and copy the data from the remaining replicas. The name
    NODE cannot be reused: to rejoin, the machine needs a new node_id and an empty data directory.
    If the node is still running, use `dynamo cluster change --leave NODE` instead, which transfers
    its data first. Specify machine:NAME as NODE to remove all nodes of a machine.

    This command does not require a majority of the nodes. It fails if the removal would lose keys,
    unless you pass --accept-loss or --force.
    """
    nodes = [node]
    if is_machine(node):
        nodes = asyncio.run(_removable_nodes(urls, node, even_if_up=force))
    is_down = asyncio.run(_check_loss(urls, node, nodes, is_accepted=accept_loss or force))
    if not yes:
        click.confirm(f"Permanently remove {', '.join(nodes)}?", abort=True)
    # The node accepts a loss only with `force`, which also skips its check that NODE is down.
    asyncio.run(_remove(urls, nodes, even_if_up=force or (accept_loss and is_down)))


async def _removable_nodes(urls: Sequence[str], machine: str, *, even_if_up: bool) -> list[str]:
    """A machine's nodes. All are checked first, so that a live machine is not partly removed."""
    async with Client(urls, timeout_s=TIMEOUT_S, **given_credential_options()) as client:
        status = parse_report(await client.cluster(), MoveStatus)
    nodes = nodes_of_machine(machine, status)
    silent = {share.node for share in status.nodes if share.bytes_now is None}
    running = [node for node in nodes if node not in silent]
    if running and not even_if_up:
        leave = shell_command("dynamo", "cluster", "change", "--leave", machine)
        raise click.ClickException(
            f"{machine} is still running {', '.join(running)}, and removing it would lose any data"
            f" stored only there; use `{leave}` to transfer its data and then remove it"
        )
    return nodes


async def _check_loss(
    urls: Sequence[str], name: str, nodes: Sequence[str], *, is_accepted: bool
) -> bool:
    """Refuse to lose keys, and warn of lost replicas. Returns whether the nodes are known down."""
    unknown = f"could not determine whether {name} holds the last replica of any keys"
    try:
        async with Client(urls, timeout_s=STATUS_S_MAX, **given_credential_options()) as client:
            status = parse_report(await client.cluster(), MoveStatus)
            partitions = parse_report(await client.stats(), _RingReport).ring_num_partitions
    except DynamoError:
        click.echo(unknown, err=True)
        return False
    if last := sum(share.last_copies for share in status.nodes if share.node in nodes):
        message = f"in {pluralize(last, 'partition')}, {name} holds the last replica of the keys"
        message += " with the lowest n_val; removing it will lose those keys"
        if not is_accepted:
            raise click.ClickException(f"{message}. Start it again, or pass --accept-loss")
        click.echo(message, err=True)
    elif len(nodes) > 1 and _may_hide_last_copies(status, nodes):
        click.echo(unknown, err=True)
    members = {share.node for share in status.nodes if share.state not in ("waiting", "dead")}
    replicas = status.copies // partitions
    left = len(members.difference(nodes))
    if not members.isdisjoint(nodes) and left < replicas:
        click.echo(
            f"{pluralize(left, 'member')} will remain, fewer than n_val: keys will lose a replica,"
            f" and requests that require {replicas} nodes will fail until you add a node",
            err=True,
        )
    return all(share.bytes_now is None for share in status.nodes if share.node in nodes)


def _may_hide_last_copies(status: MoveStatus, nodes: Sequence[str]) -> bool:
    """Whether a machine's nodes may together hold all remaining replicas of a key.

    `last_copies` counts only sole replicas. A key has a replica on another machine, unless that
    replica was lost or has yet to move there.
    """
    others = [share for share in status.nodes if share.node not in nodes]
    return bool(status.moves) or any(share.state == "dead" or share.refills for share in others)


async def _remove(urls: Sequence[str], nodes: Sequence[str], *, even_if_up: bool) -> None:
    async with Client(urls, timeout_s=TIMEOUT_S, **given_credential_options()) as client:
        for node in nodes:
            await client.remove(node, even_if_up=even_if_up)
            click.echo(
                f"removed {node}; other nodes will take over its partitions and rebuild them from"
                " the remaining replicas"
            )

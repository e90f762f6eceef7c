"""`dynamo remove`: removes a node from the cluster for good."""

import asyncio
from collections.abc import Sequence
from typing import Annotated, Final

import click
import msgspec

from dynamo.client.client import Client
from dynamo.client.reports import parse_report
from dynamo.core.rebalancing.report import MoveStatus
from dynamo.core.reports.wording import pluralize
from dynamo.errors import DynamoError
from dynamo.terminal.options import given_credential_options, with_node_options

STATUS_S_MAX: Final = 4.0
TIMEOUT_S: Final = 10.0


class _RingReport(msgspec.Struct):
    ring_num_partitions: Annotated[int, msgspec.Meta(ge=1)]


@click.command(epilog="\b\nExample:\n  dynamo remove n3")
@with_node_options
@click.option(
    "--force",
    is_flag=True,
    help="Remove the node even if it is up. Data stored only on that node is lost.",
)
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
@click.argument("node")
def remove(urls: list[str], force: bool, yes: bool, node: str) -> None:
    """Permanently remove a failed node from the cluster.

    The other nodes take over its partitions and copy the data from the remaining replicas. The name
    NODE cannot be reused: to rejoin, the machine needs a new node_id and an empty data directory.
    If the node is still running, use `dynamo cluster change --leave NODE` instead, which transfers
    its data first.

    This command does not require a majority of the nodes. If the removal loses keys, it only prints
    a warning, whereas `dynamo cluster change --dead` fails.
    """
    asyncio.run(_warn_of_loss(urls, node))
    if not yes:
        click.confirm(f"Permanently remove {node}?", abort=True)
    asyncio.run(_remove(urls, node, even_if_up=force))
    click.echo(
        f"removed {node}; other nodes will take over its partitions and rebuild them from the"
        " remaining replicas"
    )


async def _warn_of_loss(urls: Sequence[str], node: str) -> None:
    """Warn if removing the node would lose keys or replicas, or if the cluster cannot tell."""
    try:
        async with Client(urls, timeout_s=STATUS_S_MAX, **given_credential_options()) as client:
            status = parse_report(await client.cluster(), MoveStatus)
            partitions = parse_report(await client.stats(), _RingReport).ring_num_partitions
    except DynamoError:
        click.echo(
            f"could not determine whether {node} holds the last replica of any keys", err=True
        )
        return
    if last := sum(share.last_copies for share in status.nodes if share.node == node):
        message = f"in {pluralize(last, 'partition')}, {node} holds the last replica of the keys"
        click.echo(f"{message} with the lowest n_val; removing it will lose those keys", err=True)
    members = {share.node for share in status.nodes if share.state not in ("waiting", "dead")}
    replicas, left = status.copies // partitions, len(members) - 1
    if node in members and left < replicas:
        click.echo(
            f"{pluralize(left, 'member')} will remain, fewer than n_val: keys will lose a replica,"
            f" and requests that require {replicas} nodes will fail until you add a node",
            err=True,
        )


async def _remove(urls: Sequence[str], node: str, *, even_if_up: bool) -> None:
    async with Client(urls, timeout_s=TIMEOUT_S, **given_credential_options()) as client:
        await client.remove(node, even_if_up=even_if_up)

"""`dynamo cluster upgrade`: raises the feature level once all nodes run a new version."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import click

from dynamo.client.answers import JsonObject
from dynamo.client.client import Client
from dynamo.client.reports import parse_report
from dynamo.core.cluster.levels import LEVEL_MAX, UpgradeStatus, describe_upgrade_blockers
from dynamo.terminal.options import given_credential_options, with_node_options
from dynamo.version import VERSION

TIMEOUT_S: Final = 30.0


@click.command(epilog="\b\nExample:\n  dynamo cluster upgrade --yes")
@with_node_options
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
def upgrade(urls: list[str], yes: bool) -> None:
    """Enable a new version's features once every node runs it.

    Until you run this command, any node can be rolled back to the previous version. The cluster
    remains available throughout. If the command is interrupted, run it again.
    """
    status = _ask(urls, Client.check_upgrade)
    if status.level_max < LEVEL_MAX:
        click.echo(
            "warning: the node you connected to runs an earlier version that does not support"
            f" feature level {LEVEL_MAX}; restart every node with {VERSION} first",
            err=True,
        )
    if status.level >= status.level_max:
        click.echo(
            f"the cluster is already at feature level {status.level}, the highest that its version"
            " supports"
        )
        return
    if status.obstacles:
        raise click.ClickException(
            f"cannot upgrade from feature level {status.level}:"
            f" {describe_upgrade_blockers(status.obstacles)}"
        )
    click.echo(
        f"All nodes are ready to upgrade from feature level {status.level} to {status.level_max}."
    )
    click.echo(
        "This cannot be undone: older versions will be unable to join the cluster or open its data"
        " directories."
    )
    if not yes:
        click.confirm("Upgrade the cluster?", abort=True)
    click.echo(f"the cluster is now at feature level {_ask(urls, Client.upgrade).level}")


def _ask(urls: Sequence[str], request: Callable[[Client], Awaitable[JsonObject]]) -> UpgradeStatus:
    async def asked() -> JsonObject:
        async with Client(urls, timeout_s=TIMEOUT_S, **given_credential_options()) as client:
            return await request(client)

    return parse_report(asyncio.run(asked()), UpgradeStatus)

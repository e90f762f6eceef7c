"""Checks whether the nodes of a local cluster are connected and have finished rebalancing.

Nodes are asked one after the other, so that polling takes little CPU away from them.
"""

import asyncio
from collections.abc import Iterable, Set
from contextlib import suppress
from typing import Final

from dynamo.client.reports import MemberList, fetch_member_list
from dynamo.core.cluster.routing_table import decode_routing_table
from dynamo.errors import DynamoError
from dynamo.local.node_process import NodeProcess

POLL_S: Final = 0.05

_ASK_S_MAX: Final = 3.0


def removed_nodes_in(reports: Iterable[MemberList]) -> set[str]:
    """The nodes that have left or were removed, by any of these reports."""
    return {
        member.node for report in reports for member in report.members if member.state == "removed"
    }


async def ask_for_removed_nodes(nodes: Iterable[NodeProcess]) -> set[str]:
    """The nodes that have left or were removed, as far as those that answer know."""
    reports = []
    for node in nodes:
        with suppress(DynamoError):
            async with node.client(_ASK_S_MAX) as client:
                reports.append(await fetch_member_list(client))
    return removed_nodes_in(reports)


async def wait_until_connected(node: NodeProcess, peers: Set[str]) -> None:
    """Wait until a node reaches all these peers. The caller sets the deadline."""
    while True:
        with suppress(DynamoError):
            async with node.client(_ASK_S_MAX) as client:
                report = await fetch_member_list(client)
            if peers <= {member.node for member in report.members if member.opinion == "up"}:
                return
        await asyncio.sleep(POLL_S)


async def why_still_rebalancing(nodes: Iterable[NodeProcess], expected: Set[str]) -> str:
    """Why the cluster's membership or placement is still changing; "" if both are stable.

    Args:
        nodes: those to ask. All must know the same placement, in which nothing moves.
        expected: the nodes that must be members.
    """
    epochs = set()
    for node in nodes:
        try:
            async with node.client(_ASK_S_MAX) as client:
                report, table = (
                    await fetch_member_list(client),
                    decode_routing_table(await client.placement()),
                )
        except DynamoError as error:
            return f"{node.node_id} is not responding: {error}"
        if table.moving:
            return f"{table.moving} partitions are being transferred"
        if gone := removed_nodes_in([report]) & set().union(*table.replicas):
            return f"the partitions of {min(gone)} have not been reassigned"
        members = {member.node for member in report.members if member.state == "member"}
        if missing := {*expected, *table.members} - (members & table.members.keys()):
            return f"{node.node_id} does not list {min(missing)} as a member"
        if leaving := [member.node for member in report.members if member.state == "leaving"]:
            return f"{leaving[0]} is leaving"
        epochs.add(table.epoch)
    return (
        "" if len(epochs) == 1 else f"the nodes report different placement epochs: {sorted(epochs)}"
    )

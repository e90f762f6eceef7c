"""How commands learn about a cluster: they ask one node, which asks its peers.

They never connect to the addresses that members advertise. From the command's machine such an
address may lead nowhere, or to another node: every machine has a 127.0.0.1:8098.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final, Literal, NamedTuple

import click

from dynamo.client.answers import JsonObject
from dynamo.client.client import Client
from dynamo.client.reports import fetch_member_list
from dynamo.core.reports.members import MemberList
from dynamo.errors import DynamoError
from dynamo.terminal.options import given_credential_options

PING_S_MAX: Final = 2.0
ANSWER_S_MAX: Final = 4.0
POLL_S: Final = 0.5


class ReportingNode(NamedTuple):
    """The node that is asked, and the members that it knows."""

    client: Client
    members: MemberList

    async def reports_by_member(
        self, report: Literal["stats", "hints", "tombstones"]
    ) -> JsonObject:
        """Each member's report by node name, or None for a member that did not answer.

        If the asked node is not serving, only its own report is filled in.
        """
        try:
            return await self.client.each(report)
        except DynamoError as error:
            own = await getattr(self.client, report)()
            click.echo(f"{self.members.node} could not query the other nodes: {error}", err=True)
            return {member.node: None for member in self.members.present_members} | {
                self.members.node: own
            }


@asynccontextmanager
async def connect_to_one_node(urls: Sequence[str]) -> AsyncIterator[ReportingNode]:
    """Connect to the first node that is serving, or else to any node that answers.

    Raises:
        DynamoError: none answers.
    """
    if len(urls) > 1:
        for url in urls:
            with suppress(DynamoError):
                async with Client(
                    [url], timeout_s=PING_S_MAX, **given_credential_options()
                ) as client:
                    await client.ping()
                urls = [url]
                break
    async with Client(urls, timeout_s=ANSWER_S_MAX, **given_credential_options()) as client:
        yield ReportingNode(client, await fetch_member_list(client))


def warn_of_silent_nodes(nodes: Sequence[str]) -> None:
    """Warn that a report is incomplete because these nodes did not answer."""
    if nodes:
        click.echo(f"no response from {', '.join(nodes)}; the results are incomplete", err=True)

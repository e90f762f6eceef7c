"""Asks further nodes for their views when `dynamo status` finds that some are unreachable.

Only addresses that the user supplied and those of the local cluster are used (`one_node.py`). Each
is asked for its member list, which costs no messages between nodes. A health status costs one per
peer, so it is requested only once for each distinct set of reachable peers.
"""

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from dynamo.client.client import Client
from dynamo.client.network.endpoints import normalize_origin
from dynamo.client.reports import HintUsage, fetch_member_list, parse_report
from dynamo.commands.one_node import ANSWER_S_MAX, PING_S_MAX
from dynamo.core.ids import NodeId
from dynamo.core.reports.members import MemberList
from dynamo.core.reports.reachability import is_same_cluster, name_order
from dynamo.core.reports.verdict import Health
from dynamo.errors import ConfigError, DynamoError
from dynamo.terminal.options import given_credential_options

ROUND_S_MAX: Final = ANSWER_S_MAX
"""The time limit for each of the two rounds of requests, however many addresses there are."""

_CONNECTIONS_MAX: Final = 128


class Survey:
    """Collects the views of other nodes, starting from the reports of the first.

    Attributes:
        member_lists: the member list from each address that belongs to the cluster.
        healths: the health reports, including the first node's.
        hint_usages: the hint usage of the nodes in the additional health reports.
        failures: for each address that provided no usable member list, the reason.
    """

    def __init__(self, members: MemberList, health: Health) -> None:
        self._first_members = members
        self._first_health = health
        self._connections = asyncio.Semaphore(_CONNECTIONS_MAX)
        self.member_lists: dict[str, MemberList] = {}
        self.healths = [health]
        self.hint_usages: dict[NodeId, HintUsage] = {}
        self.failures: dict[str, str] = {}

    async def ask(self, urls: Sequence[str]) -> None:
        """Ask the nodes at these addresses. Failures are recorded instead of raised."""
        pending = {}
        for position, url in enumerate(urls, 1):
            try:
                pending[normalize_origin(url)] = "no response in time"
            except ConfigError:
                # The URL is not repeated, because it may contain a password.
                self.failures[f"address {position}"] = "expected a URL such as http://HOST:PORT"
        self.failures |= pending
        await _run_round(map(self._ask_members, pending))
        urls_by_view: dict[frozenset[NodeId], list[str]] = {}
        for url, members in self.member_lists.items():
            reached = (member.node for member in members.present_members if member.opinion == "up")
            urls_by_view.setdefault(frozenset(reached), []).append(url)
        known = frozenset(node.node for node in self._first_health.nodes if node.opinion == "up")
        urls_by_view.pop(known, None)
        await _run_round(map(self._ask_health_of_one, urls_by_view.values()))

    async def _ask_members(self, url: str) -> None:
        try:
            async with self._connections, _client(url, PING_S_MAX) as client:
                members = await fetch_member_list(client)
        except DynamoError as error:
            self.failures[url] = str(error)
            return
        if is_same_cluster(self._first_members, self._first_health, members):
            self.member_lists[url] = members
            del self.failures[url]
        else:
            self.failures[url] = "its node is not a member of this cluster"

    async def _ask_health_of_one(self, urls: Sequence[str]) -> None:
        for url in sorted(urls, key=lambda url: name_order(self.member_lists[url].node)):
            with suppress(DynamoError):
                async with self._connections, _client(url, ANSWER_S_MAX) as client:
                    self.healths.append(parse_report(await client.health(), Health))
                    await self._ask_hint_usages(client)
                return

    async def _ask_hint_usages(self, client: Client) -> None:
        with suppress(DynamoError):
            usages = parse_report(await client.each("stats"), dict[NodeId, HintUsage | None])
            self.hint_usages |= {node: usage for node, usage in usages.items() if usage}


def _client(url: str, timeout_s: float) -> Client:
    return Client([url], timeout_s=timeout_s, **given_credential_options())


async def _run_round(requests: Iterable[Awaitable[None]]) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(ROUND_S_MAX):
            await asyncio.gather(*requests)

"""Polls each node for its copy of the watched key, its hints and its gossip state.

None of these requests triggers read repair.
"""

import asyncio
import math
import time
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from chaos.clusters.control import ClusterControl
from chaos.demo.page.key import DISPLAYED_SIBLINGS_MAX, DemoKey, shorten_value
from chaos.errors import ServerMissing, SettingError
from dynamo.client.client import Client
from dynamo.client.errors import Lost, NoAnswer, Unreachable
from dynamo.client.reports import parse_report
from dynamo.core.cluster.routing_table import RoutingTable, decode_routing_table
from dynamo.core.reports.dots import NamedDot
from dynamo.core.reports.gossip import GossipReport
from dynamo.core.reports.local_copies import HeldHint, LocalCopyReport
from dynamo.core.reports.members import KeyLocation
from dynamo.errors import DynamoError
from dynamo.local.node_process import ProcessState

_ANSWER_S_MAX: Final = 3.0
_WAIT_S_MAX: Final = 0.3  # how long a refresh waits; the next refresh shows later responses
_PROXY_POLL_S: Final = 1.0


class SiblingView(Struct, frozen=True):
    """One sibling as the page displays it. `text` is None for a tombstone or an expired value."""

    text: str | None
    dot: NamedDot | None


class ReplicaView(Struct, frozen=True):
    """A node's replica of the watched key, or the hint that it holds for the node `hint_for`.

    `more` is the number of siblings that are left out of `values`.
    """

    hint_for: str | None
    clock: Sequence[NamedDot]
    values: Sequence[SiblingView]
    more: int


class NodeReport(Struct, frozen=True):
    """One node's responses to a poll.

    Attributes:
        hints: the number of its hints for all keys, by target node.
        properties: the properties of the watched bucket, as this node knows them.
    """

    copies: Sequence[ReplicaView]
    hints: Mapping[str, int]
    gossip: GossipReport
    properties: Mapping[str, object]


class NodePoller:
    """Polls the nodes for the page, and keeps their latest responses.

    Attributes:
        key: the watched key, which all open pages share.
        place: the primaries and stand-ins of that key.
        table: the newest routing table that any node has returned.
        proxy_failure: why the proxies could not be read at the last attempt; "" if they could.
    """

    def __init__(self, cluster: ClusterControl) -> None:
        self.key = DemoKey(bucket="carts", key="ann")
        self.place: KeyLocation | None = None
        self.table: RoutingTable | None = None
        self.proxy_failure = ""
        self._cluster = cluster
        self._proxy_poll: asyncio.Task[None] | None = None
        self._polls_in_flight: dict[str, asyncio.Task[None]] = {}
        self._reports: dict[str, tuple[float, NodeReport]] = {}
        self._asked_at_s: dict[str, float] = {}  # for the polls in flight
        self._errors: dict[str, DynamoError] = {}  # for the nodes whose last poll failed

    async def close(self) -> None:
        tasks = self._cancel()
        if self._proxy_poll and self._proxy_poll.cancel():
            tasks.append(self._proxy_poll)
        await asyncio.gather(*tasks, return_exceptions=True)

    def client(self, node: str) -> Client:
        """The observer's client of one node. Raises `SettingError` if there is no such node."""
        if node not in self._cluster.nodes:
            names = ", ".join(self._cluster.nodes)
            raise SettingError(f"unknown node {node!r:.40}; choose one of {names}")
        return self._cluster.observer.client(node)

    @property
    def reports(self) -> dict[str, NodeReport]:
        """The latest report of each serving node that has responded within `_ANSWER_S_MAX`."""
        serving = self._cluster.current_state().serving_nodes
        fresh_from_s = time.monotonic() - _ANSWER_S_MAX
        return {
            node: report
            for node, (at_s, report) in self._reports.items()
            if node in serving and at_s > fresh_from_s
        }

    def why_no_report(self, node: str) -> str:
        """Why `reports` lacks a node, in words that can follow "n1 is"."""
        state = self._cluster.nodes[node].state
        if state is not ProcessState.SERVING:
            return "down" if state in (ProcessState.STOPPED, ProcessState.DIED) else state
        if error := self._errors.get(node):
            is_silent = isinstance(error, Unreachable | NoAnswer | Lost)
            return "not responding" if is_silent else "returning errors"
        is_overdue = time.monotonic() - self._asked_at_s.get(node, math.inf) > _ANSWER_S_MAX
        return "not responding" if is_overdue else "being checked"

    def describe_outages(self) -> list[str]:
        """A failure of the proxies, or the outages that nodes report and no fault explains."""
        if self.proxy_failure:
            return [self.proxy_failure]
        state = self._cluster.current_state()
        peers_up = {
            node: [peer.node for peer in report.gossip.members if peer.opinion == "up"]
            for node, report in self.reports.items()
        }
        return [
            line for line in state.with_peer_reports(peers_up).others if line not in state.others
        ]

    def are_faults_detected(self) -> bool:
        """Whether the failure detector of every serving node agrees with the active faults."""
        cluster_state = self._cluster.current_state()
        reports = self.reports
        return len(reports) == len(cluster_state.serving_nodes) and all(
            cluster_state.expects_up(node, peer.node) in (None, peer.opinion == "up")
            for node, report in reports.items()
            for peer in report.gossip.members
        )

    async def watch_key(self, key: DemoKey) -> None:
        """Watch another key. Raises `DynamoError` if no node can locate the key."""
        if key != self.key:
            async with self._cluster.client(*self.reports) as client:
                place = parse_report(await key.open_bucket(client).locate(key.key), KeyLocation)
            self._cancel()
            self.key = key
            self.place = place
            self._reports = {}

    async def refresh(self) -> None:
        """Poll each serving node that has no poll in flight, and wait briefly for the responses."""
        if self._proxy_poll is None or self._proxy_poll.done():
            self._proxy_poll = asyncio.create_task(self._ask_proxy())
        self._polls_in_flight = {
            node: task for node, task in self._polls_in_flight.items() if not task.done()
        }
        asked = {
            node: asyncio.create_task(self._ask(node))
            for node in self._cluster.current_state().serving_nodes
            if node not in self._polls_in_flight
        }
        self._polls_in_flight |= asked
        if asked:
            await asyncio.wait(asked.values(), timeout=_WAIT_S_MAX)

    def _cancel(self) -> list[asyncio.Task[None]]:
        return [task for task in self._polls_in_flight.values() if task.cancel()]

    async def _ask_proxy(self) -> None:
        try:
            await self._cluster.check_proxies()
        except ServerMissing as error:
            self.proxy_failure = str(error)
        else:
            self.proxy_failure = ""
        await asyncio.sleep(_PROXY_POLL_S)  # the next poll starts only after this task has ended

    async def _ask(self, node: str) -> None:
        self._asked_at_s[node] = time.monotonic()
        try:
            report = await self._read_report(node)
        except DynamoError as error:
            self._errors[node] = error
        else:
            self._reports[node] = time.monotonic(), report
            self._errors.pop(node, None)
        finally:
            self._asked_at_s.pop(node, None)

    async def _read_report(self, node: str) -> NodeReport:
        client = self.client(node)
        bucket = self.key.open_bucket(client)
        before = self.reports.get(node)
        gossip = parse_report(await client.gossip(), GossipReport)
        if before and before.gossip.digest == gossip.digest:
            properties = before.properties
        else:
            properties = await bucket.properties()
            table = decode_routing_table(await client.placement())
            place = parse_report(await bucket.locate(self.key.key), KeyLocation)
            if self.table is None or table.epoch >= self.table.epoch:
                self.table = table
                self.place = place
        held = parse_report(await bucket.local(self.key.key), LocalCopyReport)
        copies: list[LocalCopyReport | HeldHint] = [held, *held.hints]
        counts = await self._cluster.observer.count_hints(node)
        views = [_make_replica_view(copy) for copy in copies if copy.held]
        return NodeReport(views, counts, gossip, properties)


def _make_replica_view(copy: LocalCopyReport | HeldHint) -> ReplicaView:
    values = [
        SiblingView(
            None if value.deleted or value.expires_in_ms == 0 else shorten_value(value.body),
            value.named_dot,
        )
        for value in copy.values[:DISPLAYED_SIBLINGS_MAX]
    ]
    hint_for = copy.target if isinstance(copy, HeldHint) else None
    return ReplicaView(hint_for, copy.clock, values, more=len(copy.values) - len(values))

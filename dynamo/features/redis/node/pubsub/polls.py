"""Keeps one poll open at each peer, and enters the answers in the table of subscriptions."""

import asyncio
from collections.abc import Mapping, Set
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.features.redis.messages.pubsub import PollSubscriptions, SubscriptionChanges
from dynamo.features.redis.node.pubsub.feed import IDLE_S
from dynamo.features.redis.node.pubsub.table import SubscriptionTable
from dynamo.features.redis.rules.channels import Topic
from dynamo.node.calls import Send
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part

PAUSE_S: Final = 0.25
"""The pause before a failed poll is sent again."""


class SubscriptionPoller(Part):
    """Polls the peers for their subscriptions. It sends nothing before `start`."""

    def __init__(self, view: ClusterView, table: SubscriptionTable, send: Send) -> None:
        self._view = view
        self._table = table
        self._send = send
        self._is_started = False
        self._has_failed = asyncio.Event()
        self._polled_nodes = {view.me}
        self._up_to_date_nodes = {view.me}
        self._nodes_in_table: set[NodeId] = set()
        view.on_return.append(self._poll_all)
        view.on_change.append(lambda _gossip_record: self._poll_all())

    def jobs(self) -> Mapping[str, Job]:
        return {"polls for subscriptions": self._retry}

    def start(self) -> None:
        """Begin to poll the peers for their subscriptions. Further calls do nothing."""
        if not self._is_started:
            self._is_started = True
            self._poll_all()

    def unsynced_peers(self) -> Set[NodeId]:
        """The reachable peers that may have subscribers which the table lacks."""
        return self._view.reachable - self._up_to_date_nodes

    async def _retry(self) -> None:
        await self._has_failed.wait()
        await asyncio.sleep(PAUSE_S)
        self._has_failed.clear()
        self._poll_all()

    def _poll_all(self) -> None:
        if not self._is_started:
            return
        for node in sorted(self._nodes_in_table - self._view.peers()):
            self._nodes_in_table.remove(node)
            self._table.clear(node)
        for node in sorted(self._view.reachable - self._polled_nodes):
            self._polled_nodes.add(node)
            self._poll(node, is_first=True)

    def _poll(self, node: NodeId, *, is_first: bool) -> None:
        self._send(node, PollSubscriptions(is_first), 2 * IDLE_S, self._on_reply)

    def _on_reply(self, node: NodeId, changes: SubscriptionChanges | DynamoError) -> None:
        self._up_to_date_nodes.discard(node)
        if isinstance(changes, DynamoError):
            # Keep the peer's subscriptions, so that the messages it misses count as dropped.
            self._polled_nodes.remove(node)
            self._has_failed.set()
            return
        if changes.is_first:
            self._table.clear(node)
        self._nodes_in_table.add(node)
        for name, is_pattern, count in changes.counts:
            self._table.record_subscriber_count(node, Topic(name, is_pattern), count)
        if not changes.has_more:
            self._up_to_date_nodes.add(node)
        self._poll(node, is_first=False)

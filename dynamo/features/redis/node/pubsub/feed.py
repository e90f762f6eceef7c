"""Tells the peers that poll this node how its subscriptions change.

A poll stays open until there is a change, and the next poll confirms its answer. A peer that does
not poll again in time is dropped, and gets all subscriptions anew when it returns. So nothing piles
up for a node that is down, and that node delays subscriptions only once, by `CONFIRM_S_MAX`.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterable, Set
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.errors import NotReady
from dynamo.features.redis.messages.pubsub import PollSubscriptions, SubscriptionChanges
from dynamo.features.redis.node.pubsub.table import SubscriptionTable
from dynamo.features.redis.rules.channels import Topic
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.server import Respond

CONFIRM_S_MAX: Final = 3.0

IDLE_S: Final = 300.0
"""A poll is answered after this long without a change, since every call has a deadline."""

CHANGES_MAX = 512
"""The most changed topics in one answer."""


class _Follower:
    """A peer that polls this node for changes of its subscriptions.

    Attributes:
        changed: the topics that the peer has not been told of, oldest first.
        sent: how many changes were sent; `confirmed` of them are known to have arrived.
        respond: answers its open poll.
        timer: answers the open poll, or drops the peer if no poll is open.
        progress: is set and replaced when the peer confirms or is dropped.
    """

    def __init__(self, node: NodeId, topics: Iterable[Topic]) -> None:
        self.node = node
        self.changed = OrderedDict.fromkeys(topics)
        self.is_new = True
        self.sent = self.confirmed = 0
        self.respond: Respond | None = None
        self.timer: asyncio.Handle | None = None
        self.progress = asyncio.Event()

    def set_timer(self, timer: asyncio.Handle | None) -> None:
        if self.timer is not None:
            self.timer.cancel()
        self.timer = timer

    def confirm(self, count: int) -> None:
        self.confirmed = count
        self.progress.set()
        self.progress = asyncio.Event()


class SubscriptionFeed(Part):
    """Answers the polls of peers for changes of this node's subscriptions."""

    def __init__(
        self,
        me: NodeId,
        table: SubscriptionTable,
        connected: Callable[[], Set[NodeId]],
        on_follower: Callable[[], None],
    ) -> None:
        """`connected` gives the nodes with a connection to or from this one.

        `on_follower` is called when a peer begins to poll.
        """
        self._on_follower = on_follower
        self._me = me
        self._table = table
        self._connected_peers = connected
        self._loop = asyncio.get_running_loop()
        self._followers: dict[NodeId, _Follower] = {}
        self._is_closed = False

    def handlers(self) -> Handlers:
        return {PollSubscriptions: self._on_poll}

    def record_subscriber_count(self, topic: Topic, count: int) -> None:
        """Record how many subscribers this node has now, and tell the peers."""
        self._table.record_subscriber_count(self._me, topic, count)
        for follower in self._followers.values():
            if follower.respond is not None and not follower.changed:
                follower.set_timer(self._loop.call_soon(self._answer_poll, follower))
            follower.changed[topic] = None

    async def wait_until_confirmed(self) -> None:
        """Wait, at most `CONFIRM_S_MAX`, until connected peers know this node's subscriptions."""
        until_s = self._loop.time() + CONFIRM_S_MAX
        needed = [
            (follower, follower.sent + len(follower.changed))
            for follower in self._followers.values()
        ]
        for follower, count in needed:
            while follower.confirmed < count and follower.node in self._connected_peers():
                if (left_s := until_s - self._loop.time()) <= 0:
                    return
                await wait_for_event(follower.progress, left_s)

    def close(self) -> None:
        """Fail the peers' open polls for subscriptions, or a stopping node would wait for them."""
        self._is_closed = True
        for follower in list(self._followers.values()):
            self._drop(follower)

    def _on_poll(self, poll: PollSubscriptions, incoming: IncomingCall) -> None:
        if self._is_closed:
            raise NotReady(f"{self._me} is stopping")
        follower = self._followers.get(incoming.node)
        if follower is None or poll.is_first or follower.respond is not None:
            if follower is not None:
                self._drop(follower)
            follower = _Follower(incoming.node, self._table.topics_of(self._me))
            self._followers[incoming.node] = follower
            self._on_follower()
        follower.confirm(follower.sent)
        follower.respond = incoming.respond
        if follower.changed or follower.is_new:
            self._answer_poll(follower)
        else:
            follower.set_timer(self._loop.call_later(IDLE_S, self._answer_poll, follower))

    def _answer_poll(self, follower: _Follower) -> None:
        changed = follower.changed
        respond = follower.respond
        assert respond is not None, "its poll is open"
        topics = [changed.popitem(last=False)[0] for _ in range(min(len(changed), CHANGES_MAX))]
        counts = [(*topic, self._table.counts_by_node(topic).get(self._me, 0)) for topic in topics]
        respond(SubscriptionChanges(counts, follower.is_new, bool(changed)))
        follower.sent += len(topics)
        follower.respond = None
        follower.is_new = False
        follower.set_timer(self._loop.call_later(CONFIRM_S_MAX, self._drop, follower))

    def _drop(self, follower: _Follower) -> None:
        del self._followers[follower.node]
        follower.set_timer(None)
        follower.confirm(follower.sent + len(follower.changed))
        if follower.respond is not None:
            follower.respond(NotReady(f"{self._me} closed the subscription poll"))

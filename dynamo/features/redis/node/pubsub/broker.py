"""Brings each message to the subscribers of its channel, on all nodes.

While node A is connected to node B, a message published at A reaches a confirmed subscription at B
once, and in order:

1. A sends it to B if its table shows a subscriber there, or may lack one (`polls.py`).
2. B confirms a subscription only once each node that polls it has that in its table (`feed.py`).
   A node that does not poll B knows that its table may lack one.
3. Polls and messages use the one connection from A to B, so they fail together.
4. Nothing is sent twice. B drops a batch that is late, or that a later one has overtaken, as can
   happen when a connection is replaced.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence, Set
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from dynamo.core.ids import NodeId
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.errors import Overloaded, TimeoutWithCause
from dynamo.features.redis.messages.pubsub import DeliverMessages
from dynamo.features.redis.node.pubsub.batches import BatchSender, MessageBatch
from dynamo.features.redis.node.pubsub.feed import SubscriptionFeed
from dynamo.features.redis.node.pubsub.polls import SubscriptionPoller
from dynamo.features.redis.node.pubsub.table import SubscriptionTable
from dynamo.features.redis.rules.channels import ClusterSubscriptions, Topic
from dynamo.node.calls import DONE, Send
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Part, immediate_handler
from dynamo.rpc.messages.base import Done

BATCH_MESSAGES_MAX: Final = 256
BATCH_BYTES_MAX: Final = 64 * 2**10
BATCH_STEPS_MAX: Final = 2**14
"""A batch of published messages is sent once its count, size or matching work reaches a limit."""

UNCONFIRMED_BYTES_MAX = 32 * 2**20
"""Limit for published messages that peers have not confirmed yet.

It is half of what a connection may queue, which leaves space for reads and writes.
"""

_SOURCES_MAX: Final = 8192
_RECEIVERS_PER_STEP: Final = 4


@dataclass(slots=True)
class Delivery:
    """A message for the subscribers of one topic.

    Attributes:
        encoded: the message as sent to clients, by version of the Redis protocol. The first
            subscriber caches it for the others.
    """

    topic: Topic
    channel: bytes
    message: bytes
    encoded: dict[int, Sequence[bytes]] = field(default_factory=dict)


Subscriber: TypeAlias = Callable[[Delivery], None]
"""The callback that receives a published message. It must not wait, raise, or (un)subscribe."""


class PublishResult(NamedTuple):
    """How many subscriptions a message goes to, and an event for the end of its sending.

    `ended` is set once each peer that gets the message's batch has confirmed it or failed.
    """

    receivers: int
    ended: asyncio.Event


class Broker(Part):
    """Delivers messages to this node's subscribers, and forwards them to other nodes.

    Attributes:
        on_batch: called with what was published at this node.
        parts: the broker, its `SubscriptionFeed` and its `SubscriptionPoller`, for the node to run.
    """

    def __init__(
        self, view: ClusterView, send: Send, source: bytes, connected: Callable[[], Set[NodeId]]
    ) -> None:
        """`source` identifies this process. `connected` returns the connected peers."""
        self.table = SubscriptionTable(view.reachable)
        self.polls = SubscriptionPoller(view, self.table, send)
        # A peer's poll shows that the cluster has a Redis port, whose scripts may run on this node.
        self.feed = SubscriptionFeed(view.me, self.table, connected, self.polls.start)
        self.parts = self, self.feed, self.polls
        self.on_batch: list[Callable[[MessageBatch], None]] = []
        self._view = view
        self._loop = asyncio.get_running_loop()
        self._sender = BatchSender(send)
        self._batch = MessageBatch(source, 1)
        self._subscribers: dict[Topic, dict[Subscriber, None]] = {}
        self._sequences: dict[bytes, int] = {}
        self._subscriptions = self._published_count = self._delivered_count = 0

    def handlers(self) -> Handlers:
        return {DeliverMessages: immediate_handler(self._on_deliver)}

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "subscriptions",
                "subscriptions to channels and patterns",
                lambda: self._subscriptions,
            ),
            CounterMetric(
                "messages_published",
                "messages published on this node",
                lambda: self._published_count,
            ),
            CounterMetric(
                "messages_delivered",
                "messages delivered to subscribers on this node",
                lambda: self._delivered_count,
            ),
            CounterMetric(
                "messages_forwarded",
                "messages accepted by a peer for delivery to its subscribers",
                lambda: self._sender.forwarded,
            ),
            CounterMetric(
                "messages_dropped",
                "messages sent to a peer with subscribers but not acknowledged",
                lambda: self._sender.dropped,
            ),
        ]

    def cluster_subscriptions(self) -> ClusterSubscriptions:
        """The cluster's subscriptions. The first call starts polling the peers for them."""
        self.polls.start()
        return self.table

    # -- subscribers -----------------------------------------------------------------------------

    def subscribe(self, subscriber: Subscriber, topics: Collection[Topic]) -> None:
        """Subscribe to all `topics`, or raise `BadRequest` and subscribe to none.

        The caller must await `feed.wait_until_confirmed` before it confirms this to the client.
        """
        self.table.require_within_limits(topics)
        self._subscriptions += len(topics)
        for topic in topics:
            self._subscribers.setdefault(topic, {})[subscriber] = None
            self.feed.record_subscriber_count(topic, len(self._subscribers[topic]))

    def unsubscribe(self, subscriber: Subscriber, topics: Collection[Topic]) -> None:
        """End subscriptions that exist. They get no further message."""
        self._subscriptions -= len(topics)
        for topic in topics:
            del self._subscribers[topic][subscriber]
            self.feed.record_subscriber_count(topic, len(self._subscribers[topic]))
            if not self._subscribers[topic]:
                del self._subscribers[topic]

    # -- messages --------------------------------------------------------------------------------

    def require_send_capacity(self) -> None:
        """Raise `Overloaded` if too many messages are on their way."""
        if self._sender.unconfirmed_bytes >= UNCONFIRMED_BYTES_MAX:
            raise Overloaded("too many messages are in flight to other nodes")

    def publish(self, channel: bytes, message: bytes) -> PublishResult:
        """Deliver a message to local subscribers, and to peers after this event loop iteration."""
        batch = self._batch
        if not batch.messages:
            self._loop.call_soon(self._flush)
        self._published_count += 1
        receivers = self._route(batch, channel, message)
        if (
            len(batch.messages) >= BATCH_MESSAGES_MAX
            or batch.size_bytes >= BATCH_BYTES_MAX
            or batch.steps >= BATCH_STEPS_MAX
        ):
            self._flush()
        return PublishResult(receivers, batch.ended)

    def relay_from_region(self, request: DeliverMessages) -> None:
        """Bring the messages of another region to the subscribers of this one.

        Raises:
            RequestError: none of the messages was delivered.
        """
        self.cluster_subscriptions()
        self.require_send_capacity()
        self._require_in_order(request)
        batch = MessageBatch(request.source, request.sequence)
        for channel, message in request.messages:
            self._route(batch, channel, message)
        self._sender.send(batch)

    def _route(self, batch: MessageBatch, channel: bytes, message: bytes) -> int:
        table = self.table
        steps_before = self.table.work.steps
        topics = table.matching_topics(channel)
        nodes = set(self.polls.unsynced_peers())
        receivers = sum(map(table.count_subscribers, topics))
        nodes.update(*map(table.counts_by_node, topics))
        for node in sorted(nodes):
            if node == self._view.me:
                self._deliver(topics, channel, message)
            else:
                batch.by_node[node].append((channel, message))
        table.work.steps += receivers // _RECEIVERS_PER_STEP
        batch.messages.append((channel, message))
        batch.size_bytes += len(channel) + len(message)
        batch.steps += table.work.steps - steps_before
        return receivers

    def _flush(self) -> None:
        if (batch := self._batch).messages:
            self._batch = MessageBatch(batch.source, batch.sequence + 1)
            self._sender.send(batch)
            for published in self.on_batch:
                published(batch)

    def _on_deliver(self, request: DeliverMessages) -> Done:
        self._require_in_order(request)
        for channel, message in request.messages:
            self._deliver(self.table.matching_topics(channel), channel, message)
        return DONE

    def _require_in_order(self, request: DeliverMessages) -> None:
        sequences = self._sequences
        last = sequences.pop(request.source, 0)
        sequences[request.source] = max(last, request.sequence)
        if len(sequences) > _SOURCES_MAX:
            del sequences[next(iter(sequences))]
        if request.sequence <= last:
            raise TimeoutWithCause(
                "messages arrived out of order, after newer messages were delivered", definite=True
            )

    def _deliver(self, topics: Iterable[Topic], channel: bytes, message: bytes) -> None:
        for topic in topics:
            if subscribers := self._subscribers.get(topic):
                self._delivered_count += len(subscribers)
                delivery = Delivery(topic, channel, message)
                for subscriber in subscribers:
                    subscriber(delivery)

"""Exchanges the pub/sub messages of shared channels with other regions.

A message goes once to one node in each region that shares its channel. That node routes it as if it
had been published there, but to no further region. Sender and receiver both check that they share
the channel. No subscription crosses the link, and no publisher waits for it.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from dynamo.core.regions.region_config import REGIONS_MAX, RegionId
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import DynamoError, Overloaded
from dynamo.features.redis.messages.pubsub import (
    ChannelPrefixes,
    DeliverMessages,
    RegionChannels,
    RegionDeliver,
)
from dynamo.features.redis.node.pubsub.batches import AGE_S_MAX, MessageBatch
from dynamo.features.redis.node.pubsub.broker import Broker
from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.node.calls import DONE
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.tasks import Tasks

UNCONFIRMED_BYTES_MAX: Final = 2**20
UNCONFIRMED_S_MAX: Final = 1.5
"""Beyond these limits, messages to a region are dropped, to keep a slow link free for writes."""

_BATCH_BYTES: Final = 512  # the overhead charged for each batch, which bounds the number of tasks


class _UnconfirmedBatches:
    """The pub/sub batches in flight to one region: send times by sequence number, and size."""

    def __init__(self) -> None:
        self.sent_s: dict[int, float] = {}
        self.size_bytes = 0

    def is_full(self, now_s: float) -> bool:
        oldest_s = next(iter(self.sent_s.values()), now_s)
        return self.size_bytes >= UNCONFIRMED_BYTES_MAX or now_s - oldest_s > UNCONFIRMED_S_MAX


class RegionPubSubBridge(Part):
    """Connects the pub/sub broker with the link to other regions. Its owner closes `tasks`."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        local: LocalRegion,
        link: RegionLink,
        broker: Broker,
    ) -> None:
        self._ctx = ctx
        self._local = local
        self._link = link
        self._broker = broker
        self.tasks = Tasks(tasks_max=REGIONS_MAX * UNCONFIRMED_BYTES_MAX // _BATCH_BYTES)
        self._shared_channels = view.regions.channels
        self._unconfirmed = defaultdict[RegionId, _UnconfirmedBatches](_UnconfirmedBatches)
        self._sent_count = self._dropped_count = 0
        broker.on_batch.append(self._on_batch)

    def region_handlers(self) -> Handlers:
        """The handlers for requests from other regions."""
        return {
            RegionDeliver: self._receive,
            RegionChannels: lambda _, incoming: incoming.respond(
                ChannelPrefixes(list(self._shared_channels.prefixes(incoming.node)))
            ),
        }

    def metrics(self) -> Sequence[Metric]:
        return [
            CounterMetric(
                "region_messages_sent",
                "messages delivered to another region",
                lambda: self._sent_count,
            ),
            CounterMetric(
                "region_messages_dropped",
                "messages that another region did not acknowledge, or that arrived on a channel"
                " that is not shared",
                lambda: self._dropped_count,
            ),
        ]

    def _shared_messages(
        self, batch: MessageBatch | DeliverMessages, region: str
    ) -> DeliverMessages:
        prefixes = self._shared_channels.prefixes(region)
        messages = [message for message in batch.messages if message[0].startswith(prefixes)]
        return DeliverMessages(batch.source, batch.sequence, messages)

    def _on_batch(self, batch: MessageBatch) -> None:
        for region, known in self._local.config.regions.items():
            if not known.is_removed and (shared := self._shared_messages(batch, region)).messages:
                try:
                    self.tasks.spawn(self._send(region, shared), "messages for a region")
                except Overloaded:
                    self._dropped_count += len(shared.messages)

    async def _send(self, region: RegionId, batch: DeliverMessages) -> None:
        unconfirmed = self._unconfirmed[region]
        now_s = self._ctx.clock_s()
        if unconfirmed.is_full(now_s) or not self._link.is_up(region):
            self._dropped_count += len(batch.messages)
            return
        size_bytes = _BATCH_BYTES + sum(len(name) + len(text) for name, text in batch.messages)
        unconfirmed.sent_s[batch.sequence] = now_s
        unconfirmed.size_bytes += size_bytes
        try:
            await self._link.call(region, RegionDeliver(batch), AGE_S_MAX)
            self._sent_count += len(batch.messages)
        except DynamoError:
            self._dropped_count += len(batch.messages)
        finally:
            del unconfirmed.sent_s[batch.sequence]
            unconfirmed.size_bytes -= size_bytes

    def _receive(self, request: RegionDeliver, incoming: IncomingCall) -> None:
        shared = self._shared_messages(request.batch, incoming.node)
        self._dropped_count += len(request.batch.messages) - len(shared.messages)
        if shared.messages:
            self._broker.relay_from_region(shared)
        incoming.respond(DONE)

"""Keeps an outbox, anti-entropy and sync barriers for each shared bucket and other region."""

import math
from collections.abc import Collection, Iterator

from dynamo.core.buckets.property_settings import LEVEL_14_SLOTS_PREFIX
from dynamo.core.regions.region_config import RegionId, Share
from dynamo.errors import NotReady
from dynamo.features.regions.messages.requests import (
    ComparisonProgress,
    DeliveryProgress,
    ReadComparisonProgress,
    ReadDeliveryProgress,
)
from dynamo.features.regions.node.sending.anti_entropy import RegionAntiEntropy
from dynamo.features.regions.node.sending.outbox import Outbox
from dynamo.features.regions.node.sending.sync_barriers import SyncBarriers
from dynamo.features.regions.node.services import RegionServices
from dynamo.node.context import NodeContext
from dynamo.node.flush.flusher import Flusher
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.part import Handlers, Part, immediate_handler
from dynamo.node.tasks import Tasks

_TASKS_MAX = 100


class ReplicationStream:
    """The outbox, anti-entropy and sync barriers that send one shared bucket to one region.

    Attributes:
        number: a random id that distinguishes it from earlier streams, also across restarts.
    """

    def __init__(
        self,
        ctx: NodeContext,
        services: RegionServices,
        flusher: Flusher,
        share: Share,
        region: RegionId,
    ) -> None:
        self.number = ctx.rng.getrandbits(63)
        self.tasks = Tasks(tasks_max=_TASKS_MAX)
        self.outbox = Outbox(ctx, services, share.origin, region, self.tasks)
        self.anti_entropy = RegionAntiEntropy(ctx, services, flusher, share, region, self.outbox)
        self.barriers = SyncBarriers(
            ctx, services.view, services.local, services.link, share.origin, region, self.outbox
        )
        self.tasks.repeat(self.outbox.send_queued_keys, "outbox for a region")
        self.tasks.repeat(self.anti_entropy.compare_and_sleep, "comparing with a region")
        self.tasks.repeat(self.barriers.run_barrier_when_needed, "flushing to a region")


class ReplicationStreams(Part):
    """This node's replication streams: one per shared bucket and region in the region config."""

    def __init__(
        self, ctx: NodeContext, services: RegionServices, time: ClusterTime, flusher: Flusher
    ) -> None:
        self._ctx = ctx
        self._services = services
        self._time = time
        self._flusher = flusher
        self._keys_max = ctx.config.link_queue_keys_max
        self._channels: dict[tuple[bytes, RegionId], ReplicationStream] = {}
        self._outboxes: list[tuple[bytes, Outbox]] = []

    def handlers(self) -> Handlers:
        return {
            ReadComparisonProgress: immediate_handler(self._passes),
            ReadDeliveryProgress: immediate_handler(
                lambda request: DeliveryProgress(self._delivered_ms(request.region))
            ),
        }

    def __iter__(self) -> Iterator[ReplicationStream]:
        return iter(self._channels.values())

    def match_streams_to_config(self) -> list[Tasks]:
        """Create and drop replication streams to match the region config.

        Returns the tasks of the dropped streams, which the caller must close.
        """
        region_config = self._services.local.config
        before = self._channels
        self._channels = {
            (origin, region): before.pop((origin, region))
            if (origin, region) in before
            else ReplicationStream(self._ctx, self._services, self._flusher, share, region)
            for origin, share in region_config.shares.items()
            for region in region_config.other_regions_of(share)
        }
        self._outboxes = []
        for (origin, region), channel in self._channels.items():
            channel.outbox.keys_max = max(self._keys_max // len(self.streams_to_region(region)), 1)
            self._outboxes.append((region_config.shares[origin].prefix, channel.outbox))
        return [channel.tasks for channel in before.values()]

    def stream_of(self, origin: bytes, region: str) -> ReplicationStream:
        """The stream that replicates the shared bucket with the id `origin` to a region.

        Raises:
            NotReady: there is none.
        """
        channel = self._channels.get((origin, RegionId(region)))
        if channel is None:
            raise NotReady(f"the replicated bucket is not known to {self._services.view.me}")
        return channel

    def streams_to_region(self, region: str) -> list[ReplicationStream]:
        """The streams that replicate shared buckets to a region."""
        return [channel for (_, other), channel in self._channels.items() if other == region]

    def enqueue(self, keys: Collection[bytes]) -> None:
        """Queue the encoded keys of writes that this node has coordinated and holds itself."""
        for prefix, outbox in self._outboxes:
            for key in keys:
                if key.startswith(prefix) and not key.startswith(LEVEL_14_SLOTS_PREFIX):
                    outbox.enqueue(key)

    def request_comparison_for_key(self, key: bytes) -> None:
        """Request a full comparison with the regions that share a key, so that they get the key.

        It is for a key that was written or restored through this node without a local copy. The
        outbox sends only local copies.
        """
        now_s = self._ctx.clock_s()
        for prefix, outbox in self._outboxes:
            if key.startswith(prefix):
                outbox.require_resync(now_s, now_s + self._ctx.cluster.stragglers_s_max)

    def lag_s(self, region: str) -> float:
        """The age of the oldest write that a region may lack; infinite if that is unknown."""
        return max(
            (channel.outbox.lag_s for channel in self.streams_to_region(region)), default=0.0
        )

    def _delivered_ms(self, region: str) -> int:
        lag_s = self.lag_s(region)
        if lag_s == math.inf or not self.streams_to_region(region):
            return 0
        return self._time.now_ms() - math.ceil(1000 * lag_s)

    def _passes(self, request: ReadComparisonProgress) -> ComparisonProgress:
        channel = self.stream_of(request.origin, request.region)
        comparing = channel.anti_entropy
        comparing.request_full_comparisons(request.wanted)
        has_hints = not self._services.stores.hints.is_empty
        return ComparisonProgress(
            channel.number,
            comparing.passes_begun,
            comparing.passes_done,
            has_hints,
            comparing.why_delayed,
        )

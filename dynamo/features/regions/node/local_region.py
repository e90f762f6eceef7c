"""This node's own region: its config, requests to all its nodes, and sending to other regions."""

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from msgspec.structs import replace

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.ids import NodeId
from dynamo.core.regions.region_config import REGION_CONFIG_BYTES_MAX, RegionConfig, RegionId, Share
from dynamo.errors import BadRequest, DynamoError, NotReady, OutcomeUnknown
from dynamo.features.regions.messages.requests import RegionPut, RegionStored
from dynamo.features.regions.node.link import RegionLink
from dynamo.node.calls import Send, call_all
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import GOSSIP_RECORDS_MAX, ClusterView
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.node.peers.put_batches import BATCH_BYTES_MAX
from dynamo.node.streaming.state_puller import state_cost_units
from dynamo.node.tasks import wait_for_event
from dynamo.node.transfers.window import TrafficLane
from dynamo.rpc.messages.base import R, Request
from dynamo.storage.objects import ObjectStore


@dataclass(slots=True)
class LinkCounters:
    """Counts of keys sent to and received from other regions. `received` is by shared bucket."""

    keys_sent: int = 0
    pages_failed: int = 0
    received: Counter[bytes] = field(default_factory=Counter)


class LocalRegion:
    """Helpers for `regions/`: read the region config, ask local nodes, send states to regions."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        objects: ObjectStore,
        send: Send,
        publisher: GossipRecordPublisher,
        link: RegionLink,
    ) -> None:
        self.counts = LinkCounters()
        self._ctx = ctx
        self._send = send
        self._publisher = publisher
        self._view = view
        self._link = link
        self._objects = objects
        self.run_step = objects.steps.run
        self._page_bytes_max = min(BATCH_BYTES_MAX, ctx.config.siblings_bytes_max // 2)
        self._bytes_per_s_max = ctx.config.link_bytes_per_s_max
        self._free_at_s = 0.0

    @property
    def config(self) -> RegionConfig:
        """The region config as this node knows it now."""
        return self._view.regions.region_config

    @property
    def is_lowest_reachable_node(self) -> bool:
        """Whether this node has the lowest reachable id, and so runs the once-per-region jobs."""
        return self._view.me == min(self._view.reachable, default=None)

    @property
    def removed_nodes(self) -> tuple[str, ...]:
        """The nodes that this region has removed, in order."""
        names = (record.node_id for record in self._view.membership.all_members())
        return tuple(sorted(filter(self._view.is_removed, names)))

    def share_settings_hash(self, share: Share) -> bytes:
        """A hash of the settings of a shared bucket that all its regions must agree on."""
        return self.config.share_settings_hash(share, self.removed_nodes)

    async def prefetch(self, keys: Sequence[bytes]) -> None:
        """Load as many of these keys from disk as fit in one message.

        Reading them afterwards then does not block the event loop.
        """
        if self._objects.fetcher.is_fetch_needed:
            fetched = asyncio.Event()
            self._objects.prefetch(keys, self._page_bytes_max, fetched.set)
            await wait_for_event(fetched, self._ctx.cluster.stragglers_s_max)

    def needs_large_read(self, key: bytes) -> bool:
        """Whether `state_of` would read a large object from the store."""
        return key in self._objects.large and not self._objects.has_pending_change(key)

    def large_read_bytes(self, key: bytes) -> int:
        """The probable size of the large object that `state_of` would read; 0 if there is none."""
        return self._objects.large.size_bytes(key) if self.needs_large_read(key) else 0

    async def fetch_if_large(self, key: bytes) -> None:
        """Read a large object in a thread, for a `state_of` call before the caller's next wait.

        The store uses that copy only if it is still current, so no old state can be sent.
        """
        if self.needs_large_read(key):
            until_s = self._ctx.clock_s() + self._ctx.cluster.stragglers_s_max
            await self._objects.fetcher.fetch_for_write([key], until_s)

    def state_of(self, key: bytes) -> bytes:
        """The newest local state of an encoded key; b"" if only other replicas have it."""
        try:
            return self._objects.newest_state(key) or b""
        except DynamoError:
            return b""

    def message_bytes_max(self, region: RegionId, *, is_paced: bool = False) -> int:
        """The most bytes to put in one message to a region.

        With `is_paced`, that is at most what the link's rate limit allows in one second.
        """
        size_bytes = min(
            self._link.connection_state(region).window.size_bytes // 2, self._page_bytes_max
        )
        return min(size_bytes, (self._bytes_per_s_max if is_paced else 0) or size_bytes)

    async def send_states(
        self, region: RegionId, page: RegionPut, lane: TrafficLane, *, is_paced: bool
    ) -> list[bytes]:
        """Send states to another region, and wait until a write quorum there has each.

        The states must have been read in the current event loop iteration.

        Returns:
            The keys that were not stored, because the region lacks some of their chunks.

        Raises:
            DynamoError: the region has not confirmed that it stored the states.
        """
        if not self._link.can_replicate_to(page.origin, region, page.keys):
            raise NotReady("the region link is closed")
        page = replace(page, is_timed=True)
        cache = self._objects.chunks.cache
        if cache.receivers and lane is TrafficLane.WRITES:
            roots = [root for state in page.states for root in root_chunk_ids_in_encoded(state)]
            page.chunks = cache.take_unsent_chunks(roots, region, self.message_bytes_max(region))
        size_bytes = sum(map(len, (*page.keys, *page.states, *page.chunks)))
        try:
            stored = await self._link.call_in_window(region, page, lane, size_bytes)
        except DynamoError:
            self.counts.pages_failed += 1
            raise
        lacking = stored.lack_chunks if isinstance(stored, RegionStored) else ()
        refused = [key for at, key in enumerate(page.keys) if at in lacking] if lacking else []
        self.counts.keys_sent += len(page.keys) - len(refused)
        if is_paced:
            await self.pause_after_sending(page.states)
        return refused

    async def ask_all(self, request: Request[R]) -> dict[NodeId, R]:
        """Send one request to all nodes of this region; see `ask_each`."""
        return await self.ask_each(
            dict.fromkeys(sorted({self._view.me, *self._view.peers()}), request)
        )

    async def ask_each(self, requests: Mapping[NodeId, Request[R]]) -> dict[NodeId, R]:
        """Send each given node of this region its request, and return the replies by node.

        Raises:
            NotReady: one of the nodes cannot be reached, or has answered with an error.
        """
        if away := sorted(requests.keys() - self._view.reachable):
            raise NotReady(f"{away[0]} in {self.config.name or 'this cluster'} cannot be reached")
        replies = {}
        for node, reply in (
            await call_all(self._send, requests, self._ctx.config.replica_timeout_s)
        ).items():
            if isinstance(reply, DynamoError):
                raise NotReady(f"{node} in {self.config.name or 'this cluster'}: {reply}")
            replies[node] = reply
        return replies

    async def publish(self, gossip_record: GossipRecord) -> None:
        """Store and gossip a record. A slow disk is no error here: the record is stored later."""
        with suppress(OutcomeUnknown):
            await self._publisher.publish(gossip_record, peers_max=GOSSIP_RECORDS_MAX)

    async def publish_config(self, region_config: RegionConfig) -> None:
        """Publish a region config that an operator has changed.

        Raises:
            BadRequest: the region config is too large.
            RequestError: as for `GossipRecordPublisher.publish`.
        """
        if region_config != self.config:
            if (
                len((gossip_record := region_config.to_gossip_record()).body)
                > REGION_CONFIG_BYTES_MAX
            ):
                raise BadRequest(
                    "the cluster has reached its lifetime limit on regions and replicated buckets"
                )
            await self._publisher.publish(gossip_record, peers_max=GOSSIP_RECORDS_MAX)

    async def pause_after_sending(self, states: Sequence[bytes]) -> None:
        """Pause after anti-entropy has sent states, to spare client requests and the link."""
        units = state_cost_units(states)
        # Full pages mean that a region is getting its first copy of a bucket or is catching up, so
        # they are rate-limited like rebalancing.
        pause_ms = (
            self._ctx.pacer.charge_copy_get_pause_ms(units, 0)
            if units >= 2
            else self._ctx.pacer.charge_and_get_pause_ms(units)
        )
        now_s = self._ctx.clock_s()
        pause_s = pause_ms / 1000
        if self._bytes_per_s_max:
            took_s = sum(map(len, states)) / self._bytes_per_s_max
            self._free_at_s = max(self._free_at_s, now_s) + took_s
            pause_s = max(pause_s, self._free_at_s - now_s)
        await asyncio.sleep(pause_s)

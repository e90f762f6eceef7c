"""The node's components and settings that all parts of `regions/` use."""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from dynamo.core.chunks.heads import roots_of
from dynamo.core.cluster.facts import Fact
from dynamo.core.features import Feature
from dynamo.core.ids import NodeId
from dynamo.core.regions.region_config import RegionConfig, RegionId, Share
from dynamo.errors import BadRequest, DynamoError, NotReady, OutcomeUnknown
from dynamo.node.calls import Send, call_all
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.generations.flusher import Flusher
from dynamo.node.membership.cluster_view import FACTS_MAX, ClusterView
from dynamo.node.membership.publisher import Publisher
from dynamo.node.pacing import Pacer
from dynamo.node.regions.link import RegionLink
from dynamo.node.regions.sending.window import Lane
from dynamo.node.stores import Stores
from dynamo.node.sync.state_puller import state_units
from dynamo.node.tasks import woken
from dynamo.rpc.messages.base import R, Request
from dynamo.rpc.messages.regions import RegionPut, RegionStored
from dynamo.storage.objects import ObjectStore

REGION_CONFIG_BYTES_MAX: Final = 200_000


@dataclass(slots=True)
class LinkCounters:
    """What has crossed the link since the node started. `received` is by share."""

    keys_sent: int = 0
    pages_failed: int = 0
    received: Counter[bytes] = field(default_factory=Counter)


@dataclass(slots=True, kw_only=True)
class Surroundings:
    """The components and settings of the node, with helpers for calling nodes and regions.

    Attributes:
        send: sends a request to a node of this region, also to this one.
        clock_s: the loop's clock.
        cluster_ms: the time by which values expire.
        call_timeout_s: for an answer within the region.
        page_bytes_max: of the keys and states in one message, unless it has only one.
        bytes_per_s_max: the rate limit for states that anti-entropy sends; 0 for no limit.
    """

    view: ClusterView
    stores: Stores
    link: RegionLink
    flusher: Flusher
    send: Send
    chunks: ChunkCopier
    publisher: Publisher
    pacer: Pacer
    clock_s: Callable[[], float]
    cluster_ms: Callable[[], int]
    stragglers_s_max: float
    call_timeout_s: float
    page_bytes_max: int
    bytes_per_s_max: int
    counts: LinkCounters = field(default_factory=LinkCounters)
    _free_at_s: float = 0.0

    @property
    def region_config(self) -> RegionConfig:
        """The region config as this node knows it now."""
        return self.view.regions.region_config

    @property
    def objects(self) -> ObjectStore:
        """This node's object store."""
        return self.stores.objects

    @property
    def is_first(self) -> bool:
        """Whether this node has the lowest reachable id, and so runs the once-per-region jobs."""
        return self.view.me == min(self.view.reachable, default=None)

    @property
    def gone(self) -> tuple[str, ...]:
        """The nodes that this region has removed, in order."""
        names = (record.node_id for record in self.view.membership.all())
        return tuple(sorted(filter(self.view.is_removed, names)))

    def terms(self, share: Share) -> bytes:
        """See `RegionConfig.terms`."""
        return self.region_config.terms(share, self.gone)

    def is_open(self, origin: bytes, region: RegionId, keys: Sequence[bytes] = ()) -> bool:
        """Whether a region can be reached, and may be told of these keys of a share."""
        return self.region_config.may_cross(origin, region, keys) and self.link.is_up(region)

    def ms_since(self, at_s: float) -> int:
        """The time since an instant of the loop's clock."""
        return int(1000 * (self.clock_s() - at_s))

    async def prefetch(self, keys: Sequence[bytes]) -> None:
        """Wait until reading the first of these keys does not block the loop."""
        if self.objects.fetcher.is_needed:
            fetched = asyncio.Event()
            self.objects.prefetch(keys, self.page_bytes_max, fetched.set)
            await woken(fetched, self.stragglers_s_max)

    def state_of(self, key: bytes) -> bytes:
        """The newest local state of an encoded key; b"" if only other replicas have it."""
        try:
            return self.objects.newest(key) or b""
        except DynamoError:
            return b""

    def page_bytes(self, region: RegionId, *, is_paced: bool = False) -> int:
        """The size of a message to a region. If paced, it is at most one second's worth."""
        size_bytes = min(self.link.contact(region).window.size_bytes // 2, self.page_bytes_max)
        return min(size_bytes, (self.bytes_per_s_max if is_paced else 0) or size_bytes)

    async def put(
        self, region: RegionId, page: RegionPut, lane: Lane, *, is_paced: bool
    ) -> list[bytes]:
        """Send states that were read in this turn of the loop, until their quorums have them.

        Returns:
            The keys that were not stored, because the region lacks some of their chunks.

        Raises:
            DynamoError: the region has not confirmed that.
        """
        if not self.is_open(page.origin, region, page.keys):
            raise NotReady("the link is closed")
        page, cache = replace(page, is_timed=True), self.objects.chunks.cache
        if cache.receivers and lane is Lane.QUEUE:
            roots = [root for state in page.states for root in roots_of(state)]
            page.chunks = cache.take_unsent(roots, region, self.page_bytes(region))
        size_bytes = sum(map(len, (*page.keys, *page.states, *page.chunks)))
        try:
            stored = await self.link.carry(region, page, lane, size_bytes)
        except DynamoError:
            self.counts.pages_failed += 1
            raise
        lacking = stored.lack_chunks if isinstance(stored, RegionStored) else ()
        refused = [key for at, key in enumerate(page.keys) if at in lacking] if lacking else []
        self.counts.keys_sent += len(page.keys) - len(refused)
        if is_paced:
            await self.pause_after(page.states)
        return refused

    async def ask_all(self, request: Request[R]) -> dict[NodeId, R]:
        """Send one request to all nodes of this region; see `ask_each`."""
        return await self.ask_each(
            dict.fromkeys(sorted({self.view.me, *self.view.peers()}), request)
        )

    async def ask_each(self, requests: Mapping[NodeId, Request[R]]) -> dict[NodeId, R]:
        """The replies of some nodes of this region.

        Raises:
            NotReady: one has not answered.
        """
        if away := sorted(requests.keys() - self.view.reachable):
            raise NotReady(
                f"{away[0]} of {self.region_config.name or 'this cluster'} cannot be reached"
            )
        replies = {}
        for node, reply in (await call_all(self.send, requests, self.call_timeout_s)).items():
            if isinstance(reply, DynamoError):
                raise NotReady(f"{node} of {self.region_config.name or 'this cluster'}: {reply}")
            replies[node] = reply
        return replies

    async def publish(self, fact: Fact) -> None:
        """Publish a fact for a background job. If the disk is slow, it is stored later."""
        with suppress(OutcomeUnknown):
            await self.publisher.publish(fact, peers_max=FACTS_MAX)

    async def publish_config(self, region_config: RegionConfig) -> None:
        """Publish what an operator has changed.

        Raises:
            BadRequest: the region config is too large.
            RequestError: the level is too low, or as for `Publisher.publish`.
        """
        self.view.require(Feature.REGIONS)
        if region_config != self.region_config:
            if len((fact := region_config.to_fact()).body) > REGION_CONFIG_BYTES_MAX:
                raise BadRequest("too many regions and shares were added in this cluster's life")
            await self.publisher.publish(fact, peers_max=FACTS_MAX)

    async def pause_after(self, states: Sequence[bytes]) -> None:
        """Pause after anti-entropy has sent states, to spare client requests and the link."""
        units = state_units(states)
        # Full pages mean that a region is being filled or is catching up, so they are paced like
        # rebalancing.
        pause_ms = (
            self.pacer.charge_copy_ms(units, 0) if units >= 2 else self.pacer.charge_ms(units)
        )
        now_s, pause_s = self.clock_s(), pause_ms / 1000
        if self.bytes_per_s_max:
            took_s = sum(map(len, states)) / self.bytes_per_s_max
            self._free_at_s = max(self._free_at_s, now_s) + took_s
            pause_s = max(pause_s, self._free_at_s - now_s)
        await asyncio.sleep(pause_s)

"""Puts the parts of `regions/` together, and keeps them in step with the region config.

A node whose cluster is not a region runs none of their jobs, and its writes call none of them.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final

from dynamo.core.buckets.property_settings import LEVEL_14_SLOTS_PREFIX
from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.cluster.gossip_records import MEMBER, GossipRecord
from dynamo.core.cluster.membership import decode_member
from dynamo.core.encoding.codec import decode_siblings, encode_context
from dynamo.core.encoding.session_tokens import SessionEntry
from dynamo.core.regions.gossip_records import are_actors_from_region_pause
from dynamo.core.regions.region_config import NAME, RegionId, Share, ShareStage
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import DynamoError, NotReady
from dynamo.features.redis.node.pubsub.broker import Broker
from dynamo.features.regions.messages.requests import RegionSessionSearch
from dynamo.features.regions.node.actor_renewal import ActorRenewer
from dynamo.features.regions.node.admin.region_commands import RegionCommands
from dynamo.features.regions.node.admin.reporter import RegionReporter
from dynamo.features.regions.node.answers import RegionRequestHandler
from dynamo.features.regions.node.chunks import fetch_chunks_from_region
from dynamo.features.regions.node.pinger import PING_S, RegionPinger, RemoteRegionStatus
from dynamo.features.regions.node.relay import TombstoneRelay
from dynamo.features.regions.node.rollback_guard import RollbackGuard
from dynamo.features.regions.node.sending.messages import RegionPubSubBridge
from dynamo.features.regions.node.sending.pieces import RegionStateAssembler
from dynamo.features.regions.node.sending.replication_streams import ReplicationStreams
from dynamo.features.regions.node.services import RegionServices
from dynamo.features.regions.node.share_joiner import ShareJoiner
from dynamo.features.regions.node.tombstone_collection import CrossRegionClockPoller
from dynamo.node.context import NodeContext
from dynamo.node.flush.flusher import Flusher
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.node.part import Part
from dynamo.node.requests.reads.session_search import SessionSearch
from dynamo.node.tasks import Tasks
from dynamo.node.tombstones.collector import TombstoneCollector

TASKS_MAX: Final = 4096


class RegionReplication:
    """This node's part in the link to other regions.

    Attributes:
        commands: handles the operator's commands.
        channels: the replication streams, which send local writes to the other regions.
        report: returns this node's own view of the regions.
        parts: the parts that have handlers or metrics.
    """

    def __init__(
        self,
        ctx: NodeContext,
        services: RegionServices,
        time: ClusterTime,
        gossip_records: GossipRecordStore,
        publisher: GossipRecordPublisher,
        flusher: Flusher,
        collectors: Sequence[TombstoneCollector],
        session_search: SessionSearch,
        broker: Broker,
    ) -> None:
        self._ctx = ctx
        self._services = services
        self._stores = services.stores
        self._local = services.local
        self._link = services.link
        self._view = services.view
        self._config = ctx.config
        self._collectors = collectors
        self._tasks = tasks = Tasks(tasks_max=TASKS_MAX)
        self._relay = TombstoneRelay(ctx, services.view, services.send, services.local)
        self._share_joiner = ShareJoiner(ctx, services.local, services.link)
        self._actor_renewer = ActorRenewer(services.view, services.stores.objects, services.local)
        self._rollback_guard = RollbackGuard(
            ctx, services.view, gossip_records, services.local, self._relay, tasks
        )
        self._rounds: dict[bytes, CrossRegionClockPoller] = {}
        self._pinger = RegionPinger(
            ctx,
            services.view,
            time,
            services.local,
            services.link,
            self._rollback_guard,
        )
        self._is_region = False
        self.channels = ReplicationStreams(ctx, services, time, flusher)
        reporting = RegionReporter(
            ctx,
            services.view,
            time,
            services.local,
            services.link,
            self.channels,
            self._pinger.remote_statuses,
            self._dead_keys,
        )
        self.report = reporting.report
        self.commands = RegionCommands(ctx, services, publisher, self.channels, reporting)
        self._piece_assembler = assembling = RegionStateAssembler(ctx, services)
        answers = RegionRequestHandler(
            ctx,
            services,
            time,
            flusher,
            self.channels,
            self._relay,
            session_search,
            assembling,
            tasks,
        )
        self._bridge = bridge = RegionPubSubBridge(
            ctx, services.view, services.local, services.link, broker
        )
        services.link.handlers |= {**answers.region_handlers(), **bridge.region_handlers()}
        session_search.abroad.append(self._searches)
        for collector in self._collectors:
            collector.cross_region_proofs.append(self._proof_of)
        self.parts: list[Part] = [
            reporting,
            self.channels,
            self.commands,
            self._rollback_guard,
            answers,
            bridge,
            assembling,
        ]

    async def start(self) -> None:
        """Start the jobs, and listen for other regions.

        The gossip records on this node's disk must have been loaded first.

        Raises:
            OSError: the address for other regions cannot be used.
        """
        self._view.on_change.append(self._on_gossip_record)
        self._follow_config()
        if self._config.link_port:
            await self._link.listen(self._config.link_address)

    async def close(self) -> None:
        """End all jobs and connections."""
        self._view.on_change[:] = [
            callback for callback in self._view.on_change if callback != self._on_gossip_record
        ]
        for tasks in (self._tasks, *(channel.tasks for channel in self.channels)):
            await tasks.close()
        await self._bridge.tasks.close()
        await self._link.close()

    # -- the region config -------------------------------------------------------------------------

    def _on_gossip_record(self, record: GossipRecord) -> None:
        if record.name == NAME:
            self._follow_config()
        elif record.name[:1] == MEMBER and self._view.is_removed(decode_member(record).node_id):
            for channel in self.channels:  # the removed node's outbox is lost
                channel.outbox.require_resync(-math.inf, self._ctx.clock_s())

    def _follow_config(self) -> None:
        region_config = self._local.config
        prefixes = region_config.prefixes
        if LEVEL_14_SLOTS_PREFIX.startswith(prefixes):  # keeps them out of their type's tree
            prefixes = (LEVEL_14_SLOTS_PREFIX, *prefixes)
        self._stores.trees.track_shared_prefixes(prefixes)
        listeners = self._stores.objects.on_written
        if self.channels.enqueue in listeners:
            listeners.remove(self.channels.enqueue)
        if region_config.shares:  # otherwise writes need not pay for the call
            listeners.append(self.channels.enqueue)
        for tasks in self.channels.match_streams_to_config():
            self._tasks.spawn(tasks.close(), "closing a channel")
        self._rounds = {
            origin: self._rounds.get(origin) or self._new_rounds(origin)
            for origin in region_config.shares
        }
        self._link.keep_connected()
        if region_config.me and not self._is_region:
            self._is_region = True
            self._actor_renewer.enter_region()
            self._tasks.repeat(self._rollback_guard.raise_counter_if_polled, "rollback counter")
            self._tasks.repeat(self._maintain_shares, "shares")
        for region in sorted(region_config.dialled_regions - self._pinger.remote_statuses.keys()):
            self._pinger.remote_statuses[region] = RemoteRegionStatus()
            self._tasks.repeat(partial(self._pinger.ping_and_sleep, region), "pinging a region")

    def _new_rounds(self, origin: bytes) -> CrossRegionClockPoller:
        ctx = self._ctx

        def is_needed() -> bool:
            region_config = self._local.config
            share = region_config.shares[origin]
            is_paused = any(
                region not in region_config.linked_regions
                for region in region_config.other_regions_of(share)
            )
            has_dead = any(collector.waiting_for[rounds] for collector in self._collectors)
            return has_dead or is_paused or share.stage is ShareStage.JOINING

        async def run() -> None:
            while self._rounds.get(origin) is rounds:
                try:
                    await rounds.poll_clocks_if_needed()
                except DynamoError:  # a disk error
                    await asyncio.sleep(PING_S)

        rounds = CrossRegionClockPoller(
            ctx,
            self._services,
            self._relay,
            origin,
            is_needed=is_needed,
            on_round=self._share_joiner.on_clock_poll_complete,
        )
        self._tasks.spawn(run(), "rounds of a share")
        return rounds

    def _proof_of(self, key: bytes) -> CrossRegionClockPoller | None:
        share = self._local.config.share_of(key)
        return None if share is None else self._rounds[share.origin]

    def _dead_keys(self, share: Share) -> int:
        return sum(
            collector.waiting_for[self._rounds[share.origin]] for collector in self._collectors
        )

    async def _maintain_shares(self) -> None:
        await asyncio.sleep(PING_S / 2)
        self._piece_assembler.forget_stored_states()
        await self._actor_renewer.renew_actor_for_pause(self._rounds.values())
        await self._share_joiner.request_sync_barriers()

    # -- session tokens --------------------------------------------------------------------------

    def _searches(
        self, key: bytes, entry: SessionEntry
    ) -> Mapping[str, Callable[[], Awaitable[Siblings]]]:
        """For each other region that may hold a session token's writes, a function to search it.

        The keys are region names.
        """
        region_config = self._local.config
        if (share := region_config.share_of(key)) is None:
            return {}
        is_inner = are_actors_from_region_pause(entry.context, self._rounds[share.origin].inner)
        request = RegionSessionSearch(
            share.origin, key, encode_context(entry.context), entry.primaries
        )
        return {
            region_config.name_of(region): partial(self._search, region, request)
            for region in region_config.other_regions_of(share)
            if region in region_config.linked_regions or not is_inner
        }

    async def _search(self, region: RegionId, request: RegionSessionSearch) -> Siblings:
        if not self._link.can_replicate_to(request.origin, region, [request.key]):
            raise NotReady("the region link is closed")
        state = decode_siblings((await self._link.call(region, request)).data)
        if roots := root_chunk_ids_in_siblings(state):
            await fetch_chunks_from_region(
                self._services, region, request.origin, request.key, roots
            )
        return state

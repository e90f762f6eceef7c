"""Lets other regions detect that this one was rolled back, as to a backup or snapshot.

Old disks may hold values that were deleted since, and whose tombstones are gone. So each region has
a *rollback counter*. Collecting a tombstone takes two waiting periods (`tombstone_collection.py`),
and while the collector polls it, the region raises its counter at least twice a period. It stores
the counter on all its nodes first, and then reports it to the other regions. Both ends of a
handshake refuse a region whose disks have a lower counter than it has reported.

For example, region A is backed up at 5 and later reports 9. Restored, it presents 5 and
is refused. A refused region takes part in no poll, so its counter never catches up.
"""

import asyncio

from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.regions.gossip_records import ROLLBACK_COUNTERS, RollbackCounters
from dynamo.core.regions.region_config import RegionId
from dynamo.errors import DynamoError
from dynamo.features.regions.messages.requests import StoreRollbackCounters
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.features.regions.node.relay import TombstoneRelay
from dynamo.features.regions.node.tombstone_collection import in_flight_wait_s
from dynamo.node.calls import DONE
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.tasks import Tasks


class RollbackGuard(Part):
    """Raises the rollback counter of this region, and remembers those of the others."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        gossip_records: GossipRecordStore,
        local: LocalRegion,
        relay: TombstoneRelay,
        tasks: Tasks,
    ) -> None:
        self._ctx = ctx
        self._local = local
        self._view = view
        self._relay = relay
        self._gossip_record_store = gossip_records
        self._tasks = tasks

    def handlers(self) -> Handlers:
        return {
            StoreRollbackCounters: lambda *request: self._tasks.spawn(
                self._store(*request), "rollback"
            )
        }

    async def _store(self, request: StoreRollbackCounters, incoming: IncomingCall) -> None:
        try:
            self._view.merge_gossip_record(GossipRecord(ROLLBACK_COUNTERS, b"", request.marks))
            await self._gossip_record_store.save_durably(ROLLBACK_COUNTERS)
        except DynamoError as error:
            incoming.respond(error)
        else:
            incoming.respond(DONE)

    def remember_counter(self, region: RegionId, counter: int) -> None:
        """Record that all nodes of a region have stored this value of its rollback counter."""
        if counter > self._view.regions.rollback_counters.stored.get(region, 0):
            self._view.merge_gossip_record(
                RollbackCounters(stored={region: counter}).to_gossip_record()
            )

    async def raise_counter_if_polled(self) -> None:
        """Sleep, then raise the rollback counter if tombstone collection has polled this region.

        Does nothing if another node has raised it meanwhile.
        """
        ctx = self._ctx
        gossip_records = self._view.regions
        before = gossip_records.rollback_counters.stored.get(self._local.config.me, 0)
        await asyncio.sleep(in_flight_wait_s(ctx.cluster.stragglers_s_max) / 4)
        is_asked = self._relay.is_asked
        self._relay.is_asked = False
        if (
            is_asked
            and gossip_records.rollback_counters.stored.get(self._local.config.me, 0) == before
        ):
            counter = before + 1
            try:
                await self._local.ask_all(
                    StoreRollbackCounters(RollbackCounters(own=counter).to_gossip_record().body)
                )
            except DynamoError:  # no tombstone is collected while a node does not answer
                return
            self.remember_counter(self._local.config.me, counter)

"""Puts together the parts with which a cluster is founded, grows and shrinks (`placement/`).

plans, rebalance_driver             choose the next placement, on command or because it is due
    |
progress_poller, proposer      ask all nodes for their progress; run the vote
    |
new_replicas, decommissioner   this node's own part in a rebalance: copy partitions, or leave
"""

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from dynamo.core.cluster.placement import NAME, PlacementMember, PlacementRole, QuorumUnit
from dynamo.core.rebalancing.lanes import Alignment
from dynamo.core.rebalancing.rebalance_progress import (
    OBSTACLE_CHARS_MAX,
    ChunkProgress,
    RebalanceProgress,
)
from dynamo.core.rebalancing.transitions import founding_placement
from dynamo.errors import OutcomeUnknown
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import GOSSIP_RECORDS_MAX, ClusterView
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.node.part import Part
from dynamo.node.placement.decommissioner import Decommissioner
from dynamo.node.placement.planner import PlacementComputeRunner
from dynamo.node.placement.plans import MembershipPlanner
from dynamo.node.placement.progress_poller import RebalanceProgressPoller
from dynamo.node.placement.proposer import Proposer
from dynamo.node.placement.rebalance_driver import RebalanceDriver
from dynamo.node.placement.spread_verifier import SpreadVerifier
from dynamo.node.placement.voter import Voter
from dynamo.node.replica.replica import Replica
from dynamo.node.stores.stores import Stores
from dynamo.node.streaming.copy_budget import CopyBudget
from dynamo.node.streaming.copy_rate import RebalanceMeter, RebuildMeter
from dynamo.node.streaming.new_replicas import IncomingPartitionCopier
from dynamo.node.streaming.orphans import OrphanCleaner
from dynamo.node.streaming.partition_copier import FetchPromises, PartitionCopier
from dynamo.node.streaming.partition_inventory import PartitionInventory
from dynamo.node.streaming.range_streamer import RangeStreamer
from dynamo.node.streaming.rebuilder import Rebuilder
from dynamo.node.streaming.state_puller import StatePuller

log = logging.getLogger(__name__)

FOUNDING_TRIES: Final = 20
"""How often the node that founds a cluster polls unready nodes, before it goes on without them."""


class RebalancingParts:
    """Builds the parts that add and remove nodes, and move partitions.

    Attributes:
        parts: all parts that are built here.
        voter: votes on placements.
        incoming_moves: copies partitions to this node.
        decommissioner: hands over this node's remaining data when it leaves the cluster.
        progress_poller: asks all nodes for their progress.
        plans: plans and commits changes of the membership.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        stores: Stores,
        send: Send,
        publisher: GossipRecordPublisher,
        voter: Voter,
        replica: Replica,
        puller: StatePuller,
        orphans: OrphanCleaner,
        *,
        fetch_promises: FetchPromises,
        chunk_progress: Callable[[], ChunkProgress],
        on_founding: Callable[[], Awaitable[bool]],
        planner: PlacementComputeRunner,
    ) -> None:
        self._view = view
        self._engine = stores.engine
        self._rebuild = stores.rebuild
        self._publisher = publisher
        self._wall_ms = ctx.wall_ms
        self._chunk_progress = chunk_progress
        self._on_founding = on_founding
        self._founding_tries = 0
        self._wants_machine_quorums = ctx.cluster.quorum_unit == "machine"
        self._is_setting_overridden = False
        view.on_placement.append(self._warn_if_setting_is_overridden)
        self._planner = planner
        state = PlacementRole.WAITS if ctx.config.join == "ask" else PlacementRole.STAYS
        self._member = PlacementMember(
            ctx.config.weight, ctx.config.zone, state=state, machine=ctx.config.machine
        )
        self.voter = voter
        budget = CopyBudget(ctx, view)
        meter = RebuildMeter(ctx.clock_s, lambda: puller.pulled_bytes)
        streaming = RangeStreamer(ctx, view, stores.objects, puller, budget)
        copier = PartitionCopier(ctx, view, stores, send, puller, streaming, budget, fetch_promises)
        rebuilder = Rebuilder(ctx, view, stores, copier, meter)
        puller.on_chunks.append(rebuilder.note_partial_progress)
        ctx.slow_links.on_piece_fetched.append(rebuilder.note_partial_progress)
        self._pace = RebalanceMeter(stores.engine, ctx.clock_s)
        self.incoming_moves = IncomingPartitionCopier(view, send, copier, self._pace)
        self.decommissioner = Decommissioner(ctx, view, stores, send, replica)
        self.progress_poller = RebalanceProgressPoller(
            view, send, self._progress, ctx.config.named_seeds.keys()
        )
        proposer = Proposer(ctx, view, send, publisher, self.voter)
        self.plans = MembershipPlanner(ctx, view, self.progress_poller, proposer, planner)
        self._rebalance_driver = RebalanceDriver(ctx, view, self.progress_poller, proposer, planner)
        self._spread_verifier = SpreadVerifier(
            ctx, view, stores.hints, self.progress_poller, copier
        )
        self._orphans = orphans
        self.parts: list[Part] = [
            self.voter,
            self.incoming_moves,
            self.decommissioner,
            self.progress_poller,
            self.plans,
            self._rebalance_driver,
            self._spread_verifier,
            streaming,
            rebuilder,
            PartitionInventory(ctx, stores, budget, page_bytes_max=puller.page_bytes_max),
        ]

    def _progress(self) -> RebalanceProgress:
        self.voter.store_disk_id()
        member = self._member
        copying = self.incoming_moves
        size = self._engine.size
        return RebalanceProgress(
            epoch=self._view.ring.epoch,
            seat=member._replace(voter=self.voter.disk_id),
            born_ms=placement.born_ms if (placement := self._view.ring.placement) else None,
            copied=frozenset(copying.copied_partitions),
            chunks=self._chunk_progress(),
            copy_s=self._pace.copy_s,
            copy_bytes_per_s=self._pace.bytes_per_s,
            obstacle=self._obstacle()[:OBSTACLE_CHARS_MAX],
            failing=copying.failing_sources,
            is_empty=self.decommissioner.is_empty,
            is_undecided=self.voter.has_pending_proposal,
            refills=self._rebuild.source_count_left > 0,
            facts=self._view.gossip_records.hash,
            held_bytes=size.held_bytes,
            room_bytes=max(size.room_bytes, 0),
            wants_machine_quorums=self._wants_machine_quorums,
            spread_stage=self._spread_verifier.stage,
            disk_space=self._engine.disk_space if member.machine else None,
        )

    def _warn_if_setting_is_overridden(self) -> None:
        counts_machines = self._view.placement.quorum_machines_max > 1
        is_overridden = counts_machines and not self._wants_machine_quorums
        if is_overridden and not self._is_setting_overridden:
            log.warning(
                'quorums count machines, because [cluster] quorum_unit = "node" does not switch a'
                " cluster back; run `dynamo cluster change --quorum-unit node`, or remove the"
                " setting"
            )
        self._is_setting_overridden = is_overridden

    def _obstacle(self) -> str:
        """Why this node cannot make progress in a membership change; "" if nothing has failed."""
        if self.decommissioner.is_dismissed:
            return self._orphans.obstacle or self.decommissioner.obstacle
        return self.incoming_moves.obstacle or self._rebalance_driver.obstacle

    async def try_found_cluster(self) -> None:
        """Try to found the cluster: make the first partition placement, from the nodes present.

        `membership/cluster_joiner.py` calls this. The placement is in use once it is on disk. If
        the disk refuses it now, it is stored later.
        """
        view = self._view
        told = await self.progress_poller.progress_by_node()
        if (
            view.ring.placement
            or view.gossip_records.get(NAME)
            or any(progress.epoch for progress in told.values())
        ):
            return
        ready = {
            node: progress
            for node, progress in told.items()
            if progress.seat.voter or node == view.me
        }
        self._founding_tries += 1
        is_late = self._founding_tries > FOUNDING_TRIES
        is_complete = self.voter.disk_id and view.peers() <= ready.keys()
        if view.me not in ready or not (is_complete or is_late):
            return
        if self.progress_poller.has_no_seed_answered(ready):
            ready = {view.me: ready[view.me]}
        born_ms = max(self._wall_ms(), 1)
        counts_machines = all(progress.wants_machine_quorums for progress in ready.values())
        members = {
            node: progress.seat._replace(state=PlacementRole.STAYS)
            for node, progress in ready.items()
        }
        if not any(member.takes_partitions for member in members.values()):
            if self._founding_tries == FOUNDING_TRIES + 1:
                log.warning(
                    "cluster creation is waiting: at least one node must have a weight above 0"
                )
            return
        if not await self._on_founding():
            return
        deal = partial(
            founding_placement,
            members,
            view.ring.partitions,
            view.n_vals.now,
            born_ms,
            Alignment.MOVING,
        )
        placement = await self._planner.run(deal)
        if counts_machines:
            placement = replace(placement, quorum_unit=QuorumUnit.MACHINE)
        if not (view.ring.placement or view.gossip_records.get(NAME)):
            with suppress(OutcomeUnknown):
                await self._publisher.publish(
                    placement.to_gossip_record(), peers_max=GOSSIP_RECORDS_MAX
                )

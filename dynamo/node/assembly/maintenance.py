"""Creates the background jobs of a node: handoff, anti-entropy, scrubbing, collecting deleted keys.

No client waits for them, so one pacer limits them all (`pacing.py`). They do not call each
other, but work on the same stores, so some can be switched off while the others continue.
"""

from collections.abc import Callable
from functools import partial
from typing import TypeVar

from dynamo.core.cluster.backups import backup_window_s
from dynamo.core.ids import NodeId
from dynamo.node.anti_entropy.anti_entropy import AntiEntropy
from dynamo.node.anti_entropy.comparison import HashTreeRequestHandler
from dynamo.node.anti_entropy.divergence import DivergenceChecker
from dynamo.node.anti_entropy.verifier import LostKeyVerifier
from dynamo.node.calls import Send
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.chunks.head_hints import CollectionHints
from dynamo.node.chunks.pulled_heads import PulledCollectionMerger
from dynamo.node.chunks.upkeep import ChunkUpkeep
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.heartbeats import Heartbeats
from dynamo.node.pacing import EventDrivenMinimumRate
from dynamo.node.part import Part
from dynamo.node.peers.put_batches import ReplicaPutBatcher
from dynamo.node.repair.early_handoff import EarlyHandoff
from dynamo.node.repair.handoff import Handoff
from dynamo.node.repair.hint_announcer import HintAnnouncer
from dynamo.node.repair.hint_expiry import HintExpiry
from dynamo.node.repair.hint_finder import HintFinder
from dynamo.node.repair.scrub_position import ScrubPosition
from dynamo.node.repair.scrubber import Scrubber
from dynamo.node.repair.summary_builder import SummaryBuilder
from dynamo.node.replica.replica import Replica
from dynamo.node.reports.transfer_reports import TransferReports
from dynamo.node.requests.writes.version_generator import VersionGenerator
from dynamo.node.space.evictor import Evictor
from dynamo.node.space.reclaimer import SpaceReclaimer
from dynamo.node.space.replica_survey import AskHints, EvictionReplicaReader
from dynamo.node.space.victims import VictimSelector
from dynamo.node.stores.stores import Stores
from dynamo.node.streaming.orphans import OrphanCleaner
from dynamo.node.streaming.pipeline import RepairPipeline
from dynamo.node.streaming.state_puller import StatePuller
from dynamo.node.tombstones.answers import TombstoneRequestHandler
from dynamo.node.tombstones.collector import TombstoneCollector
from dynamo.node.tombstones.expired_keys import ExpiredKeyCollector
from dynamo.node.tombstones.hidden_values import drop_hidden_values
from dynamo.node.tombstones.questions import LocalTombstoneInquiry
from dynamo.node.tombstones.rounds import ClockPoller
from dynamo.rpc.handshake import HANDSHAKE_S_MAX
from dynamo.storage.tombstones import DeadKeyList

_Collector = TypeVar("_Collector", bound=TombstoneCollector)

_LONG_ROUTE_S = 0.1


def _link_round_trip_s(heartbeats: Heartbeats, stores: Stores, peer: NodeId) -> float:
    """The round trip that the link to a peer causes, as far as heartbeats can tell.

    It is the shortest one in the last minutes, which a busy peer does not raise. A route that has
    become much longer counts sooner, once none of the latest heartbeats has been quick. During a
    rebuild, the node has only just measured the route, so such a delay is a queue.
    """
    recent_s = min(heartbeats.recent_round_trips_s(peer))
    is_longer = recent_s >= _LONG_ROUTE_S and stores.rebuild.has_all_data
    return recent_s if is_longer else heartbeats.usual_round_trip_s(peer)


class MaintenanceJobs:
    """The background jobs of this node, and its answers to those of other nodes.

    Attributes:
        parts: all parts that are switched on.
        pacer: limits the rate of background work.
        puller: fetches keys from other nodes.
        handoff: delivers hints.
        hint_announcer: tells replicas which of their keys have hints on this node.
        anti_entropy: compares this node with others.
        orphans: drops keys of which this node is no replica.
        scrubber: checks the disk.
        tombstones: collects deleted keys.
        expired: collects expired keys.
        divergence: reports whether all replicas are equal.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        stores: Stores,
        send: Send,
        chunks: ChunkCopier,
        replica: Replica,
        is_serving: Callable[[], bool],
        versions: VersionGenerator,
        ask_hints: AskHints,
        heartbeats: Heartbeats,
    ) -> None:
        """Create the jobs without starting them.

        `versions` remembers the writes that this node has coordinated without a local copy of the
        key. Tombstone collection must know of them, since they may be sent again.
        """
        config = ctx.config
        keep_moved_s = backup_window_s(ctx.cluster.stragglers_s_max)
        # After this time, no earlier request or message can still take effect.
        settle_s = 3 * ctx.cluster.stragglers_s_max + HANDSHAKE_S_MAX
        self.pacer = ctx.pacer
        heads = PulledCollectionMerger(ctx, stores.objects, chunks, send)
        pipeline = RepairPipeline(ctx, partial(_link_round_trip_s, heartbeats, stores))
        self.puller = StatePuller(ctx, stores.objects, send, heads.merge, pipeline)
        chunks.on_pulled = self.puller.record_chunk_page
        head_hints = CollectionHints(ctx, view, stores, replica, chunks, send)
        self.handoff = Handoff(
            ctx,
            view,
            stores,
            is_serving,
            ReplicaPutBatcher(
                view.me,
                send,
                state_bytes_max=config.siblings_bytes_max,
                repair_bytes=ctx.slow_links.message_bytes,
            ).send,
            head_hints.deliver,
            pipeline,
        )
        self.transfer_reports = TransferReports(ctx, view, stores.hints, self.handoff)
        self.hint_announcer = HintAnnouncer(
            ctx, view, stores.hints.held_keys, send, self.handoff.can_deliver
        )
        hint_expiry = HintExpiry(ctx, view, stores, send)
        tree_answers = HashTreeRequestHandler(
            view, stores.trees, ctx.counters, stores.catch_up_tracker
        )
        self.anti_entropy = AntiEntropy(
            ctx, view, stores, send, is_serving, tree_answers, self.puller
        )
        self.orphans = OrphanCleaner(
            ctx, view, stores, send, keep_s=keep_moved_s, page_bytes_max=self.puller.page_bytes_max
        )
        self.scrubber = Scrubber(
            stores.trees,
            stores.objects,
            self.pacer,
            partitions=view.ring.partitions,
            position=ScrubPosition(stores.engine),
        )
        upkeep = ChunkUpkeep(ctx, view, stores, send)
        drop_hidden = partial(
            drop_hidden_values, view, time.majority_lower_bound_ms, stores.objects
        )
        self.scrubber.on_object += [upkeep.check_chunks_of_key, drop_hidden]
        rounds = ClockPoller(
            ctx,
            view,
            send,
            is_needed=lambda: (
                stores.deleted.entry_count > 0 or stores.deleted.expiring.entry_count > 0
            ),
            settle_s=settle_s,
        )

        def collector(kind: type[_Collector], listed: DeadKeyList) -> _Collector:
            return kind(
                ctx,
                view,
                time,
                stores,
                listed,
                rounds,
                partial(LocalTombstoneInquiry, view, send, call_timeout_s=config.replica_timeout_s),
                EventDrivenMinimumRate(
                    ctx.clock_s, lambda: listed.stored, units_each=2.0, spread_s=3 * settle_s
                ),
            )

        self.tombstones = collector(TombstoneCollector, stores.deleted)
        self.expired = collector(ExpiredKeyCollector, stores.deleted.expiring)
        self.divergence = DivergenceChecker(ctx, view, stores, send)
        tombstone_answers = TombstoneRequestHandler(
            view,
            time,
            stores,
            forget_detached=versions.forget_detached_writes,
            has_detached=versions.has_writes_without_local_copy,
        )
        victims = VictimSelector(ctx, view, time, stores)
        survey = EvictionReplicaReader(ctx, view, stores, send, ask_hints)
        self._evictor = replacing = Evictor(ctx, view, time, stores, send, victims, survey)
        self.parts: list[Part] = [
            self.pacer,
            ctx.slow_links,
            self.handoff,
            self.transfer_reports,
            self.hint_announcer,
            EarlyHandoff(ctx, stores.hints, self.handoff),
            HintFinder(ctx, stores.hints.held_keys, self.handoff),
            head_hints,
            hint_expiry,
            self.scrubber,
            SummaryBuilder(stores.objects),
            upkeep,
            tree_answers,
            tombstone_answers,
            self.puller,
            LostKeyVerifier(view, stores.objects.unverified, self.puller, is_serving),
            self.orphans,
            self.expired,
            SpaceReclaimer(ctx, stores, is_serving, hint_expiry, victims, replacing),
            self.anti_entropy,
        ]
        if config.tombstone_collection:
            self.parts += [rounds, self.tombstones]

    def keep_locked_keys(self, is_locked: Callable[[bytes, bytes], bool]) -> None:
        """Keep collection and eviction away from the keys that transactions have locked."""
        self.tombstones.is_locked = self.expired.is_locked = self._evictor.is_locked = is_locked

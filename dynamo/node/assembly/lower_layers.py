"""Builds the lower layers of a node: its stores, its connections, its replica and membership."""

from functools import partial

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.lineage import START_BYTES
from dynamo.core.cluster.ring import Ring
from dynamo.node.chunks.chunked_puts import ChunkSupplier
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.context import NodeContext
from dynamo.node.flush.guard import FlushAgreementGuard
from dynamo.node.flush.lost_flushes import LostFlushCheck
from dynamo.node.membership.bucket_properties import BucketPropertyEditor
from dynamo.node.membership.bucket_types import BucketTypeManager
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gate import MembershipGate
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.node.membership.lag_monitor import LagMonitor
from dynamo.node.membership.lineage_tracker import LineageTracker
from dynamo.node.membership.own_record import OwnMemberRecord
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.node.membership.removal import NodeRemover
from dynamo.node.membership.rollback_check import RollbackCheck
from dynamo.node.membership.seed_check import SeedCheck
from dynamo.node.membership.upgrade import LevelUpgrader, own_release_info
from dynamo.node.membership.users import UserPublisher
from dynamo.node.part import HandlerTable
from dynamo.node.paxos.acceptor import Acceptor
from dynamo.node.paxos.modes import UpdateModeSelector
from dynamo.node.paxos.terms import TermRegistry
from dynamo.node.peers.dispatch import RequestDispatcher
from dynamo.node.peers.epochs import EpochSynchroniser
from dynamo.node.peers.large_states import LargeStateTransfer
from dynamo.node.peers.links import PeerLinks
from dynamo.node.peers.put_batches import ReplicaPutBatcher
from dynamo.node.peers.senders import Senders
from dynamo.node.peers.slow_links.sender import SlowLinkSender
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.node.placement.voter import VoteRecord
from dynamo.node.redis_addresses import RedisAddresses
from dynamo.node.repair.awaited_hints import AwaitedHints
from dynamo.node.replica.replica import Replica
from dynamo.node.stores.actor_tickets import ActorKeeper
from dynamo.node.stores.stores import Stores
from dynamo.node.stranded_keys import StrandedKeyCheck
from dynamo.node.type_removal import TypeFence, TypeRemover
from dynamo.rpc.wire import Wire
from dynamo.storage.disk.lineage import LineageStore, record_process_start
from dynamo.storage.engine import Engine
from dynamo.storage.level_lock import FeatureLevelLock


class LowerLayers:
    """The lower layers of a node. `NodeAssembly` adds request handling and background jobs.

    Attributes:
        ctx: settings, clocks, randomness, tasks and counters.
        cluster: the settings that all nodes have in common.
        config: the settings of this node.
        rng: the source of all randomness.
        wall_ms: the wall clock in milliseconds. Its time stamps are shown to clients, and order
            writes in buckets that resolve conflicts by time.
        cluster_ms: the time by which values expire; a majority corrects a wrong wall clock.
        stopwatch_s: an exact clock in seconds, for latencies.
        stats: counters and latencies.
        view: the cluster as this node sees it.
        stores: the data on the node's disk.
        modes: says which updates are ordered (linearizable).
        gate: refuses nodes of other clusters, rolled-back disks and removed nodes.
        rollback_check: counts the peers that confirm that this node's disk was not rolled back.
        links: the connections to other nodes.
        dispatch: sends requests to other nodes and to this one.
        chunks: copies the chunks of large collections between nodes.
        terms: this node's Paxos terms, for the partitions whose linearizable updates it
            coordinates.
        replica: answers requests about the node's data.
        awaited_hints: delays the reads of keys for which other nodes hold hints.
        upgrade: raises the cluster's feature level.
        bucket_properties: changes the properties of buckets.
        bucket_types: creates and activates bucket types.
        type_remover: removes bucket types.
        user_publisher: publishes changes of user accounts.
        removal: removes other nodes.
    """

    def __init__(
        self,
        ctx: NodeContext,
        engine: Engine,
        lineage: LineageStore,
        level_lock: FeatureLevelLock,
        wire: Wire,
        level_max: int,
    ) -> None:
        self.ctx = ctx
        self.cluster = ctx.cluster
        self.config = ctx.config
        self.rng = ctx.rng
        self.stats = ctx.stats
        self.wall_ms = ctx.wall_ms
        self.stopwatch_s = ctx.stopwatch_s
        self._level_lock = level_lock
        # The order matters: listeners are called in this order, and some parts draw from `rng`.
        self._build_stores(engine, lineage)
        self._build_links(wire, level_max)
        self._build_senders()
        self._build_replica()
        self._build_membership(level_max)

    @property
    def properties(self) -> PropertyRegistry:
        """The properties of all buckets."""
        return self.view.properties

    @property
    def ring(self) -> Ring:
        """The ring as this node knows it."""
        return self.view.ring

    @property
    def _name_taken_s_max(self) -> float:
        """How long peers may still believe that the previous process with this node id runs."""
        return 3 * self.links.instances.silence_s

    def _build_stores(self, engine: Engine, lineage: LineageStore) -> None:
        ctx = self.ctx
        before = lineage.read()
        self._previous_start = before.last_start if before and before.starts else b""
        started = record_process_start(lineage, ctx.rng.randbytes(START_BYTES))
        properties = PropertyRegistry(
            ctx.cluster.types,
            ctx.cluster.bucket_defaults,
            # All nodes must derive identical gossip records from the bucket types in the settings,
            # so they all name the same creator (`claimant`): the lowest node id.
            claimant=min([ctx.me, *ctx.config.named_seeds]),
            shows_built_in=bool(ctx.config.redis_port),
        )
        self.view = view = ClusterView(ctx.me, ctx.cluster.partitions, properties)
        self.gossip_records = GossipRecordStore(engine, view.gossip_records)
        self.stores = Stores(ctx, view, engine)
        self.modes = UpdateModeSelector(view, self.stores.objects)
        self.lineage_tracker = LineageTracker(view, engine, lineage, started)
        self._votes = VoteRecord(engine)

    def _build_links(self, wire: Wire, level_max: int) -> None:
        ctx = self.ctx
        view = self.view
        stores = self.stores
        lock = self._level_lock
        tracker = self.lineage_tracker
        votes = self._votes
        seed_check = SeedCheck(ctx, wire, lambda: self.links.peers)
        self.gate = MembershipGate(
            ctx,
            view,
            stores.rebuild,
            stores.engine,
            lock,
            tracker,
            seed_check,
            disk=lambda: votes.disk_id,
        )
        program = partial(own_release_info, lock, level_max)
        self.rollback_check = RollbackCheck(view, stores.rebuild, self.gate)
        self.links = PeerLinks(ctx, view, self.gate, wire, tracker.lineage, program)
        self.publisher = GossipRecordPublisher(view, self.gossip_records, self.links.gossip)

    def _build_senders(self) -> None:
        """Build the layers that an outgoing request passes, as listed in `peers/dispatch.py`."""
        ctx = self.ctx
        view = self.view
        objects = self.stores.objects
        state_bytes_max = ctx.config.siblings_bytes_max
        epochs = EpochSynchroniser(view, self.gossip_records, self.links.peers)
        self._slow_link_sender = SlowLinkSender(
            ctx, self.links.peers, self.stores.watch, self.links.heartbeats.usual_round_trip_s
        )
        large = LargeStateTransfer(
            epochs.send,
            part_bytes_max=state_bytes_max,
            timeout_s_max=ctx.cluster.stragglers_s_max,
            can_split_repairs=self._slow_link_sender.can_split_repairs,
        )
        self._handlers: HandlerTable = {}
        self._lost_flushes = LostFlushCheck(
            ctx, view, self.stores.rebuild, self._votes, self.links.gossip, epochs.send
        )
        self.dispatch = RequestDispatcher(
            view,
            objects,
            epochs,
            self.rollback_check,
            self._lost_flushes,
            self.links.peers,
            large,
            self._handlers,
        )
        self.chunks = ChunkCopier(ctx, view, objects, self.dispatch.send)
        ChunkSupplier(ctx, objects, self.dispatch, self.chunks)
        batches = ReplicaPutBatcher(
            ctx.me,
            self.dispatch.send,
            state_bytes_max=state_bytes_max,
            repair_bytes=ctx.slow_links.message_bytes,
        )
        self.stragglers = StragglerDetector(
            ctx, view, self.dispatch.send, self.links.peers, self.links.heartbeats
        )
        self.senders = Senders(self.dispatch.send, batches, epochs, self.stragglers)

    def _build_replica(self) -> None:
        ctx = self.ctx
        view = self.view
        stores = self.stores
        send = self.dispatch.send
        self.time = ClusterTime(view, send, ctx.stopwatch_s, ctx.wall_ms)
        self.cluster_ms = self.time.now_ms
        acceptor = Acceptor(view, stores, send)
        self.terms = TermRegistry(ctx, view, self.time, stores.objects, self.stragglers, acceptor)
        self.replica = Replica(ctx, self.time, stores, acceptor)
        self.awaited_hints = AwaitedHints(ctx, view, send, self.stragglers)
        self.dispatch.awaited_hints = self.awaited_hints
        self._guard = FlushAgreementGuard(
            ctx, view, self.gossip_records, stores.rebuild, self.links.gossip
        )

    def _build_membership(self, level_max: int) -> None:
        ctx = self.ctx
        view = self.view
        links = self.links
        send = self.senders.send
        publisher = self.publisher
        self._own = OwnMemberRecord(
            ctx,
            view,
            self.stores.rebuild,
            links.peers,
            self.gate,
            start=self.lineage_tracker.lineage.last_start,
            refused_s_max=self._name_taken_s_max,
        )
        self.upgrade = LevelUpgrader(
            view,
            self._level_lock,
            send,
            publisher,
            links.instances,
            level_max=level_max,
        )
        self.upgrade.on_prepared.append(links.disconnect_refused_peers)
        self.bucket_properties = BucketPropertyEditor(view, publisher)
        self.bucket_types = BucketTypeManager(
            ctx, view, self.gossip_records, links.peers, links.gossip, publisher
        )
        self._type_fence = TypeFence(view, self.stores, self.cluster_ms)
        self._stranded_keys = StrandedKeyCheck(
            view, self.stores, self.gossip_records, self.cluster_ms
        )
        self.type_remover = TypeRemover(
            ctx, view, self.stores, self.gossip_records, send, publisher, self.bucket_types
        )
        self.user_publisher = UserPublisher(view, send, publisher)
        self._lag_monitor = LagMonitor(
            ctx, view, self.stores.engine, links.heartbeats, links.peers.send
        )
        self._actor_keeper = ActorKeeper(
            ctx,
            view,
            self.stores,
            links.peers,
            start=self.lineage_tracker.lineage.last_start,
            previous_start=self._previous_start,
            ordered_databases=lambda: self.modes.ordered,
        )
        self.removal = NodeRemover(view, links.peers, publisher, self.gate)
        self.redis_addresses = RedisAddresses(ctx, view, send)

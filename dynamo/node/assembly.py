"""Builds the parts of a node and connects them.

The services that many parts use go into the `NodeContext` as they are built.

    coordinator, listing        maintenance (handoff, anti-entropy, ...)
        |                           |
    replica (own copies)        dispatch, links (peers, server, gossip, ...)
        |
    stores (objects, hints, trees) -- engine -- disk
"""

from abc import ABC, abstractmethod

from dynamo.core.backups import Backup, window_s
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.lineage import START_BYTES
from dynamo.core.cluster.ring import Ring
from dynamo.core.reports.holdings import Hints
from dynamo.node.chunks.answers import ChunkAnswers
from dynamo.node.chunks.chunked_puts import ChunkedPuts
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.chunks.dumps import DumpedChunks
from dynamo.node.context import NodeContext
from dynamo.node.coverage.bulk_replica_client import BulkReplicaClient
from dynamo.node.coverage.dump_reader import DumpReader
from dynamo.node.coverage.dump_restorer import DumpRestorer
from dynamo.node.coverage.index_builder import IndexBuilder
from dynamo.node.coverage.key_counter import KeyCounter
from dynamo.node.coverage.key_lister import KeyLister
from dynamo.node.coverage.query_answers import QueryAnswers
from dynamo.node.elasticity import Elasticity
from dynamo.node.extensions.collections.forests import KeyForests
from dynamo.node.extensions.collections.member_reads import MemberReads
from dynamo.node.extensions.updates.coordinator import DataTypeCoordinator
from dynamo.node.extensions.updates.emptied import EmptiedKeys
from dynamo.node.extensions.updates.forwarder import UpdateForwarder
from dynamo.node.extensions.updates.hooks import ExtensionHooks
from dynamo.node.extensions.updates.script_runner import ScriptRunner
from dynamo.node.extensions.updates.update import UpdateSteps
from dynamo.node.extensions.updates.updater import Updater
from dynamo.node.extensions.updates.writer import UpdateWriter
from dynamo.node.generations.flusher import Flusher
from dynamo.node.generations.guard import GenerationGuard
from dynamo.node.generations.quorum import FlushQuorum
from dynamo.node.generations.sweeper import GenerationSweeper
from dynamo.node.maintenance import Maintenance
from dynamo.node.membership.bucket_properties import BucketProperties
from dynamo.node.membership.bucket_types import BucketTypes
from dynamo.node.membership.cluster_joiner import ClusterJoiner
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.fact_store import FactStore
from dynamo.node.membership.gate import MembershipGate
from dynamo.node.membership.lineage_tracker import LineageTracker
from dynamo.node.membership.own_record import OwnRecord
from dynamo.node.membership.publisher import Publisher
from dynamo.node.membership.redis_addresses import RedisAddresses
from dynamo.node.membership.removal import Removal
from dynamo.node.membership.restore import BackupCheck
from dynamo.node.membership.upgrade import Upgrade
from dynamo.node.membership.users import UserPublisher
from dynamo.node.membership.witnesses import Witnesses
from dynamo.node.ordering.acceptor import Acceptor
from dynamo.node.ordering.modes import UpdateModes
from dynamo.node.ordering.terms import Terms
from dynamo.node.part import Part
from dynamo.node.peers.dispatch import Dispatch
from dynamo.node.peers.epochs import Epochs
from dynamo.node.peers.large_states import LargeStateTransfer
from dynamo.node.peers.links import Links
from dynamo.node.peers.put_batches import PutBatches
from dynamo.node.peers.senders import Senders
from dynamo.node.placement.planner import Planner
from dynamo.node.pubsub.broker import Broker
from dynamo.node.regions.link import RegionLink
from dynamo.node.regions.local_region import LocalRegion
from dynamo.node.regions.regions import RegionReplication
from dynamo.node.replica.batches import BatchAnswers
from dynamo.node.replica.replica import Replica
from dynamo.node.reports.own import OwnReports
from dynamo.node.reports.recorder import Recorder
from dynamo.node.reports.reports import Reports
from dynamo.node.reports.request_log import RequestLog
from dynamo.node.reports.statistics import Statistics
from dynamo.node.requests.batcher import Batcher
from dynamo.node.requests.observers import Observers
from dynamo.node.requests.reads.get import Reader
from dynamo.node.requests.reads.session_search import SessionSearch
from dynamo.node.requests.writes.forwarded import ForwardedWrites
from dynamo.node.requests.writes.put import PutSteps
from dynamo.node.requests.writes.version_generator import VersionGenerator
from dynamo.node.requests.writes.whole_contexts import WholeContexts
from dynamo.node.requests.writes.writer import Writer
from dynamo.node.stores import Stores
from dynamo.node.sync.divergence import DivergenceChecker
from dynamo.node.waiting.wait_queues import WaitQueues
from dynamo.node.waiting.waiters import Waiters
from dynamo.storage.disk.lineage import LineageStore, begin


class Assembly(ABC):
    """The parts of a node. The subclass `Node` starts and stops them, and documents the arguments.

    Attributes:
        ctx: what the parts share.
        cluster: the settings that all nodes have in common.
        config: the settings of this node.
        rng: the source of all randomness.
        wall_ms: the wall clock in milliseconds. Its time stamps are shown to clients, and order
            writes in buckets that resolve conflicts by time.
        cluster_ms: the time by which values expire; a majority corrects a wrong wall clock.
        stopwatch_s: an exact clock in seconds, for latencies.
        coordinator: coordinates reads and writes.
        modes: says which updates are ordered.
        terms: the partitions whose ordered updates this node coordinates.
        broker: publish and subscribe.
        script_runner: runs scripts.
        waiters: the clients that wait in a blocking pop.
        key_lister: lists keys and buckets.
        key_counter: counts keys.
        flusher: flushes buckets.
        dump_reader: reads the pages of dumps.
        dump_restorer: restores the pages of dumps.
        bucket_properties: changes the properties of buckets.
        bucket_types: creates and activates bucket types.
        metrics: the metrics of all parts and front ends.
        statistics: collects the metrics of the parts and front ends, and reports them.
        reports: builds the reports on this node and on the cluster for operators.
        request_log: logs single requests.
        user_publisher: publishes changes of users.
        removal: removes other nodes.
        gate: refuses nodes of other clusters, rolled-back disks and removed nodes.
        witnesses: the nodes that have confirmed that this node's disk was not rolled back.
        upgrade: raises the level of the cluster.
        plans: changes the members.
        elasticity: this node's part in moves of partitions.
        maintenance: the background jobs.
        regions: the link to other regions.
        stores: the data on the node's disk.
        links: the connections to other nodes.
        stats: counters and latencies.
        view: the cluster as this node sees it.
        replica: answers requests about the node's data.
        chunks: brings the chunks of large collections to where they are needed.
        dispatch: routes messages to and from the parts.
        forwarded: coordinates the writes that peers forward.
    """

    def __init__(
        self,
        ctx: NodeContext,
        lineage: LineageStore,
        level_max: int,
        backup: Backup | None,
        planner: Planner,
    ) -> None:
        self.ctx = ctx
        self.cluster, self.config = ctx.cluster, ctx.config
        self.rng, self.stats = ctx.rng, ctx.stats
        self.wall_ms, self.stopwatch_s = ctx.wall_ms, ctx.stopwatch_s
        # The order matters: later parts use earlier ones, and some draw from `rng`.
        started = begin(lineage, ctx.rng.randbytes(START_BYTES))
        ctx.send = lambda *request: self.dispatch.send(*request)  # `dispatch` is built later
        self._build_replica()
        self._lineage_tracker = LineageTracker(
            ctx, lineage, started, is_accepted=lambda: self._restore.is_accepted
        )
        self._build_messaging(backup)
        self._build_background_work(level_max, planner)
        self._build_requests()
        self._build_administration()
        self._build_regions()
        self._parts = self._all_parts()
        self._build_reports()
        self.dispatch.serve(self._parts)

    @property
    @abstractmethod
    def serving(self) -> bool:
        """Whether this node accepts requests."""

    @property
    def divergence(self) -> DivergenceChecker:
        """Reports whether all replicas are equal."""
        return self.maintenance.divergence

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
        """How long the previous process with this node's name may still seem to run."""
        return 3 * self.links.instances.silence_s

    def _on_detached(self, key: bytes) -> None:
        self.stores.watch.removed_key(key)
        self.regions.channels.enqueue_detached(key)

    # -- parts -----------------------------------------------------------------------------------

    def _build_replica(self) -> None:
        ctx = self.ctx
        properties = PropertyRegistry(
            ctx.cluster.types,
            ctx.cluster.bucket_defaults,
            # All nodes must derive identical facts from the bucket types in the settings, so they
            # name the same claimant: the lowest id.
            claimant=min([ctx.me, *(seed.node_id for seed in ctx.config.seeds)]),
            shows_built_in=bool(ctx.config.redis_port),
        )
        self.view = ctx.view = ClusterView(ctx.me, ctx.cluster.partitions, properties)
        self.time = ctx.time = ClusterTime(ctx.view, ctx.send, ctx.stopwatch_s, ctx.wall_ms)
        self.cluster_ms = self.time.now_ms
        ctx.facts = FactStore(ctx.engine, ctx.view.facts)
        self.stores = ctx.stores = Stores(ctx)
        self.modes = ctx.modes = UpdateModes(ctx)
        self.terms = ctx.terms = Terms(ctx, Acceptor(ctx))
        self.replica = ctx.replica = Replica(ctx)

    def _build_messaging(self, backup: Backup | None) -> None:
        ctx, state_bytes_max = self.ctx, self.config.siblings_bytes_max
        self.gate = ctx.gate = MembershipGate(
            ctx, self._lineage_tracker, disk=lambda: self.elasticity.voter.id
        )
        self.witnesses = ctx.witnesses = Witnesses(ctx)
        self.links: Links = Links(
            ctx,
            self._lineage_tracker.lineage,
            handle=lambda *request: self.dispatch.handle(*request),
            program=lambda: self.upgrade.program(),
        )
        ctx.epochs = Epochs(ctx.view, ctx.facts, ctx.peers)
        self._transfer = LargeStateTransfer(
            ctx.epochs.send,
            ctx.replica.get,
            ctx.replica.put,
            part_bytes_max=state_bytes_max,
            timeout_s_max=ctx.cluster.stragglers_s_max,
        )
        self._own = OwnRecord(
            ctx,
            start=self._lineage_tracker.lineage.last_start,
            refused_s_max=self._name_taken_s_max,
        )
        self._restore: BackupCheck = BackupCheck(
            ctx,
            backup,
            window_s=window_s(ctx.cluster.stragglers_s_max),
            copied=lambda: self.elasticity.incoming_moves.copied,
        )
        self._guard = GenerationGuard(ctx)
        self.dispatch: Dispatch = Dispatch(
            ctx, self._transfer, self._own, self._restore, self._guard
        )
        # Each layer wraps the previous `ctx.send`. The parts built above keep the unwrapped one,
        # which is enough because they send no object states.
        ctx.send = self.dispatch.send
        self.chunks = ctx.chunks = ChunkCopier(ctx)
        ctx.send = ChunkedPuts(ctx).send
        ctx.send_batched = PutBatches(ctx.me, ctx.send, state_bytes_max=state_bytes_max).send
        ctx.publisher = Publisher(ctx.view, ctx.facts, ctx.gossip)

    def _build_background_work(self, level_max: int, planner: Planner) -> None:
        ctx, links = self.ctx, self.links
        self.upgrade: Upgrade = Upgrade(
            ctx, links.instances, seeds=links.seeds.keys(), level_max=level_max
        )
        self._versions = VersionGenerator(
            ctx,
            ctx.time,
            ctx.stores,
            on_detached=self._on_detached,
            settled_ms=lambda key: ctx.view.regions.settled_ms(key, ctx.time.settled_ms()),
        )
        self.maintenance: Maintenance = Maintenance(ctx, self._versions)
        self.elasticity: Elasticity = Elasticity(
            ctx, self.maintenance, on_founding=self.upgrade.found, planner=planner
        )
        self._decommissioner = self.elasticity.decommissioner
        self.plans = self.elasticity.plans
        self._joiner = ClusterJoiner(
            ctx,
            self._own,
            seeds=frozenset(links.seeds),
            callers=links.instances.nodes,
            found=self.elasticity.found,
        )

    def _build_requests(self) -> None:
        ctx = self.ctx
        self._session_search = SessionSearch(ctx, ctx.view, ctx.stores, ctx.replica, ctx.send)
        ctx.forests = KeyForests(ctx.chunks, ctx.tasks)
        self.broker = Broker(
            ctx, self._lineage_tracker.lineage.last_start, self.links.instances.nodes
        )
        self.script_runner = ScriptRunner(self.broker.audience)
        self._build_coordinator(Senders(ctx.send, ctx.send_batched, ctx.epochs), ctx.forests)
        self.request_log = RequestLog(ctx)
        self.coordinator.on_notable.append(self.request_log.on_notable)
        self.waiters = Waiters(ctx)
        self.key_lister = KeyLister(ctx, self.coordinator.get)
        self.key_counter = KeyCounter(ctx, self.key_lister)

    def _build_coordinator(self, senders: Senders, forests: KeyForests) -> None:
        ctx, view, time, replica = self.ctx, self.view, self.time, self.replica
        modes, terms, chunks = self.modes, self.terms, self.chunks
        self._member_reads = MemberReads(ctx, view, time, senders.send, chunks, forests)
        reader = Reader(ctx, view, time, senders, self._session_search, self._member_reads)
        hooks = ExtensionHooks(view, terms, chunks)
        writer = Writer(ctx, view, replica, senders, self._versions, hooks)
        observers = Observers(ctx.stats, ctx.pacer, ctx.clock_s, ctx.stopwatch_s)
        batcher = Batcher(ctx, view, time, replica, senders, reader, writer, observers)
        contexts = WholeContexts(ctx.me, self.stores.known, senders.send)
        puts = PutSteps(ctx, view, batcher, writer, contexts)
        updates = UpdateSteps(
            view,
            time,
            modes,
            terms,
            batcher.begin,
            UpdateForwarder(ctx, view, senders.epochs, terms, batcher.forwarder),
            reader,
            Updater(ctx, view, time, replica, modes, terms, forests, self.script_runner.run),
            writer,
            UpdateWriter(ctx, writer, forests),
        )
        self.coordinator = DataTypeCoordinator(
            ctx, view, time, modes, batcher, writer, puts, updates, observers
        )
        self.forwarded = ForwardedWrites(ctx, (puts, updates), ctx.is_serving)

    def _build_administration(self) -> None:
        ctx = self.ctx
        replicas = BulkReplicaClient(
            ctx.me, ctx.send, replica_timeout_s=ctx.config.replica_timeout_s
        )
        self.dump_reader = DumpReader(
            ctx,
            replicas,
            DumpedChunks(ctx.view, ctx.chunks),
            lambda: self.reports.report_requests.ask("hints", Hints),
        )
        self.dump_restorer = DumpRestorer(ctx, replicas)
        self.bucket_properties = BucketProperties(ctx)
        self.bucket_types = BucketTypes(ctx)
        self.user_publisher = UserPublisher(ctx)
        self.removal = Removal(ctx)
        self.redis_addresses = RedisAddresses(ctx)

    def _build_regions(self) -> None:
        def unfit() -> str:
            # Without witnesses, this node's disk may have been rolled back.
            is_fit = self.serving and self.witnesses.are_enough
            return "" if is_fit else f"{ctx.me} is starting or stopping"

        ctx = self.ctx
        ctx.link = RegionLink(ctx, self.upgrade.program, unfit)
        self.flusher = ctx.flusher = Flusher(ctx.view, FlushQuorum(ctx), ctx.link.call)
        ctx.region = LocalRegion(ctx)
        self.upgrade.on_prepared.append(ctx.link.reconnect)
        self.regions: RegionReplication = RegionReplication(
            ctx, self.maintenance, self._session_search, self.broker
        )

    def _all_parts(self) -> list[Part]:
        """List all parts, and build those that no other part refers to."""
        ctx = self.ctx
        parts = [
            ctx.tasks,
            ctx.facts,
            self._own,
            self._lineage_tracker,
            ctx.gate,
            self.removal,
            ctx.time,
            ctx.stores,
            ctx.replica,
            BatchAnswers(
                ctx.replica,
                ctx.stores.objects,
                ctx.counters,
                state_bytes_max=ctx.config.siblings_bytes_max,
                on_backlog=ctx.stores.inflow.note_hints,
            ),
            ChunkAnswers(ctx.replica),
            ctx.chunks,
            ctx.forests,
            emptied := EmptiedKeys(ctx, ctx.view, self.coordinator),
            self._member_reads,
            ctx.terms,
            ctx.terms.acceptor,
            self.links,
            ctx.epochs,
            *self.elasticity.parts,
            self.upgrade,
            self._session_search,
            self.forwarded,
            self.coordinator.batcher,
            self.request_log,
            self.waiters,
            WaitQueues(ctx),
            self.key_lister,
            self.key_counter,
            self._guard,
            ctx.flusher,
            GenerationSweeper(ctx),
            index_builder := IndexBuilder(ctx),
            QueryAnswers(ctx),
            self.bucket_types,
            self.redis_addresses,
            *self.broker.parts,
            *self.maintenance.parts,
            *self.regions.parts,
        ]
        self.maintenance.scrubber.on_object += index_builder.check, emptied.check
        return parts

    def _build_reports(self) -> None:
        ctx = self.ctx
        recorder = Recorder(ctx.stats, ctx.clock_s, ctx.wall_ms)
        self.statistics = Statistics(ctx, self.links, recorder)
        self.statistics.add([*ctx.stats.metrics, *(m for p in self._parts for m in p.metrics())])
        self.metrics = self.statistics.metrics
        self.reports: Reports = Reports(
            ctx,
            OwnReports(ctx, self.links, self.maintenance, recorder, regions=self.regions.report),
            self.coordinator,
            programs=self.upgrade.programs,
            move_status=self.plans.status,
        )
        self.reports.report_requests.offers |= {
            "stats": lambda _: self.statistics.read(),
            "term": ctx.terms.current_term_number,
        }
        self._parts.append(self.reports)

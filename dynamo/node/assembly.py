"""Builds the parts of a node and connects them.

Only this file, `stores.py`, `maintenance.py`, `elasticity.py` and `peers/links.py` read the
settings; all other parts get plain values.

    coordinator, listing        maintenance (handoff, anti-entropy, ...)
        |                           |
    replica (own copies)        dispatch, links (peers, server, gossip, ...)
        |
    stores (objects, hints, trees) -- engine -- disk
"""

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Callable

from dynamo.config import ClusterConfig, NodeConfig, with_safe_timeout
from dynamo.core.backups import Backup, window_s
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.lineage import START_BYTES
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import NodeId
from dynamo.core.reports.holdings import Hints
from dynamo.node.calls import Send
from dynamo.node.chunks.answers import ChunkAnswers
from dynamo.node.chunks.chunked_puts import ChunkedPuts
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.chunks.dumps import DumpedChunks
from dynamo.node.coverage.bulk_replica_client import BulkReplicaClient
from dynamo.node.coverage.dump_reader import DumpReader
from dynamo.node.coverage.dump_restorer import DumpRestorer
from dynamo.node.coverage.index_builder import IndexBuilder
from dynamo.node.coverage.key_counter import KeyCounter
from dynamo.node.coverage.key_lister import KeyLister
from dynamo.node.coverage.query_answers import QueryAnswers
from dynamo.node.elasticity import Elasticity
from dynamo.node.generations.flusher import Flusher
from dynamo.node.generations.guard import GenerationGuard
from dynamo.node.generations.quorum import FlushQuorum
from dynamo.node.generations.sweeper import GenerationSweeper
from dynamo.node.host import Host
from dynamo.node.maintenance import Maintenance
from dynamo.node.membership.bucket_properties import BucketProperties
from dynamo.node.membership.bucket_types import BucketTypes
from dynamo.node.membership.cluster_joiner import ClusterJoiner
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.fact_store import FactStore
from dynamo.node.membership.gate import MembershipGate
from dynamo.node.membership.marks import LineageTracker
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
from dynamo.node.peers.put_batches import BATCH_BYTES_MAX, PutBatches
from dynamo.node.placement.planner import Planner
from dynamo.node.pubsub.broker import Broker
from dynamo.node.regions.link import RegionLink
from dynamo.node.regions.regions import RegionReplication
from dynamo.node.regions.surroundings import Surroundings
from dynamo.node.replica.batches import BatchAnswers
from dynamo.node.replica.replica import Replica
from dynamo.node.reports.keyspace import KeySampler
from dynamo.node.reports.own import OwnReports
from dynamo.node.reports.recorder import Recorder
from dynamo.node.reports.reports import Reports
from dynamo.node.reports.request_log import RequestLog
from dynamo.node.reports.statistics import Statistics
from dynamo.node.requests.collections.forests import KeyForests
from dynamo.node.requests.coordinator import Coordinator
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.observers import Observers
from dynamo.node.requests.reads.session_search import SessionSearch
from dynamo.node.requests.updates.script_runner import ScriptRunner
from dynamo.node.requests.writes.version_generator import VersionGenerator
from dynamo.node.requests.writes.whole_contexts import WholeContexts
from dynamo.node.stats import Stats
from dynamo.node.stores import Stores
from dynamo.node.sync.divergence import DivergenceChecker
from dynamo.node.tasks import Tasks
from dynamo.node.waiting.wait_queues import WaitQueues
from dynamo.node.waiting.waiters import Waiters
from dynamo.rpc.handshake import HANDSHAKE_S_MAX
from dynamo.rpc.regions.wire import RegionWire
from dynamo.rpc.wire import Wire
from dynamo.storage.disk.lineage import LineageStore, begin
from dynamo.storage.engine import Engine
from dynamo.storage.level_lock import LevelLock

TASKS_MAX = 10_000
"""Limits the work that peers can cause at the same time, mostly forwarded writes."""


class Assembly(ABC):
    """The parts of a node. `Node` starts and stops them, and describes the arguments.

    Attributes:
        cluster: the settings that all nodes have in common.
        config: the settings of this node.
        rng: the source of all randomness.
        wall_ms: the wall clock in milliseconds. Its time stamps are shown to clients, and order
            writes in buckets that want this.
        cluster_ms: the time by which values expire; a majority corrects a wrong wall clock.
        stopwatch_s: an exact clock in seconds, for latencies.
        coordinator: coordinates reads and writes.
        modes: says which updates are ordered.
        terms: the partitions whose ordered updates this node coordinates.
        broker: publish and subscribe.
        scripting: runs scripts.
        waiters: the clients that wait in a blocking pop.
        listing: lists keys and buckets.
        key_counter: counts keys.
        flusher: flushes buckets.
        dumping: reads the pages of dumps.
        restoring: restores the pages of dumps.
        bucket_properties: changes the properties of buckets.
        bucket_types: creates and activates bucket types.
        metrics: the metrics of all parts and front ends.
        statistics: takes the metrics of the front ends, and reports all.
        reports: about this node and about the cluster, for operators.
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
        cluster: ClusterConfig,
        config: NodeConfig,
        *,
        engine: Engine,
        lineage: LineageStore,
        level_lock: LevelLock,
        wire: Wire,
        rng: random.Random,
        wall_ms: Callable[[], int],
        stopwatch_s: Callable[[], float] | None,
        frame_bytes_max: int,
        level_max: int,
        backup: Backup | None,
        planner: Planner,
        region_wire: RegionWire,
    ) -> None:
        config = with_safe_timeout(config, cluster)
        self._loop = asyncio.get_running_loop()
        self.cluster = cluster
        self.config = config
        self.rng = rng
        self.wall_ms = wall_ms
        self.stopwatch_s = stopwatch_s or self._loop.time
        self.stats = Stats(self._loop.time)
        self._engine = engine
        self._tasks = Tasks(tasks_max=TASKS_MAX)
        started = begin(lineage, rng.randbytes(START_BYTES))

        # The order matters: later parts use earlier ones, and some draw from `rng`.
        self.view = self._make_view()
        self.time = ClusterTime(
            self.view, lambda *request: self.dispatch.send(*request), self.stopwatch_s, wall_ms
        )
        self.cluster_ms = self.time.now_ms
        self._memory = FactStore(engine, self.view.facts)
        self.stores = Stores(self.view, engine, rng, self._loop.time, wall_ms, config)
        self.modes = UpdateModes(self.view, level_lock, self.stores.objects.minter.renew)
        self.terms = self._make_terms(level_lock, lambda *request: self.dispatch.send(*request))
        self.replica = self._make_replica()
        self._marks = LineageTracker(
            self.view,
            engine,
            lineage,
            started,
            lambda *request: self.dispatch.send(*request),
            is_accepted=lambda: self._restore.is_accepted,
        )
        self.gate = MembershipGate(
            self.view,
            engine,
            level_lock,
            self._marks,
            self.stores.refill,
            self._loop.time,
            disk=lambda: self.elasticity.voter.id,
        )
        self.witnesses = Witnesses(self.view, self.gate, self.stores.refill)
        self.links = self._make_links(wire, frame_bytes_max)
        self._epochs = Epochs(self.view, self._memory, self.links.peers)
        self._transfer = self._make_transfer()
        self._own = self._make_own_record()
        self._restore = self._make_restore(backup)
        guard = GenerationGuard(
            self.view, self._memory, self.links.gossip, self.stores.refill, self._tasks
        )
        self.dispatch: Dispatch = Dispatch(
            self.view,
            self._epochs,
            self._transfer,
            self._own,
            self._restore,
            self.witnesses,
            self.replica.fetcher,
            self.replica.space,
            self.terms.acceptor,
            guard,
        )
        self.chunks = self._make_chunk_copier()
        self._send = ChunkedPuts(
            self.view.me, self.stores.objects, self.chunks, self.dispatch.send, self._tasks
        ).send
        self._host = Host(
            self._loop.time,
            self.stopwatch_s,
            wall_ms,
            self.cluster_ms,
            rng,
            self._send,
            self.stats.counters,
        )
        publisher = Publisher(self.view, self._memory, self.links.gossip)
        self.upgrade = Upgrade(
            self.view,
            level_lock,
            self.links.instances,
            self._send,
            publisher,
            seeds=self.links.seeds.keys(),
            level_max=level_max,
        )
        self._versions = self._make_version_generator()
        self.maintenance = self._make_maintenance()
        self.elasticity = self._make_elasticity(publisher, planner)
        self._leaving = self.elasticity.leaving
        self.plans = self.elasticity.plans
        self._joining = self._make_joining()
        self._searching = self._make_searching()
        self._forests = KeyForests(self.chunks, self._tasks)
        self.broker = Broker(
            self.view, self._send, self._marks.lineage.last_start, self.links.instances.nodes
        )
        self.scripting = ScriptRunner(self.broker.audience)
        self.coordinator = self._make_coordinator()
        self.forwarded = self.coordinator.forwarded
        self.request_log = RequestLog(self.view, self.replica, self._host)
        self.coordinator.on_notable.append(self.request_log.on_notable)
        self.waiters = Waiters(self.view, self._host)
        self.listing = self._make_listing()
        self.key_counter = KeyCounter(
            self.view,
            self.stores.objects,
            self.stores.refill,
            self.listing,
            self._host,
            config.replica_timeout_s,
        )
        self.dumping, self.restoring = self._make_dumps()
        self.bucket_properties = BucketProperties(self.view, publisher)
        self.bucket_types = self._make_bucket_types(publisher)
        self.user_publisher = UserPublisher(self.view, publisher, self._send)
        self.removal = Removal(self.view, publisher, self.links.peers, self.gate)
        self.redis_addresses = RedisAddresses(self.view, self._send, config.advertised_redis)
        self.regions = self._make_regions(region_wire, publisher, frame_bytes_max)

        self._parts: list[Part] = [
            self._tasks,
            self._memory,
            self._own,
            self._marks,
            self.gate,
            self.removal,
            self.time,
            self.stores,
            self.replica,
            self._make_batch_answers(),
            ChunkAnswers(self.replica),
            self.chunks,
            self._forests,
            self.coordinator.batcher.members,
            self.terms,
            self.terms.acceptor,
            self.links,
            self._epochs,
            *self.elasticity.parts,
            self.upgrade,
            self._searching,
            self.forwarded,
            self.coordinator.batcher,
            self.request_log,
            self.waiters,
            WaitQueues(self.stores.objects, self._host),
            self.listing,
            self.key_counter,
            guard,
            self.flusher,
            GenerationSweeper(
                self.view, engine, self.stores.objects, self.stores.trees, self.maintenance.pacer
            ),
            *self._make_indexes(level_lock),
            self.bucket_types,
            self.redis_addresses,
            *self.broker.parts,
            *self.maintenance.parts,
            *self.regions.parts,
        ]
        recorder = Recorder(self.stats, self._loop.time, wall_ms)
        self.statistics = Statistics(self.view, self.links, self.stats, recorder, config.data_dir)
        self.statistics.add([*self.stats.metrics, *(f for p in self._parts for f in p.metrics())])
        self.metrics = self.statistics.metrics
        self.reports = self._make_reports(recorder)
        self.reports.inquiry.offers["term"] = self.terms.number_held
        self._parts.append(self.reports)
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

    # -- parts -----------------------------------------------------------------------------------

    def _make_view(self) -> ClusterView:
        me = NodeId(self.config.node_id)
        # Types in the settings need the same claimant on all nodes, like all their facts.
        claimant = min([me, *(seed.node_id for seed in self.config.seeds)])
        properties = PropertyRegistry(
            self.cluster.types,
            self.cluster.bucket_defaults,
            claimant=claimant,
            shows_built_in=bool(self.config.redis_port),
        )
        return ClusterView(me, self.cluster.partitions, properties)

    def _make_terms(self, level_lock: LevelLock, send: Send) -> Terms:
        stores = self.stores
        return Terms(
            self.view,
            Acceptor(self.view, stores.promises, stores.refill, level_lock, send),
            send,
            self.time.passed_ms,
            cluster_name=self.cluster.name,
            drawn=stores.objects.minter.actor,
        )

    def _make_replica(self) -> Replica:
        return Replica(
            self.stores.objects,
            self.stores.hints,
            self.stats.counters,
            self.wall_ms,
            self.cluster_ms,
            partitions=self.cluster.partitions,
            refill=self.stores.refill,
            acceptor=self.terms.acceptor,
        )

    def _make_batch_answers(self) -> BatchAnswers:
        return BatchAnswers(
            self.replica,
            self.stores.objects,
            self.stats.counters,
            state_bytes_max=self.config.siblings_bytes_max,
            on_backlog=self.stores.inflow.note_hints,
        )

    def _make_links(self, wire: Wire, frame_bytes_max: int) -> Links:
        return Links(
            self.view,
            wire,
            self.rng,
            self._loop.time,
            self.cluster,
            self.config,
            self._marks.lineage,
            self.gate,
            handle=lambda *request: self.dispatch.handle(*request),
            program=lambda: self.upgrade.program(),
            frame_bytes_max=frame_bytes_max,
        )

    def _make_transfer(self) -> LargeStateTransfer:
        return LargeStateTransfer(
            self._epochs.send,
            self.replica.get,
            self.replica.put,
            part_bytes_max=self.config.siblings_bytes_max,
            timeout_s_max=self.cluster.stragglers_s_max,
        )

    def _make_chunk_copier(self) -> ChunkCopier:
        return ChunkCopier(
            self.view,
            self.replica.chunks,
            self.dispatch.send,
            self._tasks,
            call_timeout_s=self.config.replica_timeout_s,
            message_bytes_max=self.config.siblings_bytes_max,
        )

    def _make_own_record(self) -> OwnRecord:
        return OwnRecord(
            self.view,
            self.links.peers,
            self.gate,
            self.stores.refill,
            self._loop.time,
            rpc=self.config.advertised_rpc,
            http=self.config.advertised_http,
            weight=self.config.weight,
            zone=self.config.zone,
            start=self._marks.lineage.last_start,
            data_dir=self.config.data_dir,
            refused_s_max=self._name_taken_s_max,
        )

    @property
    def _name_taken_s_max(self) -> float:
        """How long the previous process with this node's name may still seem to run."""
        return 3 * self.links.instances.silence_s

    def _make_elasticity(self, publisher: Publisher, planner: Planner) -> Elasticity:
        return Elasticity(
            self.view,
            self._engine,
            self.stores,
            self.maintenance,
            publisher,
            self._host,
            self.config,
            requests_at_work=lambda: self.stats.gets_at_work + self.stats.puts_at_work,
            take_writes=self.replica.take_writes,
            has_witnesses=lambda: self.witnesses.are_enough,
            on_founding=self.upgrade.found,
            planner=planner,
            acceptor=self.terms.acceptor,
        )

    def _make_restore(self, backup: Backup | None) -> BackupCheck:
        return BackupCheck(
            self.view,
            self.stores.refill,
            self.links.gossip,
            backup,
            window_s=window_s(self.cluster.stragglers_s_max),
            copied=lambda: self.elasticity.copying.copied,
        )

    def _make_joining(self) -> ClusterJoiner:
        return ClusterJoiner(
            self.view,
            self._own,
            self.links.gossip,
            self.links.peers,
            self._loop.time,
            seeds=frozenset(self.links.seeds),
            callers=self.links.instances.nodes,
            found=self.elasticity.found,
        )

    def _make_version_generator(self) -> VersionGenerator:
        return VersionGenerator(
            self.stores.objects,
            self.rng.randbytes,
            self._loop.time,
            self.time.sure_ms,
            known=self.stores.known,
            siblings_max=self.config.siblings_max,
            siblings_bytes_max=self.config.siblings_bytes_max,
            on_detached=self._on_detached,
            is_hinted=self.stores.hints.has_hint,
            settled_ms=lambda key: self.view.regions.settled_ms(key, self.time.settled_ms()),
        )

    def _on_detached(self, key: bytes) -> None:
        self.stores.watch.removed_key(key)
        self.regions.channels.note_detached(key)

    def _make_maintenance(self) -> Maintenance:
        return Maintenance(
            self.view,
            self.stores,
            self._host,
            self._tasks,
            self.time.passed_ms,
            self.config,
            is_serving=lambda: self.serving,
            versions=self._versions,
            chunks=self.chunks,
            keep_moved_s=window_s(self.cluster.stragglers_s_max),
            settle_s=3 * self.cluster.stragglers_s_max + HANDSHAKE_S_MAX,
        )

    def _make_searching(self) -> SessionSearch:
        return SessionSearch(
            self.view,
            self._send,
            self.replica,
            self.stores.hints.targets,
            replica_timeout_s=self.config.replica_timeout_s,
        )

    def _make_coordinator(self) -> Coordinator:
        batches = PutBatches(
            self.view.me, self._send, state_bytes_max=self.config.siblings_bytes_max
        )
        env = Environment(
            me=self.view.me,
            view=self.view,
            time=self.time,
            replica=self.replica,
            epochs=self._epochs,
            modes=self.modes,
            terms=self.terms,
            send=batches.send,
            chunks=self.chunks,
            forests=self._forests,
            counters=self.stats.counters,
            stopwatch_s=self.stopwatch_s,
            cluster_ms=self.cluster_ms,
            replica_timeout_s=self.config.replica_timeout_s,
            stragglers_s_max=self.cluster.stragglers_s_max,
            read_repair=self.config.read_repair,
            run_script=self.scripting.run,
            state_bytes_max=self.config.siblings_bytes_max,
        )
        return Coordinator(
            env,
            self._versions,
            WholeContexts(self.view.me, self.stores.known, self._send),
            self._searching,
            Observers(self.stats, self.maintenance.pacer, self._loop.time, self.stopwatch_s),
            self.wall_ms,
            is_serving=lambda: self.serving,
        )

    def _make_listing(self) -> KeyLister:
        return KeyLister(
            self.view,
            self._send,
            self.coordinator.get,
            self._loop.time,
            self.time.sure_ms,
            replica_timeout_s=self.config.replica_timeout_s,
        )

    def _make_indexes(self, level_lock: LevelLock) -> tuple[Part, Part]:
        view, objects, terms = self.view, self.stores.objects, self.stores.terms
        indexing = IndexBuilder(view, level_lock, objects, terms, self.maintenance.pacer)
        self.maintenance.scrubbing.on_object.append(indexing.check)
        refill, now_ms = self.stores.refill, self.time.sure_ms
        return indexing, QueryAnswers(view, self._engine, objects, terms, refill, now_ms)

    def _make_dumps(self) -> tuple[DumpReader, DumpRestorer]:
        view, config = self.view, self.config
        gathering = BulkReplicaClient(
            view.me, self._send, replica_timeout_s=config.replica_timeout_s
        )
        dumping = DumpReader(
            view,
            gathering,
            DumpedChunks(view, self.chunks),
            lambda: self.reports.inquiry.ask("hints", Hints),
            self.time.passed_ms,
        )
        return dumping, DumpRestorer(
            view,
            gathering,
            self.time.passed_ms,
            stragglers_s_max=self.cluster.stragglers_s_max,
            state_bytes_max=config.siblings_bytes_max,
        )

    def _make_bucket_types(self, publisher: Publisher) -> BucketTypes:
        return BucketTypes(
            self.view,
            publisher,
            self._memory,
            self.links.gossip,
            self.links.peers,
            self._tasks,
            type_defaults=self.cluster.type_defaults,
        )

    def _make_regions(
        self, wire: RegionWire, publisher: Publisher, frame_bytes_max: int
    ) -> RegionReplication:
        def unfit() -> str:
            # Without witnesses, this node's disk may have been rolled back.
            is_fit = self.serving and self.witnesses.are_enough
            return "" if is_fit else f"{self.view.me} is starting or stopping"

        config = self.config
        link = RegionLink(
            self.view,
            wire,
            self.rng,
            self.upgrade.program,
            unfit,
            frame_bytes_max=frame_bytes_max,
            stragglers_s_max=self.cluster.stragglers_s_max,
        )
        quorum = FlushQuorum(self.view, self._send, self.links.gossip)
        self.flusher = Flusher(self.view, quorum, link.call)
        around = Surroundings(
            view=self.view,
            stores=self.stores,
            link=link,
            flusher=self.flusher,
            send=self._send,
            chunks=self.chunks,
            publisher=publisher,
            pacer=self.maintenance.pacer,
            clock_s=self._loop.time,
            cluster_ms=self.cluster_ms,
            stragglers_s_max=self.cluster.stragglers_s_max,
            call_timeout_s=config.replica_timeout_s,
            page_bytes_max=min(BATCH_BYTES_MAX, config.siblings_bytes_max // 2),
            bytes_per_s_max=config.link_bytes_per_s_max,
        )
        self.upgrade.on_prepared.append(around.link.reconnect)
        return RegionReplication(
            around,
            wire,
            self._memory,
            self.maintenance,
            self._searching,
            self.broker,
            self.rng,
            self.cluster,
            config,
        )

    def _make_reports(self, recorder: Recorder) -> Reports:
        own = OwnReports(
            self.view,
            self.links,
            self.stores,
            self.maintenance,
            self.gate,
            self.witnesses,
            recorder,
            self._host,
            is_serving=lambda: self.serving,
            regions=self.regions.report,
        )
        return Reports(
            self.view,
            self.links.heartbeats,
            own,
            recorder,
            KeySampler(self.view, self._engine, self.stores, self._host),
            self.coordinator,
            self._host,
            cluster_name=self.cluster.name,
            statistics=self.statistics.read,
            programs=self.upgrade.programs,
            move_status=self.plans.status,
        )

"""One node, put together from its parts.

Disk, network, clock and randomness are arguments, so that a simulation runs this class unchanged.
The clock is that of the running event loop. Only this file, `stores.py`, `maintenance.py` and
`membership/links.py` read the settings; all other parts get plain values.

    http, or a simulated client
        |
    coordinator, listing        maintenance (handoff, anti-entropy, ...)
        |                           |
    replica (own copies)        links (peers, server, gossip, ...)
        |
    stores (objects, hints, trees) -- engine -- disk
"""

import asyncio
import logging
import random
from collections.abc import Callable

from dynamo.config import ClusterConfig, NodeConfig, require_agreement
from dynamo.core.buckets.property_book import PropertyBook
from dynamo.core.cluster.facts import MEMBER, PROPERTIES, TYPE, Fact
from dynamo.core.cluster.lineage import START_BYTES
from dynamo.core.cluster.membership import member_name
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import NodeId
from dynamo.errors import (
    CodecError,
    DynamoError,
    NotReady,
    OutcomeUnknown,
    Overloaded,
    StartupError,
)
from dynamo.node.calls import OnReply, Respond
from dynamo.node.coverage.listing import Listing
from dynamo.node.elasticity import Elasticity
from dynamo.node.maintenance import Maintenance
from dynamo.node.membership.bucket_properties import BucketProperties
from dynamo.node.membership.bucket_types import BucketTypes
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.copies import check_old_address, forget_originals
from dynamo.node.membership.fact_store import FactStore
from dynamo.node.membership.joining import Joining
from dynamo.node.membership.own_record import OwnRecord
from dynamo.node.membership.publishing import Publisher
from dynamo.node.membership.removal import Removal
from dynamo.node.part import Asked, Handlers, Part, merged
from dynamo.node.peers.epochs import Epochs
from dynamo.node.peers.large_states import Transfer
from dynamo.node.peers.links import Links
from dynamo.node.peers.put_batches import PutBatches
from dynamo.node.replica.batches import BatchAnswers
from dynamo.node.replica.replica import Replica
from dynamo.node.reports.local import Operations
from dynamo.node.reports.reports import Reports
from dynamo.node.requests.coordinator import Coordinator
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.writes.version_generator import VersionGenerator
from dynamo.node.requests.writes.whole_contexts import WholeContexts
from dynamo.node.stats import Stats
from dynamo.node.stores import Stores
from dynamo.node.sync.divergence import Divergence
from dynamo.node.tasks import Tasks, woken
from dynamo.rpc.failures import to_error, to_failed
from dynamo.rpc.frames import FRAME_BYTES_MAX
from dynamo.rpc.handshake import HANDSHAKE_S_MAX
from dynamo.rpc.messages import (
    AskVote,
    ConfirmType,
    Failed,
    ForwardPut,
    ReplicaPut,
    ReplicaPutPart,
    ReplicaPuts,
    Reply,
    Request,
    TombstoneCollect,
)
from dynamo.rpc.wire import Wire
from dynamo.storage.disk.lineage import LineageStore, begin
from dynamo.storage.engine import Engine

log = logging.getLogger(__name__)

TASKS_MAX = 10_000
"""Limits the work that peers can cause at the same time, mostly forwarded writes."""

CHECK_S = 0.5
"""Interval at which `until_unfit` checks the node."""

JOIN_RETRY_S = 0.1

DRAIN_S_MAX = 2.0
DRAIN_CHECK_S = 0.01

_WRITES = frozenset(
    {ReplicaPut, ReplicaPuts, ReplicaPutPart, ForwardPut, TombstoneCollect, ConfirmType, AskVote}
)
"""The requests that are refused from and by removed nodes."""


class Node:
    """A node of the cluster, without its HTTP interface.

    Attributes:
        cluster: the settings that all nodes have in common.
        config: the settings of this node.
        rng: the source of all randomness.
        wall_ms: the wall clock in milliseconds. Its time stamps are shown to clients, and order
            writes in buckets that want this.
        stopwatch_s: an exact clock in seconds, for latencies.
        coordinator: coordinates reads and writes.
        listing: lists keys and buckets.
        bucket_properties: changes the properties of buckets.
        bucket_types: creates and activates bucket types.
        operations: reports about this node, for operators.
        reports: those about the whole cluster.
        removal: removes other nodes.
        plans: changes the members.
        elasticity: this node's part in moves of partitions.
        maintenance: the background jobs.
        stores: the data on the node's disk.
        links: the connections to other nodes.
        stats: the counts.
        view: the cluster as this node sees it.
        replica: answers requests about the node's data.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        config: NodeConfig,
        *,
        engine: Engine,
        lineage: LineageStore,
        wire: Wire,
        rng: random.Random,
        wall_ms: Callable[[], int],
        stopwatch_s: Callable[[], float] | None = None,
        frame_bytes_max: int = FRAME_BYTES_MAX,
    ) -> None:
        """Create the node on the running event loop; `start` starts it.

        Args:
            cluster: the settings that all nodes have in common.
            config: the settings of this node.
            engine: the disk.
            lineage: the file on the disk that identifies its data.
            wire: the network.
            rng: the source of all randomness.
            wall_ms: the wall clock.
            stopwatch_s: an exact clock for latencies; None for the loop's clock, which may have a
                resolution of milliseconds.
            frame_bytes_max: maximum size of a message between nodes, the same on all nodes.
                Simulations use a small one, so that small values count as large.

        Raises:
            ConfigError: a bucket property in the settings is wrong, or a time is out of bounds.
            StartupError: the lineage cannot be read or written.
            StorageError: the disk cannot be read.
        """
        require_agreement(cluster, config)
        self._loop = asyncio.get_running_loop()
        self.cluster = cluster
        self.config = config
        self.rng = rng
        self.wall_ms = wall_ms
        self.stopwatch_s = stopwatch_s or self._loop.time
        self.stats = Stats(self._loop.time)
        self._engine = engine
        self._joined = asyncio.Event()
        self._join_failure: Exception | None = None
        self._serves = False
        self.forwarded_at_work = 0
        self._tasks = Tasks(tasks_max=TASKS_MAX)
        self._lineages = lineage
        self._lineage = begin(lineage, rng.randbytes(START_BYTES))

        # The order matters: later parts use earlier ones, and some draw from `rng`.
        self.view = self._make_view()
        self._memory = FactStore(engine, self.view.facts)
        self.stores = Stores(self.view, engine, rng, self._loop.time, wall_ms, config)
        self.replica = self._make_replica()
        self.links = self._make_links(wire, frame_bytes_max)
        self._epochs = Epochs(self.view, self._memory, self.links.peers)
        self._transfer = self._make_transfer()
        self._own = self._make_own_record()
        publisher = Publisher(self.view, self._memory, self.links.gossip)
        self._versions = self._make_version_generator()
        self.maintenance = self._make_maintenance()
        self.maintenance.anti_entropy.on_whole.append(self.stores.refill.compared)
        self.maintenance.anti_entropy.is_urgent = lambda: not self.stores.refill.is_over
        self.elasticity = self._make_elasticity(publisher)
        self._leaving = self.elasticity.leaving
        self.plans = self.elasticity.plans
        self._joining = self._make_joining()
        self.coordinator = self._make_coordinator()
        self.listing = self._make_listing()
        self.bucket_properties = BucketProperties(self.view, publisher)
        self.bucket_types = self._make_bucket_types(publisher)
        self.removal = Removal(self.view, publisher)

        self._parts: list[Part] = [
            self._tasks,
            self._memory,
            self._own,
            self.stores,
            self.replica,
            self._make_batch_answers(),
            self.links,
            self._epochs,
            *self.elasticity.parts,
            self.listing,
            self.bucket_types,
            *self.maintenance.parts,
        ]
        self.operations = self._make_operations()
        self.reports = self._make_reports()
        self._parts.append(self.reports)
        self._handlers: Handlers = {**merged(self._parts), ForwardPut: self._on_forward}
        self._handlers_for_peers: Handlers = {**self._handlers, **self._transfer.handlers()}

    # -- parts -----------------------------------------------------------------------------------

    def _make_view(self) -> ClusterView:
        me = NodeId(self.config.node_id)
        # Types in the settings need the same claimant on all nodes, like all their facts.
        claimant = min([me, *(seed.node_id for seed in self.config.seeds)])
        properties = PropertyBook(
            self.cluster.types, self.cluster.bucket_defaults, claimant=claimant
        )
        return ClusterView(me, self.cluster.partitions, properties)

    def _make_replica(self) -> Replica:
        return Replica(
            self.stores.objects,
            self.stores.hints,
            self.stats.counters,
            self.wall_ms,
            partitions=self.cluster.partitions,
            refill=self.stores.refill,
        )

    def _make_batch_answers(self) -> BatchAnswers:
        return BatchAnswers(
            self.replica,
            self.stores.objects,
            self.stats.counters,
            state_bytes_max=self.config.siblings_bytes_max,
        )

    def _make_links(self, wire: Wire, frame_bytes_max: int) -> Links:
        return Links(
            self.view,
            wire,
            self.rng,
            self._loop.time,
            self.cluster,
            self.config,
            self._lineage,
            handle=self._handle,
            frame_bytes_max=frame_bytes_max,
        )

    def _make_transfer(self) -> Transfer:
        return Transfer(
            self._epochs.send,
            self.replica.get,
            self.replica.put,
            part_bytes_max=self.config.siblings_bytes_max,
            timeout_s_max=self.cluster.stragglers_s_max,
        )

    def _make_own_record(self) -> OwnRecord:
        return OwnRecord(
            self.view,
            self.links.peers,
            self.stores.refill,
            self._loop.time,
            rpc=self.config.advertised_rpc,
            http=self.config.advertised_http,
            weight=self.config.weight,
            zone=self.config.zone,
            start=self._lineage.last_start,
            data_dir=self.config.data_dir,
            refused_s_max=self._name_taken_s_max,
        )

    @property
    def _name_taken_s_max(self) -> float:
        """How long the previous process with this node's name may still seem to run."""
        return 3 * self.links.instances.silence_s

    def _make_elasticity(self, publisher: Publisher) -> Elasticity:
        return Elasticity(
            self.view,
            self._engine,
            self.stores,
            self.maintenance,
            publisher,
            self._send,
            self.rng,
            self._loop.time,
            self.wall_ms,
            self.config,
            requests_at_work=lambda: self.stats.gets_at_work + self.stats.puts_at_work,
            take_writes=self.replica.take_writes,
        )

    def _make_joining(self) -> Joining:
        return Joining(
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
            known=self.stores.known,
            siblings_max=self.config.siblings_max,
            siblings_bytes_max=self.config.siblings_bytes_max,
            on_detached=self.stores.watch.removed_key,
            is_hinted=self.stores.hints.has_hint,
        )

    def _make_maintenance(self) -> Maintenance:
        return Maintenance(
            self.view,
            self.stores,
            self._send,
            self._tasks,
            self.stats.counters,
            self.rng,
            self._loop.time,
            self.wall_ms,
            self.config,
            is_serving=lambda: self.serving,
            versions=self._versions,
            settle_s=3 * self.cluster.stragglers_s_max + HANDSHAKE_S_MAX,
        )

    def _make_coordinator(self) -> Coordinator:
        batches = PutBatches(
            self.view.me, self._send, state_bytes_max=self.config.siblings_bytes_max
        )
        env = Environment(
            me=self.view.me,
            send=batches.send,
            counters=self.stats.counters,
            stopwatch_s=self.stopwatch_s,
            replica_timeout_s=self.config.replica_timeout_s,
            stragglers_s_max=self.cluster.stragglers_s_max,
            read_repair=self.config.read_repair,
        )
        return Coordinator(
            env,
            self.view,
            self._versions,
            self.replica,
            WholeContexts(self.view.me, self.stores.known, self._send),
            self._epochs,
            self.stats,
            self.maintenance.pacer,
            self.wall_ms,
            state_bytes_max=self.config.siblings_bytes_max,
        )

    def _make_listing(self) -> Listing:
        return Listing(
            self.view,
            self._send,
            self.coordinator.get,
            self._loop.time,
            replica_timeout_s=self.config.replica_timeout_s,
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

    def _make_operations(self) -> Operations:
        figures = [figure for part in self._parts for figure in part.figures()]
        return Operations(
            self.view,
            self.links,
            self.stores,
            self.maintenance,
            self.stats,
            [*self.stats.figures, *figures],
            self._loop.time,
            self.wall_ms,
        )

    def _make_reports(self) -> Reports:
        return Reports(
            self.view,
            self.links,
            self.stores,
            self.operations,
            self.coordinator,
            self.stats,
            self._send,
            self._loop.time,
            self.wall_ms,
            cluster_name=self.cluster.name,
            size=lambda: self._engine.size,
            move_status=self.plans.status,
        )

    # -- start and end ---------------------------------------------------------------------------

    async def start(self) -> None:
        """Accept connections of peers, and begin to join; `joined` waits until the node serves.

        Raises:
            OSError: the address for peers cannot be used.
            StartupError: an operator removed this node, or it runs at another address.
            StorageError: the disk cannot be read.
        """
        await forget_originals(self._lineage, self._lineages, self._memory)
        for fact in self._memory.load():
            try:
                self.view.learn(fact)
                self._epochs.stored(fact)
            except (CodecError, Overloaded) as error:  # gossip brings it again if it is valid
                log.error("a stored fact is not valid", extra={"reason": str(error)})
        self.view.on_change.append(self._on_fact)
        self.view.on_return.append(self._versions.on_return)
        await check_old_address(
            self.view,
            self.links.peers,
            self._loop.time,
            rpc=self.config.advertised_rpc,
            data_dir=self.config.data_dir,
            taken_s_max=self._name_taken_s_max,
        )
        self.elasticity.voter.store_id()
        await self.links.listen()
        self._own.announce()
        self.links.keep()
        for part in self._parts:
            for name, job in part.jobs().items():
                self._tasks.repeat(job, name)
        self._tasks.spawn(self._join(), "join")

    async def _join(self) -> None:
        try:
            await self._joining.join()
            await self._store_membership()
            self._serves = True
            log.info("joined", extra={"members": len(self.view.ring.nodes)})
        except Exception as error:
            self._join_failure = error
            raise
        finally:
            self._joined.set()

    async def _store_membership(self) -> None:
        """Store this node's record, and wait until it is on disk, even if the disk is overloaded.

        Without it, the node would use an old ring after a restart.

        Raises:
            StorageError: the disk failed.
        """
        while True:
            try:
                self.stores.refill.joined()
                await self._memory.save_durably(member_name(self.view.me))
                return
            except Overloaded:
                await asyncio.sleep(JOIN_RETRY_S)

    async def joined(self) -> None:
        """Wait until this node serves.

        Raises:
            StartupError: it cannot join.
        """
        while not self._joined.is_set():
            if self._engine.failure is not None:  # it would wait for ever to store the placement
                raise StartupError(f"{self.view.me} stops: {self._engine.failure}")
            await woken(self._joined, CHECK_S)
        if self._join_failure is not None:
            raise StartupError(
                f"{self.view.me} cannot join the cluster: {self._join_failure}"
            ) from self._join_failure

    @property
    def serving(self) -> bool:
        """Whether this node accepts requests: it has joined, and is still able to serve."""
        return self._serves and not self._leaving.is_closed and self._unfit() is None

    def _unfit(self) -> str | None:
        if self._own.removed:
            return "it was removed from the cluster"
        if self._own.displaced:
            return self._own.displaced
        if self._engine.failure is not None:
            return str(self._engine.failure)
        return None

    async def until_unfit(self) -> None:
        """Wait until this node has left its cluster.

        It should be stopped then, because other nodes send it requests as long as it runs.

        Raises:
            StartupError: it cannot serve any more, because it was removed or its disk failed.
        """
        while not (self._own.removed and self._leaving.is_closed):
            if (reason := self._unfit()) is not None:
                raise StartupError(f"{self.view.me} stops: {reason}")
            await asyncio.sleep(CHECK_S)

    async def drain(self) -> None:
        """Serve no more, and let forwarded writes end: `stop` would leave their outcome unknown."""
        self._serves = False
        until_s = self._loop.time() + DRAIN_S_MAX
        while self.forwarded_at_work and self._loop.time() < until_s:  # noqa: ASYNC110
            await asyncio.sleep(DRAIN_CHECK_S)

    async def stop(self) -> None:
        """End all jobs and connections, then wait for pending commits."""
        await self._tasks.close()
        await self.links.close()
        await self.stores.hints.close()
        await self._engine.close()

    # -- requests between nodes ------------------------------------------------------------------

    def _handle(self, peer: NodeId, request: Request, deadline_s: float, respond: Respond) -> None:
        """Answer a peer. If this raises an error, it becomes the answer."""
        kind = type(request)
        if kind in _WRITES:
            if self.view.is_removed(peer):
                # It may not know this, and may send data that was deleted and forgotten since.
                raise NotReady(f"{peer} was removed from the cluster")
            if self._own.removed:
                raise NotReady(f"{self.view.me} was removed from the cluster")
        self._epochs.check(request)
        self._handlers_for_peers[kind](request, Asked(peer, deadline_s, respond))

    def _on_forward(self, request: ForwardPut, asked: Asked) -> None:
        if not self.serving:
            raise NotReady(f"{self.view.me} has not joined yet")
        write = self._forwarded(request, asked)
        self._tasks.spawn(write, f"write for {asked.node}")
        self.forwarded_at_work += 1

    async def _forwarded(self, request: ForwardPut, asked: Asked) -> None:
        peer, deadline_s, respond = asked
        try:
            respond(await self.coordinator.forwarded(request, deadline_s, peer))
        except DynamoError as error:
            respond(to_failed(error))
        except Exception:
            respond(to_failed(OutcomeUnknown(f"{self.view.me} failed to coordinate the write")))
            raise
        finally:
            self.forwarded_at_work -= 1

    def _send(self, node: NodeId, request: Request, timeout_s: float, on_reply: OnReply) -> None:
        """Send a request to a node. This node itself may answer reads before this returns."""
        if node != self.view.me:
            self._transfer.send(node, request, timeout_s, on_reply)
            return

        def respond(reply: Reply) -> None:
            on_reply(node, to_error(reply) if isinstance(reply, Failed) else reply)

        asked = Asked(node, self._loop.time() + timeout_s, respond)
        try:
            self._epochs.check(request)
            self._handlers[type(request)](request, asked)
        except DynamoError as error:
            self._loop.call_soon(on_reply, node, error)

    def _on_fact(self, fact: Fact) -> None:
        if fact.name[:1] == MEMBER:
            self.links.keep()
        # By name, because another callback may have replaced `fact` by a newer one already.
        self._memory.save(fact.name)
        if fact.name[:1] in (PROPERTIES, TYPE):
            self.stores.trees.properties_changed()

    # -- for the HTTP interface ------------------------------------------------------------------

    @property
    def divergence(self) -> Divergence:
        """Reports whether all replicas are equal."""
        return self.maintenance.divergence

    @property
    def properties(self) -> PropertyBook:
        """The properties of all buckets."""
        return self.view.properties

    @property
    def ring(self) -> Ring:
        """The ring as this node knows it."""
        return self.view.ring

"""The life cycle of a node: start, join, serve, drain, stop. `assembly/` builds its parts.

Disk, network, clock and randomness are arguments, so that a simulation runs this class unchanged.
The clock is that of the running event loop.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Sequence
from typing import Protocol

from dynamo.core.cluster.backups import BackupInterval
from dynamo.core.cluster.gossip_records import MEMBER, GossipRecord
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN, level_gossip_record
from dynamo.core.cluster.membership import member_gossip_record_name
from dynamo.core.reports.members import StartupWait
from dynamo.errors import (
    CodecError,
    Overloaded,
    StartupError,
)
from dynamo.node.assembly.assembly import NodeAssembly
from dynamo.node.context import new_context
from dynamo.node.feature import Feature
from dynamo.node.membership.clone_check import check_not_running_elsewhere, forget_original_starts
from dynamo.node.membership.property_checks import check_settings
from dynamo.node.membership.removal import recheck_mutual_removal
from dynamo.node.placement.planner import PlacementComputeRunner
from dynamo.node.tasks import wait_for_event
from dynamo.node.tombstones.hidden_values import sweep_hidden_values
from dynamo.process.ticks import time_to_next_tick_s
from dynamo.rpc.frames import FRAME_BYTES_MAX
from dynamo.rpc.region_wire import PlainRegionWire, RegionWire
from dynamo.rpc.wire import Wire
from dynamo.settings.repair_switches import RepairSwitches
from dynamo.settings.schema import ClusterConfig, NodeConfig, with_safe_timeout
from dynamo.storage.disk.lineage import LineageStore
from dynamo.storage.engine import Engine
from dynamo.storage.level_lock import FeatureLevelLock

log = logging.getLogger(__name__)

CHECK_S = 0.5
"""Interval at which `wait_until_removed` checks the node."""

JOIN_RETRY_S = 0.1

CONNECT_BACK_WAIT_S_MAX = 2.0
"""How long a starting node waits for its peers to connect back to it."""

LATE_CLIENTS_WAIT_S = 0.25
"""How long a stopping node keeps its ports open after it has withdrawn its Redis address.

A client that has just been given this address by Sentinel discovery can still connect.
"""

DRAIN_S_MAX = 2.0
POLL_S = 0.01

_CLOSED = "the node is starting or stopping"


class ClientServer(Protocol):
    """A server for one client protocol (HTTP or Redis). It can be started again after a stop."""

    async def start(self) -> None:
        """Listen."""

    async def stop(self) -> None:
        """Stop listening, and close each connection once its current request is answered."""


class Node(NodeAssembly):
    """A node of the cluster, without the protocols of its clients.

    Attributes:
        servers: the servers for its clients, which `drain` stops in reverse order.
        is_withdrawn: it is about to stop, so no client should be sent to it.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        config: NodeConfig,
        *,
        engine: Engine,
        lineage: LineageStore,
        level_lock: FeatureLevelLock,
        wire: Wire,
        rng: random.Random,
        wall_ms: Callable[[], int],
        stopwatch_s: Callable[[], float] | None = None,
        frame_bytes_max: int = FRAME_BYTES_MAX,
        level_max: int = LEVEL_MAX,
        backup: BackupInterval | None = None,
        planner: PlacementComputeRunner | None = None,
        region_wire: RegionWire | None = None,
        repairs: RepairSwitches | None = None,
        features: Sequence[Callable[["Node"], Feature]] = (),
    ) -> None:
        """Create the node on the running event loop; `start` starts it.

        Args:
            cluster: the settings that all nodes have in common.
            config: the settings of this node.
            engine: the disk.
            lineage: the file with the data directory's history, by which rollbacks are detected.
            level_lock: locks releases with a lower feature level out of the disk.
            wire: the network.
            rng: the source of all randomness.
            wall_ms: the wall clock.
            stopwatch_s: an exact clock for latencies; None for the loop's clock, which may have a
                resolution of milliseconds.
            frame_bytes_max: maximum size of a message between nodes, the same on all nodes.
                Simulations use a small one, so that small values count as large.
            level_max: the highest feature level that the node supports. Simulations lower it to
                imitate an older release.
            backup: the backup from which the disk was restored, if any.
            planner: computes placements; None to do that on the event loop.
            region_wire: the network to other regions; None for `wire`, without TLS.
            repairs: which repair mechanisms are enabled; None to follow `config`.
            features: the optional features (`dynamo/installed.py`).

        Raises:
            ConfigError: a bucket property in the settings is wrong.
            StartupError: the lineage cannot be read or written.
            StorageError: the disk cannot be read.
        """
        ctx = new_context(
            cluster,
            with_safe_timeout(config, cluster),
            repairs=repairs or RepairSwitches.from_config(config),
            frame_bytes_max=frame_bytes_max,
            rng=rng,
            wall_ms=wall_ms,
            stopwatch_s=stopwatch_s,
        )
        super().__init__(
            ctx,
            engine=engine,
            lineage=lineage,
            level_lock=level_lock,
            wire=wire,
            region_wire=region_wire or PlainRegionWire(wire),
            level_max=level_max,
            backup=backup,
            planner=planner or PlacementComputeRunner(),
            features=features,
        )
        self.servers: list[ClientServer] = []
        self.is_withdrawn = False
        self._joined = asyncio.Event()
        self._join_failure: Exception | None = None
        self._serves = False

    async def start(self) -> None:
        """Accept connections of peers, and begin to join; see `wait_until_joined`.

        Raises:
            OSError: the address for peers cannot be used.
            StartupError: this node was removed, its data directory is refused, it already runs
                at another address, or its settings contradict stored keys, properties or shares.
            StorageError: the disk cannot be read.
        """
        if self.gate.why_node_refused and not self.gate.stopped_by_rival:
            raise StartupError(self.gate.why_node_refused)
        await forget_original_starts(self.lineage_tracker, self.gossip_records)
        for record in self.view.load_bucket_history(self.gossip_records.load()):
            try:
                self.view.merge_gossip_record(record, is_stored=True)
                self.senders.epochs.on_gossip_record_stored(record)
            except CodecError as error:  # gossip brings it again if it is valid
                log.error("stored metadata record is invalid", extra={"reason": str(error)})
        if self.gate.stopped_by_rival:
            await recheck_mutual_removal(self.gate, self.links.peers)
            raise StartupError(self.gate.why_node_refused)
        self.reports.journal.changes.clear()  # gossip records loaded from disk are not new
        self.stores.trees.restore_from_snapshots()
        check_settings(self.view)
        await self._stranded_keys.run()
        self._actor_keeper.load_ticket()
        self.view.on_change.append(self._on_gossip_record)
        # A new node stores this gossip record before any other, because data without it counts as
        # old.
        self.view.merge_gossip_record(level_gossip_record(LEVEL_MIN))
        self.view.on_n_val_change.append(self.stores.trees.on_properties_changed)
        self.view.on_return.append(self.versions.forget_all_detached_writes)
        await sweep_hidden_values(self.view, self.stores.engine, self.stores.objects)
        await check_not_running_elsewhere(
            self.view,
            self.links.peers,
            self.ctx.clock_s,
            rpc=self.config.advertised_rpc,
            data_dir=self.config.data_dir,
            taken_s_max=self._name_taken_s_max,
        )
        self._restore.announce_backup()
        self.rebalancing.voter.store_disk_id()
        await self.links.listen()
        for feature in self.features:
            await feature.start()
        self._own.announce()
        self.links.update_connections()
        for part in self._parts:
            for name, job in part.jobs().items():
                self.ctx.tasks.repeat(job, name)
        self.ctx.tasks.spawn(self._join(), "join")

    async def _join(self) -> None:
        try:
            await self._joiner.join()
            await self._restore.verify_backup_age()
            await self._store_membership()
            await self._lost_flushes.ask_peers()
            await self.time.compare_clocks()
            # Wait for the peers to connect back. Until then they would send this node no messages,
            # and would take over as Paxos coordinators of its partitions without asking it.
            await self._until(self.links.have_peers_connected_back, CONNECT_BACK_WAIT_S_MAX)
            await self._actor_keeper.redeem_ticket()
            self._serves = not self.is_withdrawn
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
                self.stores.rebuild.on_joined()
                await self.gossip_records.save_durably(member_gossip_record_name(self.view.me))
                return
            except Overloaded:
                await asyncio.sleep(JOIN_RETRY_S)

    async def wait_until_joined(self) -> None:
        """Wait until this node serves.

        Raises:
            StartupError: it cannot join.
        """
        while not self._joined.is_set():
            if self.stores.engine.failure is not None:  # the placement could never be stored
                raise StartupError(f"{self.view.me} is stopping: {self.stores.engine.failure}")
            await wait_for_event(self._joined, CHECK_S)
        if self._join_failure is not None:
            raise StartupError(
                f"{self.view.me} cannot join the cluster: {self._join_failure}"
            ) from self._join_failure

    def startup_wait(self) -> StartupWait | None:
        """Whom this node is waiting for before it can join, if anyone."""
        return self._joiner.startup_wait()

    @property
    def is_serving(self) -> bool:
        """Whether this node accepts requests: it has joined, and is still able to serve."""
        return not self.why_not_serving()

    def why_not_serving(self) -> str:
        """Why this node accepts no requests, or "". Any reason but `_CLOSED` is permanent."""
        if self._own.removed:
            return (
                "the node left the cluster or was removed, and its ID cannot be reused; to rejoin,"
                " set a new [node] node_id and use an empty data_dir"
            )
        reason = self.gate.why_node_refused or self._restore.refusal or self.stores.engine.failure
        if reason:
            return str(reason)
        return "" if self._serves else _CLOSED

    async def wait_until_removed(self) -> None:
        """Wait until this node has left its cluster. It is drained just before it leaves.

        It should be stopped then, because other nodes send it requests as long as it runs.

        Raises:
            StartupError: it cannot serve any more, because it was removed or its disk failed.
        """
        leaving = self._decommissioner
        while not (self._own.removed and leaving.is_closed):
            if (reason := self.why_not_serving()) not in ("", _CLOSED):
                raise StartupError(f"{self.view.me} is stopping: {reason}")
            if leaving.should_close and not leaving.is_closed:
                await self.drain()
                leaving.is_closed = True
            elif leaving.is_closed and not leaving.should_close:  # this node is needed again
                leaving.is_closed = False
                self._serves = True
                for server in self.servers:
                    await server.start()
                self.is_withdrawn = False
            await asyncio.sleep(time_to_next_tick_s(CHECK_S))

    async def drain(self) -> None:
        """Disconnect the clients, then stop serving. Every planned stop begins with this."""
        # 1. Fail `/ready`, and withdraw this node's address from all nodes' Sentinel answers.
        self.is_withdrawn = True
        if self.is_serving:
            await self.redis_addresses.withdraw()
            # 2. Wait for clients that were just directed here, unless the whole cluster is
            # stopping.
            await self._until(
                lambda: not self.redis_addresses.ready_addresses(), LATE_CLIENTS_WAIT_S
            )
        # 3. Close the ports, and each connection once its current request is answered.
        for server in reversed(self.servers):
            await server.stop()
        # 4. Finish the requests coordinated here. Peers forward new writes to the next primary.
        self._serves = False
        stats = self.ctx.stats
        await self._until(
            lambda: not (self.forwarded.in_flight or stats.puts_at_work or stats.gets_at_work),
            DRAIN_S_MAX,
        )

    async def _until(self, condition: Callable[[], bool], timeout_s: float) -> None:
        until_s = self.ctx.clock_s() + timeout_s
        while not condition() and self.ctx.clock_s() < until_s:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)

    async def stop(self) -> None:
        """End all jobs and connections, then wait for pending commits."""
        await self._actor_keeper.deposit_token()
        await self.ctx.tasks.close()
        await self.coordinator.batcher.close()
        for feature in reversed(self.features):
            await feature.close()
        await self.links.close()
        await self.stores.hints.close()
        await self.tree_checkpointer.close()
        await self._actor_keeper.store_ticket()
        self._probe_handler.close()
        await self.stores.engine.close()

    def _on_gossip_record(self, record: GossipRecord) -> None:
        if record.name[:1] == MEMBER:
            self.links.update_connections()
        # Save the newest gossip record of this name: another callback may have replaced `record`.
        self.gossip_records.save_in_background(record.name)

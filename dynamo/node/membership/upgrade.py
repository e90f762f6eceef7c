"""Raises the feature level of a running cluster (`core/cluster/levels.py`).

    check      every member is connected and supports the level; otherwise nothing changes
    prepare    every member locks older releases out of its data, and rejects them as peers
    switch     the new level is gossiped, and nodes begin to use the features that it allows

No older release ever gets a message or a value of the new level:

1. These are created only after the switch, which happens only after all members have replied.
2. A prepared node has no connection to an older release, even after a restart.
3. An older release that joined during the check is known to some member. That member names it in
   its reply, so it is asked too, and the switch does not happen.
4. A node that is new, or has an empty disk, prepares when it meets a prepared node, before it uses
   the connection. It therefore never admits an older release.
5. A node that prepares closes its connections to other regions, and a handshake between regions
   needs equal levels (`features/regions/messages/handshake.py`).

Every step can be repeated. If one is interrupted, the cluster keeps serving at its old feature
level.

A new cluster needs neither the check nor the preparation, because it has no data and no older
member to wait for. Its founder publishes the level before the first placement, and no node serves
without a placement.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence

from dynamo.core.cluster.gossip_records import LEVEL, GossipRecord
from dynamo.core.cluster.levels import (
    LEVEL_MIN,
    ReleaseInfo,
    describe_node_problems,
    describe_upgrade_blockers,
    level_gossip_record,
)
from dynamo.core.ids import NodeId, is_node_id
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.errors import DynamoError, LevelTooLow, OutcomeUnknown, StorageError
from dynamo.node.calls import Send, call_all
from dynamo.node.membership.cluster_view import GOSSIP_RECORDS_MAX, ClusterView
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.node.part import Handlers, Job, Part, immediate_handler
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.messages.membership import Heartbeat, LevelPrepared, PrepareLevel
from dynamo.storage.level_lock import FeatureLevelLock
from dynamo.version import VERSION

log = logging.getLogger(__name__)

CHECK_S_MAX = 2.0
PREPARE_S_MAX = 5.0
RETRY_S = 1.0


def own_release_info(level_lock: FeatureLevelLock, level_max: int) -> ReleaseInfo:
    """This node's release version and feature levels, as it states them in handshakes."""
    return ReleaseInfo(VERSION, level_max, level_lock.level)


class LevelUpgrader(Part):
    """Raises the cluster's feature level, and prepares this node when another raises it.

    Attributes:
        level_max: the highest feature level that this release supports.
        on_prepared: called when this node has prepared for a higher level, by locking older
            releases out of its data and connections.
    """

    def __init__(
        self,
        view: ClusterView,
        level_lock: FeatureLevelLock,
        send: Send,
        publisher: GossipRecordPublisher,
        instances: PeerProcessRegistry,
        *,
        level_max: int,
    ) -> None:
        self.level_max = level_max
        self.on_prepared: list[Callable[[], None]] = []
        self._view = view
        self._lock = level_lock
        self._instances = instances
        self._send = send
        self._publisher = publisher
        self._is_due = asyncio.Event()
        instances.on_enter.append(lambda program: self._follow(program.at))
        view.on_change.append(self._on_gossip_record)

    def handlers(self) -> Handlers:
        return {PrepareLevel: immediate_handler(self._on_prepare)}

    def jobs(self) -> Mapping[str, Job]:
        return {"level": self._retry_lock}

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "cluster_level", "current feature level of the cluster", lambda: self._view.level
            ),
            Gauge(
                "level_max",
                "highest feature level that this release supports",
                lambda: self.level_max,
            ),
        ]

    def own_release(self) -> ReleaseInfo:
        """This node's release version and feature levels."""
        return own_release_info(self._lock, self.level_max)

    def member_releases(self) -> dict[NodeId, ReleaseInfo | None]:
        """The release that each member runs, this one included; None if it is not connected."""
        known = {node: self._instances.release_of(node) for node in self._view.peers()}
        return dict(sorted({**known, self._view.me: self.own_release()}.items()))

    # -- the node that is asked to upgrade -------------------------------------------------------

    async def upgrade_blockers(self) -> dict[NodeId, str]:
        """The members that prevent an upgrade to the highest feature level, with the reasons."""
        requests = dict.fromkeys(sorted(self._view.peers()), Heartbeat())
        replies = await call_all(self._send, requests, CHECK_S_MAX)
        found = {}
        for node, program in self.member_releases().items():
            if program is None or isinstance(replies.get(node), DynamoError):
                found[node] = "is down"
            elif program.can < self.level_max:
                found[node] = f"runs version {program.version}"
        return found

    async def raise_cluster_level(self) -> None:
        """Raise the cluster to the highest feature level, unless it is already at that level.

        Raises:
            LevelTooLow: a member is down or too old; nothing has changed.
            OutcomeUnknown: some nodes are prepared. The level may be the old one.
        """
        if self._view.level >= self.level_max:
            return
        if obstacles := await self.upgrade_blockers():
            raise LevelTooLow(
                f"the cluster remains at level {self._view.level}:"
                f" {describe_upgrade_blockers(obstacles)}"
            )
        if failures := await self._prepare_all():
            raise OutcomeUnknown(
                f"the upgrade started but did not complete: {describe_node_problems(failures)}."
                f" The cluster is still serving at level {self._view.level}; run the upgrade again"
            )
        await self._publisher.publish(
            level_gossip_record(self.level_max), peers_max=GOSSIP_RECORDS_MAX
        )

    async def _prepare_all(self) -> dict[NodeId, str]:
        """Have all members, and any further ones that they know, lock out older releases.

        Returns the nodes that failed to do so, with the reasons.
        """
        view = self._view
        prepared = set[NodeId]()
        named = {view.me, *view.peers()}
        while waiting := sorted(node for node in named - prepared if not view.is_removed(node)):
            requests = dict.fromkeys(waiting, PrepareLevel(self.level_max))
            failures = {}
            for node, reply in (await call_all(self._send, requests, PREPARE_S_MAX)).items():
                if isinstance(reply, DynamoError):
                    failures[node] = f"failed to prepare ({reply})"
                else:
                    prepared.add(node)
                    named.update(NodeId(name) for name in reply.members if is_node_id(name))
            if failures:
                return failures
        return {}

    # -- a new cluster ---------------------------------------------------------------------------

    async def set_level_of_new_cluster(self) -> bool:
        """Give the cluster that this node is about to found the highest level that it can have.

        Absent seeds are not awaited. This node may therefore be a member of a cluster at a lower
        level that has lost its disk and is cut off. It cannot raise that cluster's level later,
        because the two reject each other (`core/cluster/peer_admission.py`).

        Returns:
            Whether the cluster may be founded now.
        """
        processes = self._instances.processes()
        if any(peer.statement and peer.statement.born_ms is not None for peer in processes):
            return False  # gossip is about to deliver the placement of that peer's cluster
        if all(peer.program.can >= self.level_max for peer in processes):
            try:
                self._prepare(self.level_max)
                if self._view.level < self.level_max:
                    await self._publisher.publish(
                        level_gossip_record(self.level_max), peers_max=GOSSIP_RECORDS_MAX
                    )
            except (StorageError, OutcomeUnknown) as error:
                log.warning("failed to store the feature level", extra={"reason": str(error)})
                return False
        return True

    # -- every node ------------------------------------------------------------------------------

    def _on_prepare(self, request: PrepareLevel) -> LevelPrepared:
        if request.level_wanted > self.level_max:
            raise LevelTooLow(f"{self._view.me} runs version {VERSION}")
        self._prepare(request.level_wanted)
        return LevelPrepared(sorted(self._view.peers()))

    def _on_gossip_record(self, record: GossipRecord) -> None:
        if record.name[:1] == LEVEL and self._view.level > LEVEL_MIN:
            log.info("cluster feature level set", extra={"cluster_level": self._view.level})
            self._follow(self._view.level)

    def _follow(self, level: int) -> None:
        """Lock out the releases that lack feature level `level`, as other nodes already have."""
        try:
            self._prepare(min(level, self.level_max))
        except StorageError as error:
            log.error(
                "failed to lock the data directory against older releases",
                extra={"reason": str(error)},
            )
            self._is_due.set()

    async def _retry_lock(self) -> None:
        await self._is_due.wait()
        self._is_due.clear()
        await asyncio.sleep(RETRY_S)
        self._follow(self._view.level)

    def _prepare(self, level: int) -> None:
        if level > self._lock.level:
            self._lock.raise_level(level)
            self._instances.disconnect_below_level(level)
            for prepared in self.on_prepared:
                prepared()

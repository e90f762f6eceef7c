"""The readiness check: whether load balancers and Sentinels should send clients to this node.

Two things count: what a node reaches, and how it compares with its peers.

*Quorums.* A node that is cut off from its peers is healthy, and fails every request. It knows that
from its heartbeats, so the answer costs no message. A node passes while it can meet the default
quorums for most keys. Asking for all keys would fail every node once two of five are down, and
could not tell the larger side of a split from the other. A node that reaches most storing nodes
passes if it can serve any key, since no other side can do better. A disconnected Redis client may
find no other node, so it is sent away only by a node that reaches fewer than half of the storing
nodes. If quorums count machines, so do these fractions.

*Handicaps.* A node that lags, is being rebuilt or has an expired certificate still serves. It
sends clients away only while a reachable storing peer has no such handicap, because all nodes can
have one at the same time.
"""

import enum
from collections.abc import Iterable
from functools import partial
from typing import Final

from dynamo.api.admin import AdminReports
from dynamo.core.buckets.property_settings import DATABASES, REDIS_TYPE
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Address, Bucket, NodeId, encode_bucket, type_prefix
from dynamo.core.reports.node_health import Quorums
from dynamo.core.reports.quorum_rules import count_served_partitions
from dynamo.errors import BadRequest, DynamoError, NotReady
from dynamo.node.node import Node
from dynamo.node.reports.single_flight import SingleFlight


class FrontEnd(enum.StrEnum):
    """A protocol of clients."""

    HTTP = "http"
    REDIS = "redis"


_BUCKET_TYPES: Final = {FrontEnd.HTTP: DEFAULT_BUCKET_TYPE, FrontEnd.REDIS: REDIS_TYPE}
"""For each front end, the bucket type whose properties give its default quorums."""

PEERS_S_MAX: Final = 0.5
"""How long a degraded node waits to hear whether its peers are ready, and caches their answers."""


def require_redis_databases(node: Node) -> None:
    """Check that the buckets of the type `redis` can be used as Redis databases.

    Raises:
        NotReady: the node has not joined yet.
        BadRequest: the cluster has its own bucket type `redis`, which is inactive or has sloppy
            quorums.
    """
    if not node.is_serving:
        raise NotReady("this node is starting or stopping")
    if not node.properties.is_built_in_type(REDIS_TYPE):
        own = node.properties.properties_of((REDIS_TYPE, b""))
        if own is None or own.sloppy_quorum:
            raise BadRequest(
                "this cluster has a user-defined bucket type named redis; to serve its buckets"
                " 0 to 15 to Redis clients, activate it and set sloppy_quorum to false"
            )


class ReadinessCheck:
    """Decides whether this node's HTTP or Redis port should get clients now, and if not, why.

    Attributes:
        on_withdrawal: callbacks that run when a node is dropped from `redis_nodes` because it is
            about to stop.
    """

    def __init__(self, node: Node, admin: AdminReports) -> None:
        self._view = node.view
        self.on_withdrawal = node.redis_addresses.on_withdrawal
        self._has_redis_port = bool(node.config.redis_port)
        self._redis_addresses = node.redis_addresses
        self._redis_addresses.is_ready = lambda: not admin.why_not_ready() and self._serves_redis()
        self.require_redis_databases = partial(require_redis_databases, node)
        self._admin = admin
        self._failed_checks: set[FrontEnd | None] = set()
        self._reports = node.reports.report_requests
        self._reports.offers["readiness"] = lambda _: [
            front_end for front_end in FrontEnd if not self.why_not_ready(front_end)
        ]
        self._served_by_peers = SingleFlight(
            self._ask_peers, PEERS_S_MAX, node.reports.cluster_state_cache_key
        )

    async def require_ready(self, front_end: FrontEnd | None) -> None:
        """Raise `NotReady` if clients should use other nodes.

        Without a `front_end`, quorums are not checked. A node that lags, is being rebuilt or has
        an expired certificate is then never ready, even if no other node is: a rolling restart must
        wait for a rebuild.
        """
        reason = self.why_not_ready(front_end)
        if reason and (
            front_end is None
            or self._why_not_served(front_end)
            or front_end in await self._served_by_peers.get()
        ):
            self._failed_checks.add(front_end)
            raise NotReady(reason)
        self._failed_checks.discard(front_end)

    def is_failing_check(self, front_end: FrontEnd) -> bool:
        """Whether the last check failed, and the node is still not ready.

        Without a load balancer there are no checks, and clients gain nothing by reconnecting.
        """
        return front_end in self._failed_checks and bool(self.why_not_ready(front_end))

    def why_not_ready(self, front_end: FrontEnd | None = None) -> str:
        """Why clients should prefer other nodes, or "" if they need not.

        Whether this node can meet the default quorums is checked only if a `front_end` is given.
        """
        return self._admin.why_not_ready() or (self._why_not_served(front_end) if front_end else "")

    async def _ask_peers(self) -> set[str]:
        """The front ends (HTTP, Redis) for which at least one reachable storing peer is ready.

        A peer that does not answer is taken to be ready for all.
        """
        verdicts = await self._reports.collect_reports(
            "readiness", list[str], timeout_s=PEERS_S_MAX
        )
        peers = self._view.reachable_storage_nodes() - {self._view.me}
        return {
            front_end
            for node, ready_for in verdicts.items()
            if node in peers
            for front_end in (FrontEnd if ready_for is None else ready_for)
        }

    def _serves_redis(self) -> bool:
        return not self._why_not_served(FrontEnd.REDIS, with_quorums=self.is_in_minority())

    def is_in_minority(self) -> bool:
        """Whether this node reaches less than half of the storing nodes."""
        return self._share_in_reach() < 1 / 2

    def _share_in_reach(self) -> float:
        """The fraction of the storing nodes that this node reaches."""
        view = self._view
        storing = {view.me, *view.peers()}.intersection(view.ring.nodes)
        return view.ring.units.share_of(view.reachable, storing)

    def _why_not_served(self, front_end: FrontEnd, *, with_quorums: bool = True) -> str:
        if reason := self._admin.why_not_serving():
            return reason
        try:
            if front_end is FrontEnd.REDIS:
                if not self._has_redis_port:
                    return "redis_port is not configured on this node"
                self.require_redis_databases()
            return (
                self._lack_of_quorum(Bucket(_BUCKET_TYPES[front_end], b"")) if with_quorums else ""
            )
        except DynamoError as error:  # for example, a default quorum is larger than n_val
            return str(error)

    def redis_nodes(self) -> dict[NodeId, Address]:
        """The nodes that should get Redis clients, and where clients reach them.

        If no node is fully ready but this one can still serve, the result has only this node.
        """
        addresses = self._redis_addresses
        avoided = self._view.lagging_nodes_to_avoid()
        ready = {
            node: at for node, at in addresses.ready_addresses().items() if node not in avoided
        }
        if not ready and addresses.own and self._serves_redis():
            return {self._view.me: addresses.own}
        return ready

    def databases_to_redirect(self) -> set[Bucket]:
        """The Redis databases whose clients should switch to another node.

        That is all of them if this node lags and another is ready. Otherwise it is those of
        `databases_without_quorum`.
        """
        me = self._view.me
        if me in self._view.lagging_nodes_to_avoid() and self.redis_nodes().keys() - {me}:
            return set(DATABASES)
        return self.databases_without_quorum()

    def databases_without_quorum(self, among: Iterable[Bucket] = DATABASES) -> set[Bucket]:
        """The databases whose clients should leave, because this node reaches too few peers."""
        if not self.is_in_minority():
            return set()
        try:
            self.require_redis_databases()
            return set(filter(self._lack_of_quorum, among))
        except DynamoError:  # keep the clients connected, since their commands report this error
            return set()

    def _lack_of_quorum(self, bucket: Bucket) -> str:
        """Why this node cannot meet the quorums for enough keys of a bucket, or "" if it can.

        A bucket with an empty name stands for its whole type.
        """
        view = self._view
        properties = view.properties.properties_of(bucket)
        prefix = encode_bucket(bucket) if bucket.bucket else type_prefix(bucket.bucket_type)
        assert properties is not None, "the type of a usable front end is active"
        served = count_served_partitions(
            view.ring,
            view.replica_count_overrides.override_for(prefix, properties.n_val),
            Quorums(properties.read_quorum(), properties.write_quorum()),
            frozenset(view.reachable),
        )
        if 2 * served > view.ring.partitions or (served and self._share_in_reach() > 1 / 2):
            return ""
        unit = "; quorums count machines" if view.ring.units.are_machines else ""
        return (
            f"the node can reach {len(view.reachable) - 1} of its {len(view.peers())} peers, which"
            f" meets the default quorums for {served} of {view.ring.partitions} partitions{unit}"
        )

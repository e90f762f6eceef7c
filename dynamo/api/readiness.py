"""The readiness check: whether load balancers and Sentinels should send clients to this node.

A node that is cut off from its peers is healthy, and fails every request. It knows that from its
heartbeats, so the answer costs no message.

A node passes while it can meet the default quorums for most keys. Asking for all keys would fail
every node once two of five are down, and could not tell the larger side of a split from the other.

A load balancer can fall back to nodes that fail the check, but a disconnected Redis client may find
no other node. So a node disconnects Redis clients only if it also reaches fewer than half of the
members.
"""

import enum
from collections.abc import Callable, Iterable
from typing import Final

from dynamo.api.databases import DATABASES, Databases
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Address, Bucket, NodeId, encode_bucket, type_prefix
from dynamo.core.reports.quorum_rules import partitions_served
from dynamo.core.reports.vitals import Quorums
from dynamo.errors import DynamoError
from dynamo.node.node import Node


class FrontEnd(enum.StrEnum):
    """A protocol of clients."""

    HTTP = "http"
    REDIS = "redis"


_BUCKET_TYPES: Final = {FrontEnd.HTTP: DEFAULT_BUCKET_TYPE, FrontEnd.REDIS: REDIS_TYPE}
"""For each front end, the bucket type whose properties give its default quorums."""


class Readiness:
    """Decides whether this node's HTTP or Redis port should get clients now, and if not, why.

    Attributes:
        on_withdrawal: callbacks that run when a node is dropped from `redis_nodes` because it is
            about to stop.
    """

    def __init__(self, node: Node, databases: Databases, unready: Callable[[], str]) -> None:
        """`unready` returns why the node itself is not ready, regardless of its peers, or ""."""
        self._view = node.view
        self.on_withdrawal = node.redis_addresses.on_withdrawal
        self._has_redis_port = bool(node.config.redis_port)
        self._redis_addresses = node.redis_addresses
        self._redis_addresses.is_ready = self._takes_redis_clients
        self._databases = databases
        self._why_node_not_ready = unready

    def why_not_ready(self, front_end: FrontEnd | None = None) -> str:
        """Why clients should use other nodes, or "". Quorums count only with a `front_end`."""
        return self._front_end_obstacle(front_end, with_quorums=True)

    def _takes_redis_clients(self) -> bool:
        return not self._front_end_obstacle(FrontEnd.REDIS, with_quorums=self._is_in_minority())

    def _is_in_minority(self) -> bool:
        return 2 * len(self._view.reachable) < len(self._view.peers()) + 1

    def _front_end_obstacle(self, front_end: FrontEnd | None, *, with_quorums: bool) -> str:
        if (reason := self._why_node_not_ready()) or front_end is None:
            return reason
        try:
            if front_end is FrontEnd.REDIS:
                if not self._has_redis_port:
                    return "the node has no redis_port"
                self._databases.require_usable()
            return (
                self._lack_of_quorum(Bucket(_BUCKET_TYPES[front_end], b"")) if with_quorums else ""
            )
        except DynamoError as error:  # for example, a default quorum is larger than n_val
            return str(error)

    def redis_nodes(self) -> dict[NodeId, Address]:
        """The nodes that should get Redis clients, and where clients reach them."""
        ready = self._redis_addresses.ready()
        return {node: at for node, at in ready.items() if node not in self._view.lagging}

    def databases_to_leave(self) -> set[Bucket]:
        """The Redis databases whose clients should switch nodes: this one lags or has no quorum."""
        if self._view.me in self._view.lagging and self.redis_nodes():
            return set(DATABASES)
        return self.databases_without_quorum()

    def databases_without_quorum(self, among: Iterable[Bucket] = DATABASES) -> set[Bucket]:
        """The databases whose clients should leave, because this node reaches too few peers."""
        if not self._is_in_minority():
            return set()
        try:
            self._databases.require_usable()
            return set(filter(self._lack_of_quorum, among))
        except DynamoError:  # keep the clients connected, since their commands report this error
            return set()

    def _lack_of_quorum(self, bucket: Bucket) -> str:
        """Why most keys of a bucket lack a quorum, or "". An empty name means the whole type."""
        view = self._view
        properties = view.properties.of(bucket)
        prefix = encode_bucket(bucket) if bucket.bucket else type_prefix(bucket.bucket_type)
        assert properties is not None, "the type of a usable front end is active"
        served = partitions_served(
            view.ring,
            view.overrides.of(prefix, properties.n_val),
            Quorums(properties.read_quorum(), properties.write_quorum()),
            frozenset(view.reachable),
        )
        if 2 * served > view.ring.partitions:
            return ""
        return (
            f"the node reaches {len(view.reachable) - 1} of its {len(view.peers())} peers, which"
            f" meets the default quorums for {served} of {view.ring.partitions} partitions"
        )

"""Whether clients of a door should be sent to this node: what a load balancer asks.

A node that is cut off from its peers is healthy, and fails every request. It knows that from its
heartbeats, so the answer costs no message.

A node passes while it can meet the default quorums for most keys. Asking for all keys would fail
every node once two of five are down, and could not tell the larger side of a split from the other.
"""

import enum
from collections.abc import Callable
from typing import Final

from dynamo.api.databases import Databases
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, type_prefix
from dynamo.core.reports.quorum_rules import partitions_served
from dynamo.core.reports.vitals import Quorums
from dynamo.errors import DynamoError
from dynamo.node.node import Node


class Door(enum.StrEnum):
    """A protocol of clients."""

    HTTP = "http"
    REDIS = "redis"


_BUCKET_TYPES: Final = {Door.HTTP: DEFAULT_BUCKET_TYPE, Door.REDIS: REDIS_TYPE}
"""The type whose properties are the default quorums of a door."""


class Readiness:
    """Tells why a door of this node should get no clients now."""

    def __init__(self, node: Node, databases: Databases, unready: Callable[[], str]) -> None:
        """`unready` gives the reason that lies with this node alone, or ""."""
        self._view = node.view
        self._has_redis_port = bool(node.config.redis_port)
        self._databases = databases
        self._unready = unready

    def obstacle(self, door: Door | None = None) -> str:
        """Why clients of `door` should use other nodes, or "". Without one, quorums are ignored."""
        if (reason := self._unready()) or door is None:
            return reason
        try:
            if door is Door.REDIS:
                if not self._has_redis_port:
                    return "the node has no redis_port"
                self._databases.require_usable()
            return self._lack_of_quorum(_BUCKET_TYPES[door])
        except DynamoError as error:  # also a default quorum above n_val
            return str(error)

    def _lack_of_quorum(self, bucket_type: bytes) -> str:
        view = self._view
        properties = view.properties.of(Bucket(bucket_type, b""))
        assert properties is not None, "the type of a usable door is active"
        served = partitions_served(
            view.ring,
            view.overrides.of(type_prefix(bucket_type), properties.n_val),
            Quorums(properties.read_quorum(), properties.write_quorum()),
            frozenset(view.reachable),
        )
        if 2 * served > view.ring.partitions:
            return ""
        return (
            f"the node reaches {len(view.reachable) - 1} of its {len(view.peers())} peers, which"
            f" meets the default quorums for {served} of {view.ring.partitions} partitions"
        )

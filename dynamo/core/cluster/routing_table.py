"""The routing table that clients fetch from `/admin/placement` to choose a node for each key.

The table is only advisory. Any node can serve any key, so a stale table merely costs a forwarded
request.
"""

from collections.abc import Mapping, Sequence

import msgspec

from dynamo.core.cluster.ring import Ring, check_partitions
from dynamo.errors import CodecError, ConfigError


class RoutingTable(msgspec.Struct, frozen=True, kw_only=True):
    """One epoch of the placement.

    Attributes:
        node: the node that answered.
        epoch: the number of the placement.
        replicas: for each partition the nodes that serve it. A bucket with fewer replicas uses the
            first ones, so the very first is a primary in every bucket.
        moving: the number of partitions that are being copied to other nodes.
        members: `host:port` for clients, of each member that was not removed.
    """

    node: str
    epoch: int
    replicas: Sequence[Sequence[str]]
    moving: int
    members: Mapping[str, str]

    def replicas_of(self, encoded_key: bytes) -> Sequence[str]:
        """The nodes that serve a key."""
        return self.replicas[Ring(len(self.replicas)).partition_of(encoded_key)]


def decode_routing_table(document: object) -> RoutingTable:
    """Parse a routing table from a JSON document.

    Raises:
        CodecError: it is malformed.
    """
    try:
        table = msgspec.convert(document, RoutingTable)
        check_partitions(len(table.replicas))
    except (msgspec.ValidationError, ConfigError) as error:
        raise CodecError(f"not a placement: {error}") from error
    return table

"""The routing table that clients fetch from `/admin/placement` to choose a node for each key.

The table is only advisory. Any node can serve any key, so a stale table merely costs a forwarded
request.
"""

from collections.abc import Mapping, Sequence
from functools import cached_property, lru_cache
from urllib.parse import unquote_to_bytes

import msgspec

from dynamo.core.cluster.ring import Ring, check_partitions
from dynamo.core.ids import decode_key
from dynamo.errors import CodecError, ConfigError


class RoutingTable(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The assignment of ring partitions to nodes in one placement epoch.

    Attributes:
        node: The responding node.
        epoch: The placement's version number.
        replicas: The nodes that serve each partition. A bucket with fewer replicas uses the start
            of each list, so the first node is a primary for every bucket.
        moving: The number of partitions that are being transferred to other nodes.
        members: The client address (`host:port`) of each member, excluding removed members.
        group_separators: The separator of each grouped bucket type. Names and separators are
            percent-encoded. They can change without a new epoch.
    """

    node: str
    epoch: int
    replicas: Sequence[Sequence[str]]
    moving: int
    members: Mapping[str, str]
    group_separators: Mapping[str, str] = {}

    @cached_property
    def separators(self) -> dict[bytes, bytes]:
        """`group_separators`, decoded."""
        items = self.group_separators.items()
        return {unquote_to_bytes(name): unquote_to_bytes(text) for name, text in items if text}

    def group_of(self, encoded_key: bytes) -> bytes | None:
        """The group of an untagged key; None if its bucket type has no separator."""
        separator = self.separators.get(encoded_key[1 : 1 + encoded_key[0]])
        return separator and decode_key(encoded_key).key.partition(separator)[0]

    def replicas_of_group(self, group: bytes) -> Sequence[str]:
        """The nodes that serve all keys of a group."""
        return self.replicas[_empty_ring(len(self.replicas)).partition_of_group(group)]

    def replicas_of(self, encoded_key: bytes) -> Sequence[str]:
        """The nodes that serve a key."""
        if self.group_separators and (group := self.group_of(encoded_key)) is not None:
            return self.replicas_of_group(group)
        return self.replicas[_empty_ring(len(self.replicas)).partition_of(encoded_key)]


@lru_cache(maxsize=8)
def _empty_ring(partitions: int) -> Ring:
    return Ring(partitions)


def decode_routing_table(document: object) -> RoutingTable:
    """Parse a routing table from a JSON document.

    Raises:
        CodecError: it is malformed.
    """
    try:
        table = msgspec.convert(document, RoutingTable)
        check_partitions(len(table.replicas))
    except (msgspec.ValidationError, ConfigError) as error:
        raise CodecError(f"invalid placement: {error}") from error
    return table

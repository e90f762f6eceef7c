"""Cluster membership: one record per node, and the rule that decides between two versions.

A node writes its own record and increments the incarnation with every change. The exception is
removal, which an operator can request through any node. A removal takes precedence over all other
records of the removed node, older or newer, so a node that was removed while offline cannot rejoin
automatically. Becoming unreachable does not change a record (Dynamo 4.8.1: joining and leaving are
explicit).

    JOINING --(taken in)--> MEMBER --(operator)--> LEAVING --(data moved)--> REMOVED

State, weight and zone mirror the placement (`placement.py`), which alone determines where keys are
stored. Records omit the machine, and a gateway's record has weight 1.
"""

import enum
from dataclasses import dataclass, replace
from typing import Annotated

import msgpack
import msgspec

from dynamo.core.cluster.gossip_records import MEMBER, GossipRecord
from dynamo.core.cluster.lineage import START_BYTES
from dynamo.core.ids import Address, NodeId, is_node_id
from dynamo.errors import CodecError

TOKENS_MAX = 65536
INCARNATION_MAX = 2**48 - 1

INCARNATION_HEARD_MAX = 2**47
"""The highest incarnation (version number) accepted in a member record relayed by another node.

This leaves room for the record's owner to publish a higher incarnation.
"""


class MemberState(enum.IntEnum):
    """The state of a node in its cluster. The numbers are used on the wire and on disk."""

    JOINING = 1
    """Known, but without partitions yet."""

    MEMBER = 2
    """Holds a share of the partitions."""

    LEAVING = 3
    """Still holds its partitions while it transfers them to other nodes."""

    REMOVED = 4
    """No longer a member; other nodes do not contact it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberRecord:
    """The record of one node, known to all nodes.

    Attributes:
        incarnation: incremented on every change and every start.
        rpc: the address that peers connect to, unless their `peer_addresses` override it.
        http: the address that clients connect to.
        weight: its share of the load, relative to other nodes.
        zone: nodes in the same zone may fail together, so replicas are spread over zones. "" if
            unset.
        tokens: its positions on the ring, if it joined in data format 4 or earlier
            (`token_ring.py`).
        start: identifies the last process start on its data directory (`core/cluster/lineage.py`);
            empty if unknown.
    """

    node_id: NodeId
    incarnation: int
    state: MemberState
    rpc: Address
    http: Address
    weight: int
    zone: str
    tokens: tuple[int, ...]
    start: bytes = b""

    def to_gossip_record(self) -> GossipRecord:
        """Encode the record for gossip. A removal's version is above those of all other states."""
        body: bytes = msgpack.packb(
            [
                self.incarnation,
                self.state,
                self.rpc,
                self.http,
                self.weight,
                self.zone,
                self.tokens,
                self.start,
            ]
        )
        return GossipRecord(
            member_gossip_record_name(self.node_id), _version(self.incarnation, self.state), body
        )

    def as_removed(self) -> "MemberRecord":
        """The record after an operator removed this node."""
        return replace(self, state=MemberState.REMOVED)


def member_gossip_record_name(node_id: NodeId) -> bytes:
    """The name of the gossip record that holds the record of `node_id`."""
    return MEMBER + node_id.encode()


def _version(incarnation: int, state: MemberState) -> bytes:
    return bytes([state is MemberState.REMOVED]) + incarnation.to_bytes(6, "big")


def can_be_superseded(gossip_record: GossipRecord) -> bool:
    """Whether a record's incarnation is low enough to be raised later, or it is a removal."""
    return gossip_record.version < _version(INCARNATION_HEARD_MAX, MemberState.MEMBER) or (
        gossip_record.version >= _version(0, MemberState.REMOVED)
    )


_Port = Annotated[int, msgspec.Meta(ge=0, le=65535)]
_Token = Annotated[int, msgspec.Meta(ge=0)]


class _PackedMember(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A member record in msgpack. Records of data format 2 lack the field `start`."""

    incarnation: Annotated[int, msgspec.Meta(ge=1, le=INCARNATION_MAX)]
    state: MemberState
    rpc: tuple[str, _Port]
    http: tuple[str, _Port]
    weight: Annotated[int, msgspec.Meta(ge=1, le=1000)]
    zone: str
    tokens: Annotated[tuple[_Token, ...], msgspec.Meta(max_length=TOKENS_MAX)]
    start: Annotated[bytes, msgspec.Meta(max_length=START_BYTES)] = b""


def decode_member(gossip_record: GossipRecord) -> MemberRecord:
    """The record in a gossip record whose name begins with `MEMBER`.

    Raises:
        CodecError: malformed, above the limits, or the version does not match the body.
    """
    try:
        node_id = gossip_record.name[1:].decode("ascii")
        body = msgspec.msgpack.decode(gossip_record.body, type=_PackedMember)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise CodecError(f"invalid member record: {error}") from error
    if not is_node_id(node_id) or gossip_record.version != _version(body.incarnation, body.state):
        raise CodecError(f"member record for {node_id!r} has an invalid name or version")
    fields = msgspec.structs.asdict(body)
    fields.update(node_id=node_id, rpc=Address(*body.rpc), http=Address(*body.http))
    return MemberRecord(**fields)


class Membership:
    """The records of all nodes that this node knows.

    Attributes:
        removed: the removed nodes. The sender of every peer request is checked against this set.
    """

    def __init__(self) -> None:
        self._records: dict[NodeId, MemberRecord] = {}
        self.removed: set[NodeId] = set()

    def apply(self, record: MemberRecord) -> None:
        """Store a member record that has just changed in the gossiped metadata."""
        self._records[record.node_id] = record
        if record.state is MemberState.REMOVED:
            self.removed.add(record.node_id)
        else:
            self.removed.discard(record.node_id)

    def get(self, node_id: NodeId) -> MemberRecord | None:
        """The record of one node."""
        return self._records.get(node_id)

    def all_members(self) -> list[MemberRecord]:
        """All records, including removed nodes, sorted by node id."""
        return [self._records[node_id] for node_id in sorted(self._records)]

    def present_members(self) -> list[MemberRecord]:
        """The records of nodes that are not removed, sorted by node id."""
        return [record for record in self.all_members() if record.state is not MemberState.REMOVED]

    def partition_holders(self) -> list[MemberRecord]:
        """The records of nodes that hold partitions, sorted by node id."""
        return [
            record
            for record in self.present_members()
            if record.state in (MemberState.MEMBER, MemberState.LEAVING)
        ]

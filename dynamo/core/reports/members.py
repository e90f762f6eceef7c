"""Reports of the members, and of where partitions and keys live, as one node knows it."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Annotated, Literal

from msgspec import Meta, Struct

from dynamo.core.cluster.membership import MemberState
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import NodeId
from dynamo.core.reports.fields import Amount, OpinionName, Whole

_STATES = {"enum": [state.name.lower() for state in MemberState]}


class Member(Struct, frozen=True, kw_only=True):
    """One member, as the asked node sees it.

    Attributes:
        incarnation: rises with each change of its record.
        rpc: where its peers reach it.
        http: where it serves HTTP.
        zone: replicas of a key are spread over zones.
        machine: the machine that the node shares with other nodes; empty if it shares none.
        weight: its share of the data, relative to the weights of others.
        tokens: the number of partitions whose first primary it is.
        phi: how certain the asked node is that it is down (phi-accrual).
        duplicate: where a second process runs under the same node_id.
    """

    node: NodeId
    state: Annotated[str, Meta(extra_json_schema=_STATES)]
    incarnation: Whole = 0
    rpc: str
    http: str
    zone: str
    machine: str = ""
    weight: Whole = 1
    tokens: Whole
    opinion: OpinionName
    phi: Amount = 0
    duplicate: str | None = None


class MemberList(Struct, frozen=True, kw_only=True):
    """The members of the cluster, also those that were removed.

    Attributes:
        node: the asked node.
        level: the cluster's feature level; null if the node runs version 0.1.0.
    """

    node: NodeId
    cluster: str
    level: int | None = None
    members: Sequence[Member]

    @property
    def present_members(self) -> list[Member]:
        """The members that are not removed."""
        return [member for member in self.members if member.state != "removed"]


class NodeLoad(Struct, frozen=True, kw_only=True):
    """How many partitions one node holds.

    Attributes:
        partitions: the number of partitions whose first primary is this node.
        replicas: the number of partitions that have this node as a primary.
    """

    partitions: Whole
    replicas: Whole


class RingTable(Struct, frozen=True, kw_only=True):
    """The owner of each partition.

    Attributes:
        n_val: the number of replicas that `loads` is for.
        owners: the first primary of each partition.
    """

    partitions: Whole
    n_val: Whole
    owners: Sequence[NodeId]
    loads: Mapping[NodeId, NodeLoad]


class PreferenceListNode(Struct, frozen=True, kw_only=True):
    """A node in a preference list.

    Attributes:
        http: where it serves HTTP.
        opinion: whether the asked node sees it as up, suspect or down.
    """

    node: NodeId
    http: str | None
    opinion: OpinionName


class KeyLocation(Struct, frozen=True, kw_only=True):
    """Where a key lives.

    Attributes:
        primaries: the nodes that hold it, in order.
        stand_ins: the nodes that replace unreachable primaries, in order.
        coordinator: the node that now orders the key's commands; null if none does, and outside of
            Redis databases.
        term: that node's term, which rises with each new coordinator of the partition.
    """

    partition: Whole
    n_val: Whole = 0
    primaries: Sequence[PreferenceListNode]
    stand_ins: Sequence[PreferenceListNode]
    coordinator: NodeId | None = None
    term: Whole = 0


class CallerRights(Struct, frozen=True, kw_only=True):
    """What the caller may do.

    Attributes:
        authentication: `none` if whoever reaches the port may do everything but manage users.
        may_read: whether the caller may read the keys of at least one bucket.
        may_write: whether the caller may write the keys of at least one bucket.
    """

    authentication: Literal["none", "basic"] = "none"
    may_read: bool = True
    may_write: bool = True


def ring_table_of(ring: Ring, n: int) -> RingTable:
    """Report each partition's first primary, and each node's partition counts for `n_val` n."""
    owners = ring.owners()
    owned = Counter(owners)
    loads = {
        node: NodeLoad(partitions=owned[node], replicas=replicas)
        for node, replicas in ring.partition_counts(n).items()
    }
    return RingTable(partitions=ring.partitions, n_val=n, owners=owners, loads=loads)

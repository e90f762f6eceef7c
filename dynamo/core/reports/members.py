"""Reports of the members, and of where partitions and keys live, as one node knows it."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Annotated, Literal

from msgspec import Meta, Struct

from dynamo.core.cluster.membership import MemberState
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import NodeId
from dynamo.core.reports.fields import Amount, PeerStatusName, Whole
from dynamo.core.users.permissions import Grant

_STATES = {"enum": [state.name.lower() for state in MemberState]}


class Member(Struct, frozen=True, kw_only=True):
    """A cluster member, as seen by the responding node.

    Attributes:
        incarnation: A number that increases whenever the member's record changes.
        rpc: The address to which other nodes connect.
        http: The member's HTTP address.
        zone: The member's zone. A key's replicas are spread across zones.
        machine: The machine that the member shares with other nodes, or empty if it does not share
            one.
        weight: The member's share of the data, relative to the other members' weights.
        tokens: The number of partitions for which the member is the first primary.
        phi: The phi accrual failure detector's suspicion level. The higher it is, the more likely
            the member is down.
        duplicate: The address of a second process that uses the same `node_id`, if any.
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
    opinion: PeerStatusName
    phi: Amount = 0
    duplicate: str | None = None


class StartupWait(Struct, frozen=True, kw_only=True):
    """What a starting node is waiting for.

    Attributes:
        nodes: The awaited nodes. A seed without a node ID is listed by its address.
        sentence: A description of the wait.
        to_do: The recommended action.
    """

    nodes: Sequence[str]
    sentence: str
    to_do: str


class MemberList(Struct, frozen=True, kw_only=True):
    """The members of the cluster, including removed members.

    Attributes:
        node: The responding node.
        level: The cluster's feature level.
        startup_wait: What the responding node is waiting for before it can join its cluster. Null
            if it is not waiting.
    """

    node: NodeId
    cluster: str
    level: int
    members: Sequence[Member]
    startup_wait: StartupWait | None = None

    @property
    def present_members(self) -> list[Member]:
        """The members that are not removed."""
        return [member for member in self.members if member.state != "removed"]


class NodeLoad(Struct, frozen=True, kw_only=True):
    """The number of partitions assigned to a node.

    Attributes:
        partitions: The number of partitions for which the node is the first primary.
        replicas: The number of partitions for which the node is one of the primaries.
    """

    partitions: Whole
    replicas: Whole


class RingTable(Struct, frozen=True, kw_only=True):
    """The owner of each ring partition.

    Attributes:
        n_val: The replica count used to calculate `loads`.
        owners: The first primary of each partition.
    """

    partitions: Whole
    n_val: Whole
    owners: Sequence[NodeId]
    loads: Mapping[NodeId, NodeLoad]


class PreferenceListNode(Struct, frozen=True, kw_only=True):
    """A node in a preference list.

    Attributes:
        http: The node's HTTP address.
        opinion: The node's status, as seen by the responding node.
    """

    node: NodeId
    http: str | None
    opinion: PeerStatusName


class KeyLocation(Struct, frozen=True, kw_only=True):
    """The partition and the nodes that store a key.

    Attributes:
        primaries: The key's primaries, in order.
        stand_ins: The nodes that are standing in for unreachable primaries, in order.
        coordinator: The node that currently orders the key's commands. It is null if there is no
            such node, or the key is not in a Redis database.
        term: The coordinator's term, which increases whenever the partition gets a new coordinator.
        group: The key's group, or null if its type has no `group_separator`.
    """

    partition: Whole
    n_val: Whole = 0
    primaries: Sequence[PreferenceListNode]
    stand_ins: Sequence[PreferenceListNode]
    coordinator: NodeId | None = None
    term: Whole = 0
    group: str | None = None


class CallerRights(Struct, frozen=True, kw_only=True):
    """The caller's permissions.

    Attributes:
        authentication: The authentication scheme. With `none`, anyone who can connect is permitted
            to do everything except manage users.
        may_read: Whether the caller is permitted to read keys in at least one bucket.
        may_write: Whether the caller is permitted to write keys in at least one bucket.
        may_list_all_keys: Whether the caller can list the keys of every bucket without a rejection
            or, with `logins = "trial"`, a warning about its grants.
        grants: The caller's own grants, or null if its requests are not restricted.
    """

    authentication: Literal["none", "basic"] = "none"
    may_read: bool = True
    may_write: bool = True
    may_list_all_keys: bool = False
    grants: Sequence[Grant] | None = None


def ring_table_of(ring: Ring, n: int) -> RingTable:
    """Report each partition's first primary, and each node's partition counts for `n_val` n."""
    owners = ring.owners()
    owned = Counter(owners)
    loads = {
        node: NodeLoad(partitions=owned[node], replicas=replicas)
        for node, replicas in ring.partition_counts(n).items()
    }
    return RingTable(partitions=ring.partitions, n_val=n, owners=owners, loads=loads)

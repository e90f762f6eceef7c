"""The placement: which nodes hold each partition, and how it changes without losing consistency.

For example, with N=3 and R=W=2, a partition moves from node C to node D:

    epoch 1   A B C             a request needs two of A B C
    epoch 2   A B C -> A B D    two of A B C and two of A B D, while D copies
    epoch 3   A B D             two of A B D; C drops its copy

A partition normally has one *replica set*. While it moves, it has two: the old set O, which serves
requests, and the new set M, which copies the data. Successive placements are numbered by *epoch*. A
majority of the nodes that serve in one epoch decides the next (`core/rebalancing/paxos.py`), which
gives a single history without a master. A partition that is queued for a later wave
(`core/rebalancing/waves.py`) has only O until that wave begins.

The rule
========
1. Joint quorum. While a partition moves, a write needs W replicas of O and W of M, and a read needs
   R of O and R of M (`core/quorums/requirements.py`).
2. Same epoch. Every request carries the coordinator's epoch. A replica rejects the request if it
   knows a later epoch in which the partition's replica sets changed. A replica that is behind first
   learns the epoch and stores it on disk. A rejected request is sent to all nodes again
   (`node/peers/epochs.py`).
3. Compare, then switch. M serves alone only after each of its nodes has been compared with each
   node of O, with both aware of the rebalance, and has received the data that it lacked
   (`node/streaming/new_replicas.py`).

Why no read misses an acknowledged write, if R + W > N
======================================================
A partition's replica sets pass through the stages {O}, {O, M}, {M}, {M, M'}, ..., and adjacent
stages share a set. Suppose that a write is acknowledged at stage a, and that a read begins
afterwards and ends at stage b.

* a and b are equal or adjacent: both requests had a quorum of the shared set, so some replica
  stored the write before it replied to the read. A replica that has dropped its copy knows a later
  epoch, and rejects the read.
* b is later, and O was dropped in between: before M was decided, every node of O knew of the
  rebalance, and from then on rejected writes at stage {O}. The write was therefore accepted
  earlier. A node lists its keys for M only after all earlier commits
  (`node/streaming/partition_inventory.py`), so every node of M has the write.
* a is later, and O was dropped in between: every node of O knew of the rebalance before the read
  began, and rejects reads at stage {O}, so the read cannot end at b.
"""

import enum
import struct
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from typing import Annotated, Final, NamedTuple

import msgspec

from dynamo.core.cluster.gossip_records import PLACEMENT, GossipRecord
from dynamo.core.cluster.replica_counts import Counts, ReplicaCount
from dynamo.core.cluster.zones import FailureDomains, failure_domains_of
from dynamo.core.ids import NodeId, is_node_id
from dynamo.core.quorums.quorum import N_MAX
from dynamo.errors import CodecError

NAME: Final = PLACEMENT + b"ing"
"""The name of the gossip record that holds the placement."""

EPOCH_MAX: Final = 2**47
WEIGHT_MAX: Final = 1000
ZONE_CHARS_MAX: Final = 64


COUNTED: Final = msgspec.Meta(max_length=2**16)
"""The length limit for decoded lists. No cluster has more partitions, members or settings."""

_BORN_MS_MAX: Final = 2**63

_VERSION: Final = struct.Struct(">?QQ")

Replicas = tuple[NodeId, ...]
"""The nodes that hold a partition; the first one owns it."""


class PlacementRole(enum.IntEnum):
    """A member's role in the placement. The numbers are used on the wire and on disk."""

    STAYS = 1
    """The member holds, or will get, its share of the partitions."""

    WAITS = 2
    """The member is not assigned partitions until an operator admits it."""

    LEAVES = 3
    """The member is handing over its partitions."""

    GONE = 4
    """The member is dead or has left. No operation waits for it."""


class QuorumUnit(enum.IntEnum):
    """What R, W and DW count. The numbers are used on the wire and on disk."""

    NODE = 0

    MACHINE_PENDING = 1
    """Requests count machines, but an earlier write may still have all its copies on one."""

    MACHINE = 2
    """Requests count machines, and rules about acknowledged writes may do so too."""


class PlacementMember(NamedTuple):
    """A member's entry in the placement.

    Attributes:
        weight: its share of the load relative to others; 0 for a gateway, which holds nothing.
        zone: nodes in the same zone may fail together.
        voter: identifies the disk that holds its Paxos votes (`node/placement/voter.py`); b"" if
            unknown.
        state: whether the member stays, waits, leaves or is gone.
        machine: nodes on the same machine fail together (`zones.py`).
    """

    weight: Annotated[int, msgspec.Meta(ge=0, le=WEIGHT_MAX)] = 1
    zone: str = ""
    voter: Annotated[bytes, msgspec.Meta(max_length=16)] = b""
    state: PlacementRole = PlacementRole.STAYS
    machine: Annotated[str, msgspec.Meta(max_length=64)] = ""

    @property
    def takes_partitions(self) -> bool:
        """Whether partitions are assigned to this member."""
        return self.state is PlacementRole.STAYS and self.weight > 0

    def msgpack_fields(self) -> tuple[object, ...]:
        """The fields for msgpack. An empty `machine` is omitted, as in stored placements."""
        return self if self.machine else self[:-1]


@dataclass(frozen=True, kw_only=True, eq=False)
class Placement:
    """Which nodes hold each partition in one epoch.

    `core/rebalancing/transitions.py` derives the next placement.

    Attributes:
        epoch: the placement's sequence number, starting at 1.
        members: the members by id, including every node that the other fields refer to.
        replicas: for each partition the nodes that serve it. A bucket with n replicas uses the
            first n of them.
        targets: for each partition that moves, the nodes that will serve it.
        queued: the moving partitions that wait for a later wave (`rebalancing/waves.py`).
        changed: for each partition, the epoch in which its replica sets last changed.
        counts: the replica counts of the buckets.
        resizing: the moving partitions whose old replica sets still use the former `n_val`s.
        copies_done: how many new partition replicas of the current rebalance are already serving.
        born_ms: when the cluster was founded; 0 if it began as a legacy token ring
            (`token_ring.py`).
        has_grown: whether the cluster has ever had a second member.
        quorum_unit: whether quorums count nodes or machines.
        is_unit_chosen: an operator's command set `quorum_unit`, at feature level 13 or later.
    """

    epoch: int
    members: Mapping[NodeId, PlacementMember]
    replicas: Sequence[Replicas]
    targets: Mapping[int, Replicas]
    queued: frozenset[int] = frozenset()
    changed: Sequence[int]
    counts: Counts = field(default_factory=dict)
    resizing: frozenset[int] = frozenset()
    copies_done: int = 0
    born_ms: int = 1
    has_grown: bool = True
    quorum_unit: QuorumUnit = QuorumUnit.NODE
    is_unit_chosen: bool = False

    @cached_property
    def joint_replicas(self) -> Mapping[int, Replicas]:
        """The new replicas of each partition that is being copied now, and is not just queued."""
        return {p: nodes for p, nodes in self.targets.items() if p not in self.queued}

    @cached_property
    def voters(self) -> frozenset[NodeId]:
        """The members that serve any partition. They vote on the next placement."""
        return frozenset().union(*self.replicas)

    @cached_property
    def replica_nodes(self) -> frozenset[NodeId]:
        """The members that serve a partition or are assigned to copy one."""
        return self.voters.union(*self.targets.values())

    @cached_property
    def joining_members(self) -> frozenset[NodeId]:
        """The members that are assigned to copy partitions but do not serve any yet."""
        return (self.replica_nodes - self.voters) & self.staying_members

    @cached_property
    def staying_members(self) -> frozenset[NodeId]:
        """The members that are assigned partitions: they stay, and are not gateways."""
        return frozenset(n for n, member in self.members.items() if member.takes_partitions)

    @cached_property
    def failure_domains(self) -> Mapping[NodeId, FailureDomains]:
        """The zone and the machine of each member.

        A machine's zone is taken from those of its nodes that are assigned partitions.
        """
        dealt = failure_domains_of({node: self.members[node] for node in self.staying_members})
        by_machine = {site.machine: site for site in dealt.values()}
        return {
            n: by_machine.get(site.machine, site)
            for n, site in failure_domains_of(self.members).items()
        }

    @cached_property
    def machines(self) -> Mapping[NodeId, str]:
        """The machine of each member; empty if no two members share one."""
        machines = {node: site.machine for node, site in self.failure_domains.items()}
        return machines if len(set(machines.values())) < len(machines) else {}

    @cached_property
    def quorum_machines_max(self) -> int:
        """The most machines that a quorum must span; 0 if it is enough to count nodes."""
        if self.quorum_unit is QuorumUnit.NODE or not self.machines:
            return 0
        return self.data_machine_count

    @cached_property
    def data_machine_count(self) -> int:
        """The number of machines that hold data before or after the current moves, if fewer."""
        serving = {self.failure_domains[node].machine for node in self.voters}
        staying = {self.failure_domains[node].machine for node in self.staying_members}
        return min(len(serving), len(staying))

    def largest_quorum_among(self, nodes: Collection[NodeId]) -> int:
        """The highest R or W that these nodes can have met on their own, now or earlier.

        A write with a higher W therefore has a copy on another node. Nodes that span as many
        machines as any quorum must are counted individually.
        """
        if self.quorum_unit is QuorumUnit.MACHINE:
            spanned = len({self.machines.get(node, node) for node in nodes})
            if spanned < self.quorum_machines_max:
                return spanned
        return len(nodes)

    @cached_property
    def departed_members(self) -> frozenset[NodeId]:
        """The members that are dead or have left."""
        return frozenset(
            n for n, member in self.members.items() if member.state is PlacementRole.GONE
        )

    @cached_property
    def target_replicas(self) -> Sequence[Replicas]:
        """The replicas of each partition once all current moves have finished."""
        return [self.targets.get(partition, nodes) for partition, nodes in enumerate(self.replicas)]

    @cached_property
    def n_max(self) -> int:
        """The highest number of replicas of any bucket."""
        return max((count.n for count in self.counts.values()), default=len(self.replicas[0]))

    @cached_property
    def raised_prefixes(self) -> tuple[bytes, ...]:
        """The buckets and bucket types to which the last change of `counts` has added replicas."""
        return tuple(prefix for prefix, count in self.counts.items() if count.n > count.former)

    @cached_property
    def n_vals_in_use(self) -> Sequence[int]:
        """The distinct replication factors currently in use, in ascending order."""
        counts = self.counts.values()
        return sorted({min(count) if self.resizing else count.n for count in counts}) or [
            self.n_max
        ]

    @property
    def n_min(self) -> int:
        """The lowest replication factor currently in use."""
        return self.n_vals_in_use[0]

    @property
    def is_from_token_ring(self) -> bool:
        """Whether this placement was computed from a legacy token ring, and not decided by vote."""
        return not self.born_ms and self.epoch == 1

    def incoming_replicas(self, partition: int) -> list[NodeId]:
        """The nodes that get a copy of a moving partition."""
        return [node for node in self.targets[partition] if node not in self.replicas[partition]]

    def remembers_votes(self, node: NodeId, voter: bytes) -> bool:
        """Whether a member still has the disk with its Paxos votes.

        `voter` is the id of its current disk. Any id matches if the placement does not list one.
        """
        return self.members[node].voter in (voter, b"")

    def is_of_other_cluster(self, other: "Placement") -> bool:
        """Whether the placement `other` belongs to a different cluster, and must not be adopted."""
        is_apart = self.members.keys().isdisjoint(other.members)
        return self.has_grown and other.born_ms != self.born_ms and is_apart

    def to_gossip_record(self) -> GossipRecord:
        """The placement as a gossip record for gossip.

        A founding node that has lost its disk and cannot reach any peer founds a second cluster.
        The record's version ensures that the real cluster wins when the two meet: a cluster that
        has ever had a second member takes precedence, and otherwise the older one does.
        """
        return self._gossip_record

    @cached_property
    def _gossip_record(self) -> GossipRecord:
        numbers = {node: number for number, node in enumerate(sorted(self.members))}
        body = _PackedPlacement(
            members=sorted(self.members.items()),
            replicas=[[numbers[node] for node in nodes] for nodes in self.replicas],
            targets={p: [numbers[node] for node in self.targets[p]] for p in sorted(self.targets)},
            changed=list(self.changed),
            counts=[(prefix, *count) for prefix, count in sorted(self.counts.items())],
            resizing=sorted(self.resizing),
            copies_done=self.copies_done,
            queued=sorted(self.queued),
            quorum_unit=self.quorum_unit,
            is_unit_chosen=self.is_unit_chosen,
        )
        version = _VERSION.pack(self.has_grown, _BORN_MS_MAX - self.born_ms, self.epoch)
        # Omit trailing defaults: older formats lack them, and gossip records are compared by their
        # bytes.
        fields = list(msgspec.structs.astuple(body)[1:])
        while len(fields) > _REQUIRED_FIELDS and not fields[-1]:
            fields.pop()
        members = [(node, member.msgpack_fields()) for node, member in body.members]
        return GossipRecord(NAME, version, msgspec.msgpack.encode((members, *fields)))


def first_placement(
    members: Mapping[NodeId, PlacementMember], replicas: Sequence[Replicas], *, born_ms: int = 1
) -> Placement:
    """The first placement of a cluster."""
    return Placement(
        epoch=1,
        members=members,
        replicas=replicas,
        targets={},
        changed=[1] * len(replicas),
        born_ms=born_ms,
        has_grown=len(members) > 1,
    )


_Number = Annotated[int, msgspec.Meta(ge=0)]
_N = Annotated[int, msgspec.Meta(ge=1, le=N_MAX)]
_Nodes = Annotated[list[_Number], msgspec.Meta(min_length=1, max_length=N_MAX)]


class _PackedPlacement(msgspec.Struct, array_like=True, kw_only=True):
    """A placement in msgpack. Nodes are numbered by their index in `members`."""

    members: Annotated[list[tuple[NodeId, PlacementMember]], COUNTED]
    replicas: Annotated[list[_Nodes], COUNTED, msgspec.Meta(min_length=1)]
    targets: Annotated[dict[_Number, _Nodes], COUNTED]
    changed: Annotated[list[_Number], COUNTED]
    counts: Annotated[list[tuple[Annotated[bytes, msgspec.Meta(min_length=1)], _N, _N]], COUNTED]
    resizing: Annotated[list[_Number], COUNTED]
    copies_done: _Number
    queued: Annotated[list[_Number], COUNTED] = []
    quorum_unit: QuorumUnit = QuorumUnit.NODE
    is_unit_chosen: bool = False


_REQUIRED_FIELDS: Final = _PackedPlacement.__struct_fields__.index("copies_done")
"""How many fields follow `members` in every format."""


@lru_cache(maxsize=4)  # each placement is decoded on receipt, and again once stored
def decode_placement(record: GossipRecord) -> Placement:
    """The inverse of `Placement.to_gossip_record`.

    Raises:
        CodecError: malformed, or above the limits.
    """
    try:
        has_grown, age, epoch = _VERSION.unpack(record.version)
        body = msgspec.msgpack.decode(record.body, type=_PackedPlacement)
        node_at = [node for node, _ in body.members].__getitem__
        placement = Placement(
            epoch=epoch,
            members=dict(body.members),
            replicas=[tuple(map(node_at, nodes)) for nodes in body.replicas],
            targets={p: tuple(map(node_at, nodes)) for p, nodes in body.targets.items()},
            queued=frozenset(body.queued),
            changed=body.changed,
            counts={prefix: ReplicaCount(n, former) for prefix, n, former in body.counts},
            resizing=frozenset(body.resizing),
            copies_done=body.copies_done,
            born_ms=_BORN_MS_MAX - age,
            has_grown=has_grown,
            quorum_unit=body.quorum_unit,
            is_unit_chosen=body.is_unit_chosen,
        )
    except (struct.error, msgspec.DecodeError, IndexError, RecursionError, UnicodeError) as error:
        raise CodecError(f"invalid placement: {error}") from error
    if not _is_consistent(placement) or placement.to_gossip_record() != record:
        raise CodecError("placement is internally inconsistent")
    return placement


def _is_consistent(placement: Placement) -> bool:
    partitions = len(placement.replicas)
    return (
        placement.born_ms >= 0
        and len(placement.changed) == partitions
        and 0 < max(placement.changed) <= placement.epoch < EPOCH_MAX
        and all(map(is_node_id, placement.members))
        and all(partition < partitions for partition in placement.targets)
        and placement.queued <= placement.targets.keys()
        and placement.resizing <= placement.joint_replicas.keys()
        and all(
            len(set(nodes)) == len(nodes)
            for nodes in (*placement.replicas, *placement.target_replicas)
        )
    )

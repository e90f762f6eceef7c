"""The consistent-hashing ring, which maps a key to its partition, primaries and stand-ins.

The key space is a circle of Q equal partitions, the unit of placement, transfer and comparison
(Dynamo 6.2, strategy 3). The cluster agrees on which nodes hold each partition (`placement.py`),
and a ring provides lookups in that placement. `preference_list.py` chooses among a partition's
nodes when some are unreachable.
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache

from mmh3 import hash64
from mmh3 import mmh3_x64_128_utupledigest as hash_halves

from dynamo.core.cluster.placement import Placement, Replicas
from dynamo.core.cluster.preference_list import PreferenceList, Route, Slot
from dynamo.core.cluster.replica_counts import ReplicaCount
from dynamo.core.cluster.zones import spread_over_domains
from dynamo.core.ids import TAG_BYTE, NodeId, hashed_part
from dynamo.core.quorums.units import QuorumUnits
from dynamo.errors import ConfigError

__all__ = [
    "PARTITIONS_MAX",
    "PreferenceList",
    "Ring",
    "Route",
    "Slot",
    "check_partitions",
    "hash_of",
    "ring_of",
]

PARTITIONS_MAX = 2**16
"""The maximum partition count. Each costs every node a table entry, hash tree and disk range."""

_HASH_BITS = 64

_HASH_MULTIPLIER = 0x9E3779B1
"""A multiplicative hash constant that spreads the stand-ins of partitions evenly over members."""

_PartitionGroups = list[tuple[PreferenceList, list[int]]]


class Ring:
    """The placement of all partitions.

    Preference lists are computed on first use and cached.

    Attributes:
        partitions: the number of partitions (Q in the paper).
        placement: the assignment of partitions to nodes; None before the cluster has one.
        epoch: the placement's epoch; 0 without a placement.
        nodes: the nodes that hold partitions or will, sorted by id.
        routes: the cache that `add_route` fills.
        units: counts nodes or machines, as quorums do.
    """

    def __init__(self, partitions: int, placement: Placement | None = None) -> None:
        """Create the ring for a placement.

        Raises:
            ConfigError: `partitions` is not a power of two up to `PARTITIONS_MAX`.
        """
        check_partitions(partitions)
        self.partitions = partitions
        self.placement = placement
        self.epoch = 0 if placement is None else placement.epoch
        self._hash_shift = _HASH_BITS + 1 - partitions.bit_length()
        self.routes: dict[tuple[int, int, ReplicaCount | None], Route] = {}
        self._partition_groups: dict[tuple[int, ReplicaCount | None], _PartitionGroups] = {}
        self._shared_partitions: dict[tuple[NodeId, int], dict[NodeId, list[int]]] = {}
        self._served_partitions: dict[tuple[NodeId, int], frozenset[int]] = {}
        self._staying_nodes: list[NodeId] = []
        self.nodes: tuple[NodeId, ...] = ()
        self.units = QuorumUnits({}, 0)
        if placement is not None:
            assert len(placement.replicas) == partitions, (
                "the placement belongs to a different ring"
            )
            self.nodes = tuple(sorted(placement.replica_nodes))
            self._staying_nodes = sorted(placement.staying_members)
            self.units = QuorumUnits(placement.machines, placement.quorum_machines_max)

    # -- from a key to its nodes (4.2, 4.3) --------------------------------------------------------

    def partition_of(self, encoded_key: bytes) -> int:
        """The partition of a key: the top bits of the first half of its 128-bit mmh3 (x64)."""
        if TAG_BYTE in encoded_key:
            encoded_key = hashed_part(encoded_key)
        return hash_halves(encoded_key)[0] >> self._hash_shift

    def partition_of_group(self, group: bytes) -> int:
        """The partition of all keys of a group, whatever their bucket and separator."""
        return hash_halves(group)[0] >> self._hash_shift

    def preference_list(
        self, partition: int, n: int, count: ReplicaCount | None = None
    ) -> PreferenceList:
        """The primaries and stand-ins of a partition, for requests that want n replicas.

        `count` is given while the placement still uses a different number of replicas for the keys
        (`replica_counts.py`).
        """
        return (
            self.routes.get((partition, n, count)) or self.add_route(partition, n, count)
        ).preference

    def add_route(self, partition: int, n: int, count: ReplicaCount | None) -> Route:
        """Compute and cache the route to all primaries of a `preference_list`."""
        preference = self._preference_list(partition, n, count)
        route = Route(preference.slots, preference, self.epoch)
        return self.routes.setdefault((partition, n, count), route)

    def partition_groups(self, n: int, count: ReplicaCount | None = None) -> _PartitionGroups:
        """The partitions, grouped by their primaries and replica sets.

        Each group comes with the `preference_list` of its first partition.
        """
        if (n, count) not in self._partition_groups:
            groups: dict[object, tuple[PreferenceList, list[int]]] = {}
            for partition in range(self.partitions):
                preference = self.preference_list(partition, n, count)
                alike = preference.primaries, preference.joint_sets
                groups.setdefault(alike, (preference, []))[1].append(partition)
            self._partition_groups[n, count] = list(groups.values())
        return self._partition_groups[n, count]

    # -- from a node to its partitions -------------------------------------------------------------

    def owners(self) -> tuple[NodeId, ...]:
        """The owner of each partition, the first in its preference list; () without nodes."""
        return (
            ()
            if self.placement is None
            else tuple(replicas[0] for replicas in self.placement.replicas)
        )

    def partition_counts(self, n: int) -> dict[NodeId, int]:
        """The number of partitions that each node serves as a primary."""
        loads = dict.fromkeys(self.nodes, 0)
        if self.placement:
            for nodes in self.placement.replicas:
                for node in nodes[:n]:
                    loads[node] += 1
        return loads

    def partitions_of(self, node: NodeId, n: int) -> frozenset[int]:
        """The partitions of which a node is a primary, or is becoming one."""
        if (node, n) not in self._served_partitions:
            self._served_partitions[node, n] = frozenset(
                partition
                for partition, nodes in enumerate(self.placement.replicas if self.placement else ())
                if node in self._primaries(partition, nodes, n)
            )
        return self._served_partitions[node, n]

    def _primaries(self, partition: int, replicas: Replicas, n: int) -> Sequence[NodeId]:
        """A partition's primaries. Builds a preference list only where one is needed."""
        if n <= len(replicas) and not self.is_moving(partition):
            return replicas[:n]
        return self.preference_list(partition, n).primaries

    def common_partitions(self, node: NodeId, n: int) -> Mapping[NodeId, Sequence[int]]:
        """For each other node, the sorted partitions that both it and `node` replicate."""
        if (node, n) not in self._shared_partitions:
            shared = self._shared_partitions[node, n] = {}
            for partition, nodes in enumerate(self.placement.replicas if self.placement else ()):
                if node in nodes[:n]:
                    for other in nodes[:n]:
                        shared.setdefault(other, []).append(partition)
            shared.pop(node, None)
        return self._shared_partitions[node, n]

    # -- rebalancing and machines ------------------------------------------------------------------

    def last_change_epoch(self, partition: int) -> int:
        """The epoch in which a partition's replica sets last changed; 0 without a placement."""
        return 0 if self.placement is None else self.placement.changed[partition]

    def is_moving(self, partition: int) -> bool:
        """Whether new replicas are copying a partition."""
        return self.placement is not None and partition in self.placement.joint_replicas

    def _preference_list(
        self, partition: int, n: int, count: ReplicaCount | None
    ) -> PreferenceList:
        assert n > 0, "a partition has at least one primary"
        placement = self.placement
        if placement is None:
            return PreferenceList(primaries=(), stand_ins=(), slots=())
        new_n, former_n = count or (n, n)
        old = placement.replicas[partition][
            : former_n if partition in placement.resizing else new_n
        ]
        listed = placement.joint_replicas.get(partition, placement.replicas[partition])
        new = listed[:new_n]
        nodes = tuple(dict.fromkeys((*old, *new, *self._walk(placement, partition, listed))))
        # After `n_val` is raised, and until the placement catches up, the next nodes in the list
        # hold the extra replicas.
        primaries = nodes[: max(len({*old, *new}), n)]
        is_settled = len(old) == len(new) == len(primaries) <= n
        spanned = len({placement.machines.get(node, node) for node in primaries})
        machines_max = min(placement.quorum_machines_max, spanned)
        return PreferenceList(
            primaries=primaries,
            joining_replicas=primaries[len(old) :],
            joint_sets=() if is_settled else (frozenset(old), frozenset(new)),
            stand_ins=nodes[len(primaries) :],
            slots=tuple(Slot(node) for node in primaries),
            machines=placement.machines,
            machines_max=machines_max,
            has_shared_machine=machines_max > 1 and spanned < len(primaries),
        )

    def _walk(self, placement: Placement, partition: int, listed: Replicas) -> list[NodeId]:
        """A partition's preference order: the `listed` replicas, then the members that stay."""
        staying = self._staying_nodes
        if placement.machines:
            # Shuffle by hash. The nodes of a machine have adjacent ids, so in id order one node
            # would stand in for the whole machine.
            others = sorted(staying, key=lambda node: hash64(f"{partition} {node}"))
        else:
            start = (partition * _HASH_MULTIPLIER >> 7) % max(len(staying), 1)
            others = staying[start:] + staying[:start]
        walk = list(dict.fromkeys((*listed, *others)))
        return [*listed, *spread_over_domains(walk, placement.failure_domains.__getitem__)]


@lru_cache(maxsize=2)  # lets the nodes of a simulation share one ring
def ring_of(placement: Placement) -> Ring:
    """The ring of a placement."""
    return Ring(len(placement.replicas), placement)


def hash_of(encoded_key: bytes) -> int:
    """A key's 64-bit hash, whose top bits are its partition."""
    return hash_halves(hashed_part(encoded_key))[0]


def check_partitions(partitions: int) -> None:
    """Validate a partition count.

    Raises:
        ConfigError: not a power of two up to `PARTITIONS_MAX`.
    """
    if not 0 < partitions <= PARTITIONS_MAX or partitions & (partitions - 1):
        raise ConfigError(
            f"partitions must be a power of two no greater than {PARTITIONS_MAX}, got {partitions}"
        )

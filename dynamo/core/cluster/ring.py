"""The consistent-hashing ring, which maps a key to its partition, primaries and stand-ins.

The key space is a circle of Q equal partitions, the unit of placement, transfer and comparison
(Dynamo 6.2, strategy 3). The cluster agrees on which nodes hold each partition (`placement.py`),
and a ring provides lookups in that placement.
"""

from collections.abc import Collection, Container, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from mmh3 import hash64
from mmh3 import mmh3_x64_128_utupledigest as hash_halves
from msgspec import Struct

from dynamo.core.cluster.placement import Placement, Replicas
from dynamo.core.cluster.replica_counts import ReplicaCount
from dynamo.core.cluster.zones import spread_over_domains
from dynamo.core.ids import TAG_BYTE, NodeId, without_generation_tag
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.quorums.requirements import (
    QuorumRequirement,
    Slots,
    count_machines,
    majority_requirements,
    require_in_each_replica_set,
    require_machines,
)
from dynamo.core.quorums.tally import ReadTally, Tally
from dynamo.core.quorums.units import QuorumUnits
from dynamo.errors import ConfigError

PARTITIONS_MAX = 2**16
"""The maximum partition count. Each costs every node a table entry, hash tree and disk range."""

_HASH_BITS = 64

_HASH_MULTIPLIER = 0x9E3779B1
"""A multiplicative hash constant that spreads the stand-ins of partitions evenly over members."""


class Slot(NamedTuple):
    """One position in a preference list and the node that fills it now.

    Attributes:
        stands_in_for: the unreachable primary that `node` replaces; None if `node` is the primary.
    """

    node: NodeId
    stands_in_for: NodeId | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PreferenceList:
    """All nodes of the ring, in order of preference for one partition.

    Attributes:
        primaries: the nodes that hold the partition, newcomers last. The first one owns it.
        newcomers: the primaries that are still copying the partition. They do not coordinate
            writes.
        sets: while the partition moves, its old and new replicas (`core/quorums/requirements.py`).
        stand_ins: the other nodes, best first.
        slots: one `Slot` for each primary: the nodes to ask if all primaries are reachable.
        machines: the machine of each node; empty if no two nodes share one.
        machines_max: the most machines that a quorum must span; 0 if quorums count only nodes.
        has_shared_machine: quorums count machines, and two primaries share one. Otherwise it is
            enough to count the slots of a route (see `eligible_stand_ins`).
    """

    primaries: tuple[NodeId, ...]
    newcomers: tuple[NodeId, ...] = ()
    sets: tuple[Set[NodeId], ...] = ()
    stand_ins: tuple[NodeId, ...]
    slots: tuple[Slot, ...]
    machines: Mapping[NodeId, str] = field(default_factory=dict, compare=False)
    machines_max: int = 0
    has_shared_machine: bool = False

    @property
    def replica_sets(self) -> tuple[Set[NodeId], ...]:
        """The old and new replica sets of a moving partition; otherwise just the primaries."""
        return self.sets or (frozenset(self.primaries),)

    def new_tally(self, quorum: ReadQuorum | WriteQuorum, slots: Slots) -> Tally:
        """A tally for the replies of `slots` to a request for this partition."""
        return Tally(quorum, slots, self.sets, self.machines, machines_max=self.machines_max)

    def new_read_tally(self, quorum: ReadQuorum, slots: Slots) -> ReadTally:
        """Like `new_tally`, with the rules for "not found" replies."""
        return ReadTally(quorum, slots, self.sets, self.machines, machines_max=self.machines_max)

    def requirements_for(
        self, needs: Sequence[QuorumRequirement], n: int, sloppy_slots: Slots = ()
    ) -> list[QuorumRequirement]:
        """Everything that `needs`, which are given for `n` replicas, require of this partition.

        They apply in each replica set of a move, in total, and in machines if quorums count those.
        An error names the first one that is unmet, in that order.
        """
        return [
            *require_in_each_replica_set(needs, n, self.sets, sloppy_slots),
            *needs,
            *require_machines(needs, self.machines, self.machines_max),
        ]

    def majority_requirements_for(self, w: int, n: int) -> list[QuorumRequirement]:
        """Like `requirements_for`, for a majority of the primaries, or `w` of `n` if more."""
        needs = majority_requirements(self.replica_sets, w, n)
        if self.has_shared_machine:
            smallest = QuorumRequirement("PW", min(need.count for need in needs))
            needs += require_machines([smallest], self.machines, self.machines_max)
        return needs

    def quorum_size_of(self, nodes: Collection[NodeId], slots: Slots = ()) -> int:
        """The highest R or W that these nodes could meet, in their roles in `slots`."""
        if self.machines_max:
            spanned = count_machines(nodes, self.machines, dict(slots))
            if spanned < self.machines_max:
                return spanned
        return len(nodes)

    def sloppy_slots_among(self, reachable: Container[NodeId]) -> tuple[Slot, ...]:
        """The nodes to ask for a sloppy quorum, in the order of the primaries (Dynamo 4.6).

        The best reachable stand-in replaces each unreachable primary. If no stand-in is left, that
        primary's slot is omitted.
        """
        busy = [node for node in self.primaries if node in reachable]
        slots: list[Slot] = []
        for slot in self._most_constrained_first(reachable) if self.machines_max else self.slots:
            if slot.node in reachable:
                slots.append(slot)
                continue
            free = (node for node in self.stand_ins if node in reachable and node not in busy)
            eligible = self.eligible_stand_ins(slot.node, free, slots)
            if (stand_in := self.best_stand_in(eligible, busy)) is not None:
                slots.append(Slot(stand_in, slot.node))
                busy.append(stand_in)
        if self.machines_max:
            slots.sort(key=lambda slot: self.primaries.index(slot.stands_in_for or slot.node))
        return tuple(slots)

    def _most_constrained_first(self, reachable: Container[NodeId]) -> Sequence[Slot]:
        """The slots, starting with those whose own machine cannot provide a stand-in.

        Otherwise a single dead process could take the only machine that can replace a dead machine.
        """
        if sum(node not in reachable for node in self.primaries) < 2:
            return self.slots
        running = {self.machines[node] for node in self.stand_ins if node in reachable}
        return sorted(self.slots, key=lambda slot: self.machines[slot.node] in running)

    def primaries_missing_from(self, slots: Iterable[tuple[NodeId, NodeId | None]]) -> list[NodeId]:
        """The primaries that are neither in `slots` nor replaced by a stand-in there."""
        placed = {stands_in_for or node for node, stands_in_for in slots}
        return [primary for primary in self.primaries if primary not in placed]

    def eligible_stand_ins(
        self, primary: NodeId, free: Iterable[NodeId], asked: Slots
    ) -> Iterable[NodeId]:
        """The nodes in `free` that may stand in for `primary`, given the slots already `asked`.

        If quorums count machines, a stand-in is on its primary's machine, or on one that has no
        other part in the request. Otherwise one machine's failure could hide two copies: the one
        that it holds, and the one that is waiting to be delivered to it.
        """
        if not self.machines_max:
            return free
        machines = self.machines
        taken = {machines[node] for node in self.primaries}
        taken.update(machines[node] for node, stands_in_for in asked if stands_in_for != primary)
        taken.remove(machines[primary])
        return (node for node in free if machines[node] not in taken)

    def best_stand_in(self, free: Iterable[NodeId], busy: Iterable[NodeId]) -> NodeId | None:
        """Choose a stand-in from `free`, on the machine with the fewest nodes already in use.

        `busy` are the nodes in use. In a tie, the first in `free` wins.
        """
        machines = self.machines
        if not machines:
            return next(iter(free), None)
        taken = [machines[node] for node in busy]
        best = None
        fewest = len(taken) + 1
        for node in free:
            if (count := taken.count(machines[node])) < fewest:
                best = node
                fewest = count
            if not fewest:
                break
        return best


class Route(Struct, frozen=True, gc=False):  # a Struct is cheap to create for each request
    """The nodes that a request goes to.

    Attributes:
        slots: the nodes to ask.
        preference: the preference list that they were taken from.
        epoch: the placement's epoch, which the request carries.
    """

    slots: tuple[Slot, ...]
    preference: PreferenceList
    epoch: int

    def can_coordinate(self, node: NodeId) -> bool:
        """Whether a node can coordinate a write: it is a primary in `slots`, and done copying."""
        return (node, None) in self.slots and node not in self.preference.newcomers


class Ring:
    """The placement of all partitions.

    Preference lists are computed on first use and cached.

    Attributes:
        partitions: the number of partitions (Q in the paper).
        placement: the assignment of partitions to nodes; None before the cluster has one.
        epoch: the placement's epoch; 0 without a placement.
        nodes: the nodes that hold partitions or will, sorted by id.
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
        self._preference_lists: dict[tuple[int, int, ReplicaCount | None], PreferenceList] = {}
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

    def partition_of(self, encoded_key: bytes) -> int:
        """The partition of a key: the top bits of the first half of its 128-bit mmh3 (x64)."""
        if TAG_BYTE in encoded_key:
            encoded_key = without_generation_tag(encoded_key)
        return hash_halves(encoded_key)[0] >> self._hash_shift

    def last_change_epoch(self, partition: int) -> int:
        """The epoch in which a partition's replica sets last changed; 0 without a placement."""
        return 0 if self.placement is None else self.placement.changed[partition]

    def is_moving(self, partition: int) -> bool:
        """Whether new replicas are copying a partition."""
        return self.placement is not None and partition in self.placement.joint_replicas

    def preference_list(
        self, partition: int, n: int, count: ReplicaCount | None = None
    ) -> PreferenceList:
        """The primaries and stand-ins of a partition, for requests that want n replicas.

        `count` is given while the placement still uses a different number of replicas for the keys
        (`replica_counts.py`).
        """
        try:
            return self._preference_lists[partition, n, count]
        except KeyError:
            made = self._preference_lists[partition, n, count] = self._preference_list(
                partition, n, count
            )
            return made

    def sloppy_slots(
        self, partition: int, n: int, reachable: Container[NodeId]
    ) -> tuple[Slot, ...]:
        """The nodes to ask for a sloppy quorum (see `PreferenceList.sloppy_slots_among`)."""
        return self.preference_list(partition, n).sloppy_slots_among(reachable)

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
            newcomers=primaries[len(old) :],
            sets=() if is_settled else (frozenset(old), frozenset(new)),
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
    return hash_halves(encoded_key)[0]


def check_partitions(partitions: int) -> None:
    """Validate a partition count.

    Raises:
        ConfigError: not a power of two up to `PARTITIONS_MAX`.
    """
    if not 0 < partitions <= PARTITIONS_MAX or partitions & (partitions - 1):
        raise ConfigError(
            f"partitions must be a power of two no greater than {PARTITIONS_MAX}, got {partitions}"
        )

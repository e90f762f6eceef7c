"""The ring, which finds the nodes of a key: its partition, its primaries, and their stand-ins.

The key space is a circle of Q equal partitions, the unit of placement, transfer and comparison
(Dynamo 6.2, strategy 3). Who holds them is agreed upon (`placement.py`); a ring looks it up.
"""

from collections.abc import Container, Mapping, Sequence, Set
from dataclasses import dataclass
from functools import lru_cache
from itertools import permutations
from typing import NamedTuple

from mmh3 import hash64

from dynamo.core.cluster.dealing import Replicas
from dynamo.core.cluster.placement import Placement
from dynamo.core.ids import NodeId, prefixes_of
from dynamo.errors import ConfigError

PARTITIONS_MAX = 2**16
"""The most partitions. Each costs every node a table entry, a hash tree and a range on disk."""

_HASH_BITS = 64

_SPREAD = 0x9E3779B1
"""Spreads neighbouring partitions over all members, so that these stand in equally often."""


class Slot(NamedTuple):
    """One place in a preference list and the node that fills it now.

    Attributes:
        stands_in_for: the unreachable primary that `node` replaces; None if `node` is the primary.
    """

    node: NodeId
    stands_in_for: NodeId | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PreferenceList:
    """All nodes of the ring in the order in which one partition prefers them.

    Attributes:
        primaries: the nodes that hold the partition, newcomers last. The first one owns it.
        newcomers: those of them that are still copying it. They coordinate no writes.
        sets: while the partition moves, its old and its new replicas (`joint_quorum.py`).
        stand_ins: the other nodes, best first.
        slots: the result of `Ring.slots` if all primaries are reachable.
    """

    primaries: tuple[NodeId, ...]
    newcomers: tuple[NodeId, ...] = ()
    sets: tuple[Set[NodeId], ...] = ()
    stand_ins: tuple[NodeId, ...]
    slots: tuple[Slot, ...]


class Route(NamedTuple):
    """The nodes that a request goes to.

    Attributes:
        slots: the nodes to ask.
        preference: the preference list that they were taken from.
        epoch: of the placement; the request names it.
    """

    slots: tuple[Slot, ...]
    preference: PreferenceList
    epoch: int

    def is_coordinator(self, node: NodeId) -> bool:
        """Whether a node can coordinate a write from its own copy."""
        return (node, None) in self.slots and node not in self.preference.newcomers


class Ring:
    """The placement of all partitions.

    Preference lists are computed on first use and cached.

    Attributes:
        partitions: Q.
        placement: what the ring follows from; None before the cluster has one.
        epoch: its number; 0 without one.
        nodes: the nodes that hold partitions or will, sorted by id.
    """

    def __init__(self, partitions: int, placement: Placement | None = None) -> None:
        """The ring of a placement.

        Raises:
            ConfigError: `partitions` is not a power of two up to `PARTITIONS_MAX`.
        """
        check_partitions(partitions)
        self.partitions = partitions
        self.placement = placement
        self.epoch = 0 if placement is None else placement.epoch
        self._hash_shift = _HASH_BITS + 1 - partitions.bit_length()
        self._lists: dict[int, dict[int, PreferenceList]] = {}
        self._shared: dict[int, dict[NodeId, dict[NodeId, list[int]]]] = {}
        self._others: list[NodeId] = []
        self.nodes: tuple[NodeId, ...] = ()
        if placement is not None:
            assert len(placement.replicas) == partitions, "the placement is of another ring"
            targets = frozenset().union(*set(placement.targets.values()))
            self.nodes = tuple(sorted(placement.voters | targets))
            self._others = sorted(placement.shares)

    def partition_of(self, encoded_key: bytes) -> int:
        """The partition of a key: the top bits of the first half of its 128-bit mmh3 (x64)."""
        return hash64(encoded_key, signed=False)[0] >> self._hash_shift

    def changed(self, partition: int) -> int:
        """The epoch in which the replica sets of a partition changed last; 0 without any."""
        return 0 if self.placement is None else self.placement.changed[partition]

    def is_moving(self, partition: int) -> bool:
        """Whether new replicas are copying a partition."""
        return self.placement is not None and partition in self.placement.targets

    def preference_list(self, partition: int, n: int, placed: int = 0) -> PreferenceList:
        """The primaries and stand-ins of a partition. A larger n only appends primaries.

        `placed` is the number of replicas before a change that is under way; 0 if there is none.
        """
        number = n + (placed << 16)
        try:
            return self._lists[number][partition]
        except KeyError:
            made = self._preference_list(partition, n, placed or n)
            self._lists.setdefault(number, {})[partition] = made
            return made

    def placed(self, encoded_key: bytes) -> int:
        """The number of replicas that a key had before a change under way; 0 without one."""
        if self.placement is None or not self.placement.resized:
            return 0
        found = map(self.placement.resized.get, prefixes_of(encoded_key))
        return next((resize.placed for resize in found if resize is not None), 0)

    def slots(
        self, partition: int, n: int, reachable: Container[NodeId], placed: int = 0
    ) -> tuple[Slot, ...]:
        """The slots of a partition for a sloppy quorum, in the order of its primaries (Dynamo 4.6).

        The next reachable stand-in replaces each unreachable primary. If none is left, the primary
        has no slot.
        """
        preference = self.preference_list(partition, n, placed)
        for node in preference.primaries:
            if node not in reachable:
                return _slots_around(preference, reachable)
        return preference.slots

    def owners(self) -> tuple[NodeId, ...]:
        """The owner of each partition, the first in its preference list; () without nodes."""
        return () if self.placement is None else tuple(one[0] for one in self.placement.replicas)

    def loads(self, n: int) -> dict[NodeId, int]:
        """The number of partitions that each node holds as a primary."""
        loads = dict.fromkeys(self.nodes, 0)
        for partition in range(self.partitions):
            for node in self.preference_list(partition, n).primaries:
                loads[node] += 1
        return loads

    def listed(self, n: int) -> list[Replicas]:
        """The nodes that serve each partition for buckets with n replicas."""
        assert self.placement is not None, "the cluster is not founded yet"
        served = enumerate(self.placement.replicas)
        return [self._all_nodes(partition, replicas)[:n] for partition, replicas in served]

    def shared(self, node: NodeId, n: int) -> Mapping[NodeId, Sequence[int]]:
        """The partitions that `node` has in common with each other node, in order."""
        if n not in self._shared:
            self._shared[n] = self._shared_by_all(n)
        return self._shared[n].get(node, {})

    def _shared_by_all(self, n: int) -> dict[NodeId, dict[NodeId, list[int]]]:
        shared: dict[NodeId, dict[NodeId, list[int]]] = {}
        for partition in range(self.partitions):
            primaries = self.preference_list(partition, n).primaries
            for one, other in permutations(primaries, 2):
                shared.setdefault(one, {}).setdefault(other, []).append(partition)
        return shared

    def _preference_list(self, partition: int, n: int, placed: int) -> PreferenceList:
        assert n > 0, "a partition has at least one primary"
        if self.placement is None:
            return PreferenceList(primaries=(), stand_ins=(), slots=())
        replicas = self.placement.replicas[partition]
        nodes = self._all_nodes(partition, replicas)
        old, stand_ins = nodes[:placed], nodes[placed:]
        newcomers: Replicas = ()
        sets: tuple[Set[NodeId], ...] = ()
        target = self.placement.targets.get(partition)
        if target is not None or placed != n:
            new = self._all_nodes(partition, target or replicas)[:n]
            newcomers = tuple(node for node in new if node not in old)
            if set(new) != set(old):
                sets = frozenset(old), frozenset(new)
                stand_ins = tuple(node for node in stand_ins if node not in newcomers)
        primaries = old + newcomers
        return PreferenceList(
            primaries=primaries,
            newcomers=newcomers,
            sets=sets,
            stand_ins=stand_ins,
            slots=tuple(Slot(node) for node in primaries),
        )

    def _all_nodes(self, partition: int, replicas: Replicas) -> Replicas:
        """The replicas of a partition, then all other members, those of other zones first."""
        assert self.placement is not None
        others = self._others
        if len(others) <= len(replicas) and set(replicas).issuperset(others):
            return replicas
        start = (partition * _SPREAD >> 7) % len(others)
        members, met = self.placement.members, dict[str, int]()
        rounds: dict[NodeId, int] = {}
        for node in dict.fromkeys((*replicas, *others[start:], *others[:start])):
            seat = members.get(node)
            zone = "" if seat is None else seat.zone
            rounds[node] = met[zone] = met.get(zone, 0) + 1
        rest = [node for node in rounds if node not in replicas]
        return (*replicas, *sorted(rest, key=rounds.__getitem__))


@lru_cache(maxsize=8)  # the nodes of a simulation share them
def ring_of(placement: Placement) -> Ring:
    """The ring of a placement."""
    return Ring(len(placement.replicas), placement)


def check_partitions(partitions: int) -> None:
    """Check a number of partitions.

    Raises:
        ConfigError: not a power of two up to `PARTITIONS_MAX`.
    """
    if not 0 < partitions <= PARTITIONS_MAX or partitions & (partitions - 1):
        raise ConfigError(
            f"partitions is {partitions}, but must be a power of two up to {PARTITIONS_MAX}"
        )


def _slots_around(preference: PreferenceList, reachable: Container[NodeId]) -> tuple[Slot, ...]:
    stand_ins = filter(reachable.__contains__, preference.stand_ins)
    slots: list[Slot] = []
    for slot in preference.slots:
        if slot.node in reachable:
            slots.append(slot)
        elif (stand_in := next(stand_ins, None)) is not None:
            slots.append(Slot(stand_in, slot.node))
    return tuple(slots)

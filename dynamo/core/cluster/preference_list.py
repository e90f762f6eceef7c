"""A ring partition's preference list, and the nodes that a request takes from it (Dynamo 4.3, 4.6).

The first N nodes of the list are the *primaries*. A sloppy quorum replaces each unreachable primary
with a later node, its *stand-in*. `ring.py` builds the lists.
"""

from collections.abc import Collection, Container, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec import Struct

from dynamo.core.ids import NodeId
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
        primaries: the nodes that hold the partition, joining replicas last. The first one owns it.
        joining_replicas: the primaries that are still copying the partition. They do not coordinate
            writes.
        joint_sets: while the partition moves, its old and new replicas
            (`core/quorums/requirements.py`).
        stand_ins: the other nodes, best first.
        slots: one `Slot` for each primary: the nodes to ask if all primaries are reachable.
        machines: the machine of each node; empty if no two nodes share one.
        machines_max: the most machines that a quorum must span; 0 if quorums count only nodes.
        has_shared_machine: quorums count machines, and two primaries share one. Otherwise it is
            enough to count the slots of a route (see `eligible_stand_ins`).
    """

    primaries: tuple[NodeId, ...]
    joining_replicas: tuple[NodeId, ...] = ()
    joint_sets: tuple[Set[NodeId], ...] = ()
    stand_ins: tuple[NodeId, ...]
    slots: tuple[Slot, ...]
    machines: Mapping[NodeId, str] = field(default_factory=dict, compare=False)
    machines_max: int = 0
    has_shared_machine: bool = False

    def sloppy_slots_among(self, reachable: Container[NodeId]) -> tuple[Slot, ...]:
        """The nodes to ask for a sloppy quorum, in the order of the primaries (Dynamo 4.6).

        The best reachable stand-in replaces each unreachable primary. If no stand-in is left, that
        primary's slot is omitted.
        """
        if self.machines:  # some nodes share a machine, which the paper does not consider
            return self._sloppy_slots_across_machines(reachable)
        free = (node for node in self.stand_ins if node in reachable)
        slots = []
        for slot in self.slots:
            if slot.node in reachable:
                slots.append(slot)
            elif (stand_in := next(free, None)) is not None:
                slots.append(Slot(stand_in, stands_in_for=slot.node))
        return tuple(slots)

    def primaries_missing_from(self, slots: Iterable[tuple[NodeId, NodeId | None]]) -> list[NodeId]:
        """The primaries that are neither in `slots` nor replaced by a stand-in there."""
        placed = {stands_in_for or node for node, stands_in_for in slots}
        return [primary for primary in self.primaries if primary not in placed]

    def new_tally(self, quorum: ReadQuorum | WriteQuorum, slots: Slots) -> Tally:
        """A tally for the replies of `slots` to a request for this partition."""
        return Tally(quorum, slots, self.joint_sets, self.machines, machines_max=self.machines_max)

    def new_read_tally(self, quorum: ReadQuorum, slots: Slots) -> ReadTally:
        """Like `new_tally`, with the rules for "not found" replies."""
        return ReadTally(
            quorum, slots, self.joint_sets, self.machines, machines_max=self.machines_max
        )

    # -- quorums during rebalancing ----------------------------------------------------------------

    @property
    def replica_sets(self) -> tuple[Set[NodeId], ...]:
        """The old and new replica sets of a moving partition; otherwise just the primaries."""
        return self.joint_sets or (frozenset(self.primaries),)

    def is_joint_majority(self, nodes: Set[NodeId]) -> bool | None:
        """Whether `nodes` include most old and most new replicas; None if nothing is moving."""
        if not self.joint_sets:
            return None
        return all(2 * len(replicas & nodes) > len(replicas) for replicas in self.joint_sets)

    def requirements_for(
        self, needs: Sequence[QuorumRequirement], n: int, sloppy_slots: Slots = ()
    ) -> list[QuorumRequirement]:
        """Everything that `needs`, which are given for `n` replicas, require of this partition.

        They apply in each replica set of a rebalance, in total, and in machines if quorums count
        those. An error names the first one that is unmet, in that order.
        """
        return [
            *require_in_each_replica_set(needs, n, self.joint_sets, sloppy_slots),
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

    # -- nodes that share a machine ----------------------------------------------------------------

    def quorum_size_of(self, nodes: Collection[NodeId], slots: Slots = ()) -> int:
        """The highest R or W that these nodes could meet, in their roles in `slots`."""
        if self.machines_max:
            spanned = count_machines(nodes, self.machines, dict(slots))
            if spanned < self.machines_max:
                return spanned
        return len(nodes)

    def _sloppy_slots_across_machines(self, reachable: Container[NodeId]) -> tuple[Slot, ...]:
        """Like `sloppy_slots_among`, with stand-ins that spread the copies over machines."""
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
        return (node, None) in self.slots and node not in self.preference.joining_replicas

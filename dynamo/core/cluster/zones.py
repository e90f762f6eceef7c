"""Failure domains: nodes on one machine fail together, and machines in one zone may do so.

One rule spreads the replicas of a key over both. Nodes are picked in *rounds*, and each round picks
one from every domain that has one left. The rule is applied to machines first, and then to the
zones within each round. As a result, no machine gets a second replica while another has none.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol, TypeVar

from dynamo.core.ids import NodeId

_Node = TypeVar("_Node")


class FailureDomains(NamedTuple):
    """The failure domains of a node."""

    zone: str
    machine: str


class LocatedMember(Protocol):
    """A member with its configured zone and machine, either of which may be empty."""

    @property
    def zone(self) -> str: ...

    @property
    def machine(self) -> str: ...


def failure_domains_of(members: Mapping[NodeId, LocatedMember]) -> dict[NodeId, FailureDomains]:
    """The zone and machine of each member, in the order of their ids.

    A node without a configured machine is treated as being on a machine named after the node. A
    machine's zone is that of its node with the lowest id.
    """
    sites: dict[NodeId, FailureDomains] = {}
    by_machine: dict[str, FailureDomains] = {}
    for node in sorted(members):
        machine = members[node].machine or node
        sites[node] = by_machine.setdefault(machine, FailureDomains(members[node].zone, machine))
    return sites


def spread_over_domains(
    walk: Sequence[_Node], site_of: Callable[[_Node], FailureDomains]
) -> list[_Node]:
    """Reorder nodes so that the first ones are on as many machines and zones as possible.

    Equally good nodes keep their order in `walk`.
    """
    on_machine: dict[str, int] = {}
    in_zone: dict[tuple[int, str], int] = {}
    rounds: dict[_Node, tuple[int, int]] = {}
    for node in walk:
        zone, machine = site_of(node)
        outer = on_machine[machine] = on_machine.get(machine, 0) + 1
        inner = in_zone[outer, zone] = in_zone.get((outer, zone), 0) + 1
        rounds[node] = outer, inner
    return sorted(walk, key=rounds.__getitem__)


class ReplicasPerDomain(NamedTuple):
    """How a partition's replicas are divided among failure domains (machines, or zones).

    Attributes:
        most: the maximum number of copies in one domain.
        last: how many domains may hold `most` copies. The others hold at most `most - 1`.
    """

    most: int
    last: int

    @classmethod
    def distribute(cls, sizes: Sequence[int], copies: int) -> "ReplicasPerDomain":
        """Distribute `copies` over domains whose capacities are `sizes`."""
        assert 0 < copies <= sum(sizes), f"{copies} copies in {sum(sizes)} places"
        most = 1
        while copies > (domains := sum(size >= most for size in sizes)):
            copies -= domains
            most += 1
        return cls(most, copies)

    def copy_bounds(self, size: int) -> tuple[int, int]:
        """The minimum and maximum number of copies in a domain of this capacity."""
        return min(size, self.most - 1), min(size, self.most)

    def has_capacity(self, domain: Hashable, taken: Sequence[Hashable]) -> bool:
        """Whether `domain` may get another replica of a partition.

        `taken` lists the domain of each replica that the partition already has.
        """
        if self.most == 1:
            return len(taken) < self.last and domain not in taken
        capacity = self.most if len(self.full_domains(taken)) < self.last else self.most - 1
        return taken.count(domain) < capacity

    def full_domains(self, taken: Sequence[_Node]) -> list[_Node]:
        """The domains in `taken` that already hold the maximum number of replicas, `most`."""
        return [domain for domain in set(taken) if taken.count(domain) == self.most]


class ReplicaSpreadRule:
    """Checks that a replica set is spread over as many machines and zones as possible.

    Attributes:
        machines: how the replicas are divided among machines, as evenly as possible.
        zones: how the machines that hold the most replicas are divided among zones.
    """

    def __init__(self, sites: Iterable[FailureDomains], copies: int) -> None:
        """The rule for `copies` replicas. `sites` has the zone and machine of each node."""
        sizes = Counter(sites)
        self.machines = ReplicasPerDomain.distribute(list(sizes.values()), copies)
        self._in_last_round = Counter(
            site.zone for site, size in sizes.items() if size >= self.machines.most
        )
        self.zones = ReplicasPerDomain.distribute(
            list(self._in_last_round.values()), self.machines.last
        )

    def full_machine_count_bounds(self, zone: str) -> tuple[int, int]:
        """The bounds on how many machines of a zone hold the maximum number of replicas.

        That maximum, for one partition on one machine, is `machines.most`.
        """
        return self.zones.copy_bounds(self._in_last_round[zone])

    def has_capacity(self, site: FailureDomains, taken: Sequence[FailureDomains]) -> bool:
        """Whether the machine `site` may get a replica, given the existing replicas at `taken`."""
        machines = self.machines
        if not machines.has_capacity(site, taken):
            return False
        if machines.most > 1:
            if taken.count(site) < machines.most - 1:
                return True
            taken = machines.full_domains(taken)
        return self.zones.has_capacity(site.zone, [other.zone for other in taken])

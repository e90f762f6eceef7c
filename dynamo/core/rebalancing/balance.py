"""Computes each node's fair load, and moves replica slots between nodes to reach it.

In this module, nodes are identified by number. A row is the list of nodes that hold one partition.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import reduce
from math import ceil, floor
from operator import add, gt, lt
from typing import NamedTuple

from dynamo.core.cluster.zones import FailureDomains, ReplicaSpreadRule, spread_over_domains

_ROUNDING = 1e-6
"""The floating-point tolerance for rounding a fair load to a whole number."""


class _FailureDomain(NamedTuple):
    """The cluster, a zone, a machine or a node, with the bounds of its load.

    Attributes:
        parts: the domains in it; a node has none.
        node: the node's number, if the domain is a node.
        weight: that node's weight.
    """

    least: int
    most: int
    parts: Sequence["_FailureDomain"] = ()
    node: int = 0
    weight: int = 0

    def load(self, rate: float) -> float:
        """The domain's load at `rate` partitions per unit of weight, clamped to its bounds."""
        wanted = self._load_of_parts(rate) if self.parts else rate * self.weight
        return min(max(wanted, self.least), self.most)

    def _load_of_parts(self, rate: float) -> float:
        # Avoid `sum`: it rounds differently since Python 3.12, so the assignment of partitions
        # would depend on the Python version.
        return reduce(add, [part.load(rate) for part in self.parts], 0.0)

    def fair_loads(self, load: float, rate_max: int) -> Iterator[tuple[int, float]]:
        """Divide `load` among the domain's nodes, and yield (node, its part)."""
        if not self.parts:
            yield self.node, load
            return
        rate = _solve(self._load_of_parts, load, rate_max)
        for part in self.parts:
            yield from part.fair_loads(part.load(rate), rate_max)


def fair_loads(
    weights: Sequence[int], sites: Sequence[FailureDomains], partitions: int, copies: int
) -> list[float]:
    """The number of partitions that each node should hold.

    Proportional to the weights as far as possible: no node holds a partition twice, and machines
    and zones hold as many copies as `ReplicaSpreadRule` demands. An assignment always exists in
    which each load is rounded up or down.

    Args:
        weights: one for each node, at least 1.
        sites: the zone and machine of each node.
        partitions: the number of partitions.
        copies: the replicas of each partition; at most the number of nodes.
    """
    rule = ReplicaSpreadRule(sites, copies)
    nodes: dict[FailureDomains, list[_FailureDomain]] = {}
    for node, (weight, site) in enumerate(zip(weights, sites, strict=True)):
        nodes.setdefault(site, []).append(_FailureDomain(0, partitions, node=node, weight=weight))
    machines: dict[str, list[_FailureDomain]] = {}
    for site, parts in nodes.items():
        least, most = (partitions * bound for bound in rule.machines.copy_bounds(len(parts)))
        machine = parts[0] if len(parts) == 1 else _FailureDomain(0, 0, parts)
        machines.setdefault(site.zone, []).append(machine._replace(least=least, most=most))
    zones = []
    for zone, parts in sorted(machines.items()):
        earlier = sum(machine.least for machine in parts)
        least, most = (
            earlier + partitions * bound for bound in rule.full_machine_count_bounds(zone)
        )
        zones.append(_FailureDomain(least, most, parts))
    # `partitions` bounds the rate: at that rate, even a node of weight 1 holds every partition.
    total = partitions * copies
    return [
        fair
        for _, fair in sorted(_FailureDomain(total, total, zones).fair_loads(total, partitions))
    ]


def _solve(rising: Callable[[float], float], value: float, most: float) -> float:
    """Find by bisection the x from 0 to `most` at which `rising(x)` reaches `value`."""
    low, high = 0.0, float(most)
    for _ in range(60):
        middle = (low + high) / 2
        if rising(middle) < value:
            low = middle
        else:
            high = middle
    return high


class ReplicaSlotTable:
    """Tracks and balances the nodes' loads in the first k replica slots of each partition.

    Attributes:
        rows: the replica list of each partition, changed in place.
        k: the number of slots considered in each row.
        nobody: the marker of an empty slot; the number after the last node.
        fair_loads: the fair load of each node.
        loads: the number of slots that each node holds, and the number of empty ones.
        least: the lower bounds of `loads`: `fair_loads` rounded down, and 0 for empty slots.
        most: the upper bounds.
    """

    def __init__(
        self, rows: list[list[int]], weights: Sequence[int], sites: Sequence[FailureDomains], k: int
    ) -> None:
        self.rows = rows
        self.k = k
        self.nobody = len(weights)
        self.fair_loads = fair_loads(weights, sites, len(rows), k)
        self.least = [*(floor(fair + _ROUNDING) for fair in self.fair_loads), 0]
        self.most = [*(ceil(fair - _ROUNDING) for fair in self.fair_loads), 0]
        self.loads = [0] * (self.nobody + 1)
        for row in rows:
            for node in row[:k]:
                self.loads[node] += 1
        self._sites = sites
        self._rule = ReplicaSpreadRule(sites, k)

    @property
    def imbalance(self) -> int:
        """The most slots by which any node's load is outside its bounds."""
        return max(
            max(least - load, load - most, 0)
            for least, load, most in zip(self.least, self.loads, self.most, strict=True)
        )

    def can_share_partition_with(self, node: int, others: Sequence[int]) -> bool:
        """Whether `node` may hold a partition together with `others`, given machines and zones."""
        sites = self._sites
        return node not in others and self._rule.has_capacity(
            sites[node], [sites[n] for n in others]
        )

    def may_replace_holder(self, taker: int, partition: int, holder: int) -> bool:
        """Whether `taker` may replace `holder` among the partition's first k replicas."""
        row = self.rows[partition][: self.k]
        return taker not in row and self.can_share_partition_with(
            taker, [node for node in row if node not in (holder, self.nobody)]
        )

    def replace_holder(self, taker: int, partition: int, holder: int) -> None:
        """Replace `holder` by `taker` in a partition's replica list; swap them if it has both."""
        row = self.rows[partition]
        slot = row.index(holder)
        if taker in row:
            row[row.index(taker)] = holder
            row[slot] = taker
            row[: self.k] = spread_over_domains(row[: self.k], self._sites.__getitem__)
        else:
            row[slot] = taker
        self.loads[holder] -= 1
        self.loads[taker] += 1

    def balance(self) -> None:
        """Move replica slots between nodes until the loads are as near their bounds as possible."""
        if not any(map(lt, self.loads, self.least)) and not any(map(gt, self.loads, self.most)):
            return
        held = _PartitionsByNode(self)
        for bounds in self.most, self.least:
            while chain := self._takeover_chain(held, bounds):
                for taker, partition, holder in chain:
                    held.remove(partition)
                    self.replace_holder(taker, partition, holder)
                    held.add(partition)

    def _takeover_chain(
        self, held: "_PartitionsByNode", bounds: Sequence[int]
    ) -> list[tuple[int, int, int]]:
        """The shortest chain of slot transfers from an overloaded to an underloaded node, or [].

        Args:
            held: the partitions of each node.
            bounds: the load bound of each node.

        Returns:
            taker, partition and holder of each takeover. Two takeovers in one partition never
            conflict: if they did, a shorter chain would exist.
        """
        reached = [node for node, load in enumerate(self.loads) if load > bounds[node]]
        origin: dict[int, tuple[int, int]] = {}
        unreached = dict.fromkeys(n for n in range(self.nobody) if self.loads[n] <= bounds[n])
        for holder in reached:
            for partition in held.samples(holder):
                # If the partition has a replica after the first k, only that node may take the
                # slot. Otherwise any node may.
                for taker in self.rows[partition][self.k : self.k + 1] or list(unreached):
                    if taker in unreached and self.may_replace_holder(taker, partition, holder):
                        origin[taker] = partition, holder
                        if self.loads[taker] < bounds[taker]:
                            return _chain_to(taker, origin)
                        del unreached[taker]
                        reached.append(taker)
        return []


class _PartitionsByNode:
    """The partitions of each node, grouped by their replicas (`_row_kind`).

    Partitions in one group allow the same slot transfers, so a search tries only one of each. A
    small cluster has few groups, however many partitions it has.
    """

    def __init__(self, table: ReplicaSlotTable) -> None:
        self._rows = table.rows
        self._k = table.k
        self._partitions: list[dict[tuple[int, ...], dict[int, None]]] = [{} for _ in table.loads]
        for partition in range(len(self._rows)):
            self.add(partition)

    def samples(self, node: int) -> Iterator[int]:
        """One of the node's partitions for each distinct combination of replicas (`_row_kind`)."""
        return (next(iter(partitions)) for partitions in self._partitions[node].values())

    def add(self, partition: int) -> None:
        kind = self._row_kind(partition)
        for node in kind[: self._k]:
            self._partitions[node].setdefault(kind, {})[partition] = None

    def remove(self, partition: int) -> None:
        kind = self._row_kind(partition)
        for node in set(kind[: self._k]):
            del self._partitions[node][kind][partition]
            if not self._partitions[node][kind]:
                del self._partitions[node][kind]

    def _row_kind(self, partition: int) -> tuple[int, ...]:
        """A partition's group: its first k replicas, sorted, and then its next replica."""
        row = self._rows[partition]
        k = self._k
        return *sorted(row[:k]), *row[k : k + 1]


def _chain_to(taker: int, origin: Mapping[int, tuple[int, int]]) -> list[tuple[int, int, int]]:
    chain = []
    while taker in origin:
        partition, holder = origin[taker]
        chain.append((taker, partition, holder))
        taker = holder
    return chain

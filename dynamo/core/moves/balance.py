"""Balancing: the fair load of each node, and takeovers that bring the loads there.

Nodes and zones are numbers here. A row is the list of nodes that hold one partition.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from math import ceil, floor
from operator import gt, lt
from typing import NamedTuple

from dynamo.core.cluster.zones import spread_over_zones

_ROUNDING = 1e-6
"""A share this close to a whole number is that number."""


class ZoneRule(NamedTuple):
    """How the copies of one partition spread over zones, as `spread_over_zones` does it.

    Each round takes one node of every zone that has one left. The last round may be incomplete.

    Attributes:
        rounds: the most copies in one zone.
        last: how many zones may hold that many; the others hold at most one less.
    """

    rounds: int
    last: int

    @classmethod
    def of(cls, zone_sizes: Sequence[int], copies: int) -> "ZoneRule":
        """The rule for this many copies, at most one for each node."""
        assert 0 < copies <= sum(zone_sizes), f"{copies} copies on {sum(zone_sizes)} nodes"
        rounds = 1
        while copies > (zones := sum(size >= rounds for size in zone_sizes)):
            copies -= zones
            rounds += 1
        return cls(rounds, copies)

    def room(self, zones: Sequence[int]) -> int:
        """A zone may get one more copy if it holds fewer than this.

        Args:
            zones: the zones of the copies so far.
        """
        if self.rounds == 1:
            return int(len(zones) < self.last)
        full = sum(zones.count(zone) == self.rounds for zone in set(zones))
        return self.rounds if full < self.last else self.rounds - 1


def fair_shares(
    weights: Sequence[int], zones: Sequence[int], partitions: int, copies: int
) -> list[float]:
    """The number of partitions that each node should hold.

    Proportional to the weights as far as possible: no node holds a partition twice, and a zone
    holds as many copies as `ZoneRule` demands. Whole numbers next to these shares can always be
    dealt.

    Args:
        weights: one for each node, at least 1.
        zones: the number of each node's zone, from 0.
        partitions: Q.
        copies: of each partition, at most one for each node.
    """
    by_zone: list[list[int]] = [[] for _ in range(max(zones) + 1)]
    for weight, zone in zip(weights, zones, strict=True):
        by_zone[zone].append(weight)
    rounds = ZoneRule.of([len(zone) for zone in by_zone], copies).rounds

    def load(zone: list[int], rate: float) -> float:
        return sum([min(partitions, rate * weight) for weight in zone])

    def load_by_rule(zone: list[int], rate: float) -> float:
        least, most = min(len(zone), rounds - 1), min(len(zone), rounds)
        return min(max(load(zone, rate), partitions * least), partitions * most)

    # At a rate of Q the lightest node holds everything.
    rate = _solve(
        lambda rate: sum([load_by_rule(zone, rate) for zone in by_zone]),
        partitions * copies,
        partitions,
    )
    rates = [_solve(partial(load, zone), load_by_rule(zone, rate), partitions) for zone in by_zone]
    return [
        min(partitions, rates[zone] * weight) for weight, zone in zip(weights, zones, strict=True)
    ]


def _solve(rising: Callable[[float], float], value: float, most: float) -> float:
    """Where a rising function reaches a value, between 0 and `most`."""
    low, high = 0.0, float(most)
    for _ in range(60):
        middle = (low + high) / 2
        if rising(middle) < value:
            low = middle
        else:
            high = middle
    return high


class Prefix:
    """The first k places of every row: who holds how many, and who may take them over.

    Attributes:
        rows: one for each partition, changed in place.
        k: the number of places.
        nobody: stands in empty places; the number after the last node.
        shares: the fair load of each node.
        loads: the number of places that each node holds, and the number of empty ones.
        least: the bounds of `loads`: whole numbers next to the shares, 0 empty places.
        most: the upper bounds.
    """

    def __init__(
        self, rows: list[list[int]], weights: Sequence[int], zones: Sequence[int], k: int
    ) -> None:
        self.rows = rows
        self.k = k
        self.nobody = len(weights)
        self.shares = fair_shares(weights, zones, len(rows), k)
        self.least = [*(floor(share + _ROUNDING) for share in self.shares), 0]
        self.most = [*(ceil(share - _ROUNDING) for share in self.shares), 0]
        self.loads = [0] * (self.nobody + 1)
        for row in rows:
            for node in row[:k]:
                self.loads[node] += 1
        self._zones = zones
        self._rule = ZoneRule.of([*Counter(zones).values()], k)

    def fits(self, node: int, others: Sequence[int]) -> bool:
        """Whether `node` may be in a row beside these nodes."""
        zones = [self._zones[other] for other in others]
        return node not in others and zones.count(self._zones[node]) < self._rule.room(zones)

    def may_take(self, taker: int, partition: int, holder: int) -> bool:
        """Whether `taker` may replace `holder` among the first k."""
        row = self.rows[partition][: self.k]
        return taker not in row and self.fits(
            taker, [node for node in row if node not in (holder, self.nobody)]
        )

    def take(self, taker: int, partition: int, holder: int) -> None:
        """Replace `holder` by `taker`. If the row has a place for `taker` already, they swap."""
        row = self.rows[partition]
        place = row.index(holder)
        if taker in row:
            row[row.index(taker)] = holder
            row[place] = taker
            row[: self.k] = spread_over_zones(row[: self.k], self._zones.__getitem__)
        else:
            row[place] = taker
        self.loads[holder] -= 1
        self.loads[taker] += 1

    def balance(self) -> None:
        """Bring the loads as close to their bounds as takeovers can."""
        if not any(map(lt, self.loads, self.least)) and not any(map(gt, self.loads, self.most)):
            return
        held = _Holdings(self)
        for bounds in self.most, self.least:
            while chain := self._chain(held, bounds):
                for taker, partition, holder in chain:
                    held.remove(partition)
                    self.take(taker, partition, holder)
                    held.add(partition)

    def _chain(self, held: "_Holdings", bounds: Sequence[int]) -> list[tuple[int, int, int]]:
        """The shortest chain of takeovers from a node above its bound to one below, or [].

        Args:
            held: the partitions of each node.
            bounds: of the loads.

        Returns:
            taker, partition and holder of each takeover. Two in one row do not get in each
            other's way, since a chain with two such takeovers has a shortcut.
        """
        reached = [node for node, load in enumerate(self.loads) if load > bounds[node]]
        origin: dict[int, tuple[int, int]] = {}
        unreached = dict.fromkeys(n for n in range(self.nobody) if self.loads[n] <= bounds[n])
        for holder in reached:
            for partition in held.samples(holder):
                # Either the next node of the row moves up, or any node joins the row.
                for taker in self.rows[partition][self.k : self.k + 1] or list(unreached):
                    if taker in unreached and self.may_take(taker, partition, holder):
                        origin[taker] = partition, holder
                        if self.loads[taker] < bounds[taker]:
                            return _chain_to(taker, origin)
                        del unreached[taker]
                        reached.append(taker)
        return []


class _Holdings:
    """The partitions of each node, by kind. Rows of one kind allow the same takeovers.

    A few nodes have few kinds, so a search among them does not take longer with more partitions.
    """

    def __init__(self, table: Prefix) -> None:
        self._rows, self._k = table.rows, table.k
        self._held: list[dict[tuple[int, ...], dict[int, None]]] = [{} for _ in table.loads]
        for partition in range(len(self._rows)):
            self.add(partition)

    def samples(self, node: int) -> Iterator[int]:
        """One partition of each kind that a node holds."""
        return (next(iter(partitions)) for partitions in self._held[node].values())

    def add(self, partition: int) -> None:
        kind = self._kind(partition)
        for node in kind[: self._k]:
            self._held[node].setdefault(kind, {})[partition] = None

    def remove(self, partition: int) -> None:
        kind = self._kind(partition)
        for node in set(kind[: self._k]):
            del self._held[node][kind][partition]
            if not self._held[node][kind]:
                del self._held[node][kind]

    def _kind(self, partition: int) -> tuple[int, ...]:
        """The first k nodes of a row in any order, and the next one."""
        row, k = self._rows[partition], self._k
        return *sorted(row[:k]), *row[k : k + 1]


def _chain_to(taker: int, origin: Mapping[int, tuple[int, int]]) -> list[tuple[int, int, int]]:
    chain = []
    while taker in origin:
        partition, holder = origin[taker]
        chain.append((taker, partition, holder))
        taker = holder
    return chain

"""Counts nodes in the cluster's quorum unit, for the rules that do not concern one key.

The processes of a machine fail, stall and lose their network together. If quorums count machines,
a rule that needs "another node" or "most nodes" therefore needs another machine, or most machines.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from fractions import Fraction
from itertools import chain, zip_longest

from dynamo.core.ids import NodeId


class QuorumUnits:
    """Groups nodes into *units*: machines if quorums count those, and otherwise single nodes.

    Attributes:
        machines_max: see `Placement.quorum_machines_max`.
        are_machines: quorums count machines, and there is more than one.
    """

    def __init__(self, machines: Mapping[NodeId, str], machines_max: int) -> None:
        self.machines_max = machines_max
        self.are_machines = machines_max > 1
        self._machines = machines if self.are_machines else {}
        self._colocated: dict[NodeId, frozenset[NodeId]] = {}
        for nodes in self.group(self._machines):
            self._colocated.update(dict.fromkeys(nodes, frozenset(nodes)))

    def unit_of(self, node: NodeId) -> str:
        """The name of a node's unit."""
        return self._machines.get(node, node)

    def group(self, nodes: Iterable[NodeId]) -> list[list[NodeId]]:
        """The nodes of each unit, in their original order."""
        groups: dict[str, list[NodeId]] = {}
        for node in nodes:
            groups.setdefault(self.unit_of(node), []).append(node)
        return list(groups.values())

    def can_meet_quorum(self, nodes: Collection[NodeId], needed: int) -> bool:
        """Whether there are enough nodes, on enough machines, for an R or W of `needed`."""
        return len(nodes) >= needed and len(self.group(nodes)) >= min(needed, self.machines_max)

    def outside_unit_of(self, node: NodeId, nodes: Set[NodeId]) -> Set[NodeId]:
        """The subset of `nodes` that does not fail together with `node`."""
        return nodes - self._colocated.get(node, {node})

    def interleave(self, nodes: Sequence[NodeId]) -> Sequence[NodeId]:
        """Reorder nodes so that the first few span as many units as possible."""
        if not self.are_machines:
            return nodes
        return [node for node in chain(*zip_longest(*self.group(nodes))) if node is not None]

    def share_of(self, nodes: Set[NodeId], among: Set[NodeId]) -> float:
        """The fraction of `among` that is in `nodes`, giving every unit the same weight."""
        if not (self.are_machines and among):
            return len(among & nodes) / max(len(among), 1)
        shares = [Fraction(len(nodes & set(group)), len(group)) for group in self.group(among)]
        return float(sum(shares) / len(shares))

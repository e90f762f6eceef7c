"""The set of active faults. They can overlap, and each can be ended separately. No IO."""

from collections.abc import Collection
from typing import Final

from chaos.faults.fault import VERBS, FaultSpec, parse_groups
from chaos.faults.links import Direction, split

CUTS: Final = ("split", "cut")
STOP_VERBS: Final = ("kill", "pause")

Target = Direction | str
"""What a fault affects: the traffic from one node to another (`Direction`), or a node by name."""


class ActiveFaults:
    """The active faults, oldest first, each with the links or nodes that it still affects."""

    def __init__(self) -> None:
        self._faults: dict[object, tuple[FaultSpec, frozenset[Target]]] = {}

    def __contains__(self, key: object) -> bool:
        return key in self._faults

    def begin(self, key: object, fault: FaultSpec, nodes: Collection[str]) -> None:
        """Add a fault, which `undo(key)` ends.

        Without a key, the fault replaces earlier faults of its kind: a split replaces all splits
        and cuts, and any other fault replaces them only on the links or nodes that it affects.
        """
        targets = frozenset[Target](fault.ways(nodes) or fault.nodes)
        if key is None:
            verbs = CUTS if fault.verb in CUTS else [fault.verb]
            self.end(verbs, None if fault.verb == "split" else targets)
        self._faults[key or object()] = (fault, targets)

    def undo(self, key: object) -> tuple[str, ...]:
        """End the fault with this key, if still active. Returns the nodes that it affected."""
        _, targets = self._faults.pop(key, (None, ()))
        return tuple(target for target in targets if isinstance(target, str))

    def end(self, verbs: Collection[str], targets: Collection[Target] | None = None) -> None:
        """End the faults of the kinds in `verbs` on `targets`, or everywhere if that is None."""
        for key, (fault, own) in list(self._faults.items()):
            if fault.verb not in verbs:
                continue
            if targets is not None and (left := own.difference(targets)):
                self._faults[key] = (fault, left)
            else:
                del self._faults[key]

    def heal(self, source: str, target: str, nodes: Collection[str]) -> None:
        """End the faults between `source` and `target`, except for kills and pauses.

        Without `target`, end all faults of `source`. Without either, end the faults of all nodes.
        """
        targets: set[Target] | None = None
        if source or target:
            groups = parse_groups([source, target] if target else [source], nodes)
            targets = {*split(groups)} if target else {*split([*groups, nodes]), *groups[0]}
        self.end(VERBS.keys() - STOP_VERBS, targets)

    def faults_by_direction(self, *verbs: str) -> dict[Direction, FaultSpec]:
        """For each affected link direction, the newest fault of the kinds in `verbs`."""
        return {
            way: fault for way, fault in self._last(verbs).items() if isinstance(way, Direction)
        }

    def faults_by_node(self, *verbs: str) -> dict[str, FaultSpec]:
        """For each affected node, the newest fault of the kinds in `verbs`."""
        return {node: fault for node, fault in self._last(verbs).items() if isinstance(node, str)}

    def _last(self, verbs: Collection[str]) -> dict[Target, FaultSpec]:
        chosen = (each for each in self._faults.values() if each[0].verb in verbs)
        return {target: fault for fault, targets in chosen for target in targets}

"""The faults that are in force. They add up, and each can end by itself. Pure."""

from collections.abc import Collection
from typing import Final

from chaos.model.links import Way, split
from chaos.model.verbs import VERBS, FaultSpec, parse_groups

CUTS: Final = ("split", "cut")
STOPS: Final = ("kill", "pause")

Target = Way | str
"""What a fault affects: ways, or else nodes."""


class InForce:
    """Faults in the order of their beginning, each with the targets that it still affects."""

    def __init__(self) -> None:
        self._faults: dict[object, tuple[FaultSpec, frozenset[Target]]] = {}

    def __contains__(self, key: object) -> bool:
        return key in self._faults

    def begin(self, key: object, fault: FaultSpec, nodes: Collection[str]) -> None:
        """Add a fault, which `undo(key)` ends. Without a key, it replaces those of its kind.

        A split then replaces all cuts, and any other fault the earlier ones of its targets.
        """
        targets = frozenset[Target](fault.ways(nodes) or fault.nodes)
        if key is None:
            verbs = CUTS if fault.verb in CUTS else [fault.verb]
            self.end(verbs, None if fault.verb == "split" else targets)
        self._faults[key or object()] = (fault, targets)

    def undo(self, key: object) -> tuple[str, ...]:
        """End one fault, unless it has ended. Returns the nodes among its targets."""
        _, targets = self._faults.pop(key, (None, ()))
        return tuple(target for target in targets if isinstance(target, str))

    def end(self, verbs: Collection[str], targets: Collection[Target] | None = None) -> None:
        """End the faults with these verbs for these targets, or for all."""
        for key, (fault, own) in list(self._faults.items()):
            if fault.verb not in verbs:
                continue
            if targets is not None and (left := own.difference(targets)):
                self._faults[key] = (fault, left)
            else:
                del self._faults[key]

    def heal(self, source: str, target: str, nodes: Collection[str]) -> None:
        """End the faults between two groups, of one, or all; but no kill or pause."""
        targets: set[Target] | None = None
        if source or target:
            groups = parse_groups([source, target] if target else [source], nodes)
            targets = {*split(groups)} if target else {*split([*groups, nodes]), *groups[0]}
        self.end(VERBS.keys() - STOPS, targets)

    def on_ways(self, *verbs: str) -> dict[Way, FaultSpec]:
        """For each affected way, the last fault with one of these verbs."""
        return {way: fault for way, fault in self._last(verbs).items() if isinstance(way, Way)}

    def on_nodes(self, *verbs: str) -> dict[str, FaultSpec]:
        """For each affected node, the last fault with one of these verbs."""
        return {node: fault for node, fault in self._last(verbs).items() if isinstance(node, str)}

    def _last(self, verbs: Collection[str]) -> dict[Target, FaultSpec]:
        chosen = (each for each in self._faults.values() if each[0].verb in verbs)
        return {target: fault for fault, targets in chosen for target in targets}

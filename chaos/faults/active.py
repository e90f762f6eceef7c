"""The set of active faults, and the state of links and nodes that follows from it. No IO."""

from collections.abc import Collection, Iterator, Sequence

from chaos.faults import links
from chaos.faults.fault import Fault, parse_groups
from chaos.faults.kinds import KINDS, FaultScope, kinds_in
from chaos.faults.links import CutKind, Direction, Link, LinkEffect, Toxic, TrafficKind

Target = Direction | str
"""What a fault affects: the traffic in one direction, or a node by name."""


class ActiveFaults:
    """The active faults, oldest first. They can overlap, and each can be ended separately.

    Where two faults of one kind affect the same node or direction, the newer one takes precedence.
    """

    def __init__(self) -> None:
        self._faults: dict[object, tuple[Fault, frozenset[Target]]] = {}

    def __contains__(self, key: object) -> bool:
        return key in self._faults

    def __iter__(self) -> Iterator[tuple[Fault, frozenset[Target]]]:
        """Each fault with the directions or nodes that it still affects."""
        return iter(self._faults.values())

    def begin(
        self, key: object, fault: Fault, nodes: Collection[str], clients: Collection[str] = ()
    ) -> None:
        """Add a fault, which `end_by_key(key)` ends.

        Without a key, the fault replaces earlier faults of its kind: a split replaces all cuts,
        and any other fault replaces them only on the links or nodes that it affects.
        """
        targets = frozenset[Target](fault.directions(nodes, clients) or fault.nodes)
        if key is None:
            kinds = kinds_in(FaultScope.CUT) if fault.scope is FaultScope.CUT else [fault.kind]
            self.end_kinds(kinds, None if fault.kind == "split" else targets)
        self._faults[key or object()] = (fault, targets)

    def end_by_key(self, key: object) -> None:
        """End the fault with this key, if it is still active."""
        self._faults.pop(key, None)

    def end_kinds(
        self, kinds: Collection[str] = KINDS, targets: Collection[Target] | None = None
    ) -> None:
        """End the faults of these kinds on `targets`, or everywhere if that is None."""
        for key, (fault, own) in list(self._faults.items()):
            if fault.kind not in kinds:
                continue
            if targets is not None and (left := own.difference(targets)):
                self._faults[key] = (fault, left)
            else:
                del self._faults[key]

    def end_between(
        self, source: str, target: str, nodes: Collection[str], clients: Collection[str] = ()
    ) -> None:
        """End the faults between `source` and `target`, except for those that stop nodes.

        Without `target`, end all faults of `source`. Without either, end the faults of all nodes.
        """
        targets: set[Target] | None = None
        if source or target:
            sides = parse_groups([source, target] if target else [source], nodes)
            between = links.split(sides if target else [*sides, [*nodes, *clients]])
            targets = {
                direction
                for traffic in TrafficKind
                for direction in links.narrow_to_traffic(traffic, between)
            }
            targets.update(() if target else sides[0])
        self.end_kinds(KINDS.keys() - kinds_in(FaultScope.PROCESS), targets)

    def faults_of_node(self, node: str) -> dict[str, Fault]:
        """The faults of one node, by kind."""
        return {fault.kind: fault for fault, targets in self if node in targets}

    def faults_by_direction(self, kinds: Sequence[str]) -> dict[Direction, Fault]:
        """For each affected direction, the newest fault of these kinds, unless it has no effect."""
        newest = {
            target: fault for fault, targets in self if fault.kind in kinds for target in targets
        }
        return {
            target: fault
            for target, fault in newest.items()
            if isinstance(target, Direction) and not fault.has_no_effect
        }

    def cut_directions(self) -> dict[CutKind, set[Direction]]:
        """The directions that are cut, by what happens to their bytes."""
        found: dict[CutKind, set[Direction]] = {}
        for fault, targets in self:
            if fault.scope is FaultScope.CUT:
                directions = (target for target in targets if isinstance(target, Direction))
                found.setdefault(fault.cut_kind, set()).update(directions)
        return found

    def link_effect(self, existing: Collection[Link]) -> LinkEffect:
        """What all faults together do to these links."""
        toxics: dict[Link, dict[str, Toxic]] = {}
        for kind in kinds_in(FaultScope.TRAFFIC):
            for direction, fault in sorted(self.faults_by_direction([kind]).items()):
                for link, stream in direction.streams:
                    if link in existing and (toxic := fault.make_toxic(stream)):
                        toxics.setdefault(link, {})[f"{kind}_{stream}"] = toxic
        refused = frozenset[Link]()
        for how, directions in self.cut_directions().items():
            effect = links.cut(directions, how, existing)
            refused |= effect.refused
            for link, named in effect.toxics.items():
                toxics.setdefault(link, {}).update(named)
        return LinkEffect(refused=refused, toxics=toxics)

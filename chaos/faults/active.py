"""The set of active faults, and the state of links and nodes that follows from it. No IO."""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from chaos.errors import SettingError
from chaos.faults import links
from chaos.faults.fault import Fault, parse_groups
from chaos.faults.kinds import KINDS, FaultScope, kinds_in
from chaos.faults.links import CutKind, Direction, Link, LinkEffect, Toxic, TrafficKind

Target = Direction | str
"""What a fault affects: the traffic in one direction, or a node by name."""


class _Entry(NamedTuple):
    """An active fault.

    Attributes:
        initial: its targets when it began.
        targets: those on which it has not been ended.
        hides: the kinds of older fault that have no effect on `targets` while it lasts.
        is_dormant: it is a repeating fault between two occurrences, and has no effect.
    """

    fault: Fault
    initial: frozenset[Target]
    targets: frozenset[Target]
    hides: Collection[str]
    is_dormant: bool = False


class ActiveFaults:
    """The active faults, oldest first. They can overlap, and each can be ended separately.

    Where two faults of one kind affect the same node or direction, the newer one takes precedence.
    """

    def __init__(self) -> None:
        self._faults: dict[object, _Entry] = {}

    def __contains__(self, key: object) -> bool:
        return key in self._faults

    def __iter__(self) -> Iterator[tuple[Fault, frozenset[Target]]]:
        """Each fault with the directions or nodes that it still affects."""
        entries = [entry for entry in self._faults.values() if not entry.is_dormant]
        for index, (fault, _, targets, *_) in enumerate(entries):
            hidden = [newer.targets for newer in entries[index + 1 :] if fault.kind in newer.hides]
            if (left := targets.difference(*hidden)) or not hidden:
                yield fault, left

    def begin(
        self, key: object, fault: Fault, nodes: Collection[str], clients: Collection[str] = ()
    ) -> object:
        """Add a fault, and return the key with which `end_by_key` ends it.

        Without a key, the fault replaces earlier faults of its kind: a split replaces all cuts,
        and any other fault replaces those that it covers. A link fault that it covers only in part
        takes full effect again when the new fault ends.
        """
        targets = frozenset[Target](fault.directions(nodes, clients) or fault.nodes)
        hides = _related_kinds(fault.kind) if key is None else ()
        if fault.kind == "split" or not fault.is_link_fault:
            self.end_kinds(hides, None if fault.kind == "split" else targets)
        for old_key, old in list(self._faults.items()):
            if old.fault.kind in hides and old.targets <= targets:
                del self._faults[old_key]
        key = key or object()
        self._faults[key] = _Entry(fault, targets, targets, hides)
        return key

    def set_dormant(self, key: object, *, is_dormant: bool) -> None:
        """End or begin an occurrence of a repeating fault."""
        self._faults[key] = self._faults[key]._replace(is_dormant=is_dormant)

    def repeating_faults(self) -> list[Fault]:
        """The repeating faults, even if dormant. A node fault is listed for each node."""
        return [
            part
            for fault, _, targets, *_ in self._faults.values()
            if fault.every_s
            for part in _remaining_parts(fault, targets)
        ]

    def flapping_pairs(self, nodes: Collection[str]) -> set[tuple[str, str]]:
        """The pairs of nodes that a repeating fault affects, and no other fault separates."""
        flapping = set[tuple[str, str]]()
        separated = set[tuple[str, str]]()
        for fault, _, targets, *_ in self._faults.values():
            pairs = {pair for target in targets for pair in _pairs_of(target, nodes)}
            if fault.every_s:
                flapping |= pairs
            elif fault.scope in (FaultScope.CUT, FaultScope.PROCESS):
                separated |= pairs
        return flapping - separated

    def end_by_key(self, key: object) -> None:
        """End the fault with this key, if it is still active."""
        self._faults.pop(key, None)

    def end_kinds(
        self, kinds: Collection[str] = KINDS, targets: Collection[Target] | None = None
    ) -> None:
        """End the faults of these kinds on `targets`, or everywhere if that is None."""
        for key, entry in list(self._faults.items()):
            if entry.fault.kind not in kinds:
                continue
            if targets is not None and (left := entry.targets.difference(targets)):
                self._faults[key] = entry._replace(targets=left)
            else:
                del self._faults[key]

    def end_between(
        self, source: str, target: str, nodes: Collection[str], clients: Collection[str] = ()
    ) -> None:
        """End the faults between `source` and `target`, except for those that stop nodes.

        Without `target`, end all faults of `source`. Without either, end the faults of all nodes.
        If `source` is a fault, such as "throttle n1", end only that fault.
        """
        if source.partition(" ")[0] in KINDS:
            self._end_one(f"{source} {target}", nodes, clients)
            return
        targets: set[Target] | None = None
        if source or target:
            sides = parse_groups([source, target] if target else [source], nodes)
            between = links.split(sides if target else [*sides, [*nodes, *clients]])
            targets = _with_all_traffic(between)
            targets.update(() if target else sides[0])
        self.end_kinds(KINDS.keys() - kinds_in(FaultScope.PROCESS), targets)

    def _end_one(self, text: str, nodes: Collection[str], clients: Collection[str]) -> None:
        """End the fault that `text` names, whatever its amounts, or all faults of a bare kind.

        Raises:
            SettingError: the text is invalid, or names a link fault that is not active.
        """
        kind, *words = text.split()
        scope = KINDS[kind].scope
        if scope is FaultScope.PROCESS:
            raise SettingError(f"heal does not end {kind}; use start instead")
        if not words:
            self.end_kinds([kind])
            return
        # The offset is the only required option, and is irrelevant here.
        fault = Fault.parse(f"{text} 0" if scope is FaultScope.CLOCK and not words[1:] else text)
        targets = frozenset[Target](fault.directions(nodes, clients) or fault.nodes)
        same = [
            key
            for key, entry in self._faults.items()
            if (entry.fault.kind, entry.initial) == (kind, targets)
        ]
        if same and fault.is_link_fault:
            for key in same:
                self.end_by_key(key)
        elif not fault.is_link_fault:
            self.end_kinds([kind], targets)
        elif kind != "split" and len(fault.groups) > 1:  # these links may be part of other faults
            directions = fault.directions(nodes, clients)
            self.end_kinds(
                _related_kinds(kind), directions if fault.only else _with_all_traffic(directions)
            )
        else:
            active = "; ".join(map(str, self.healable_faults())) or "none"
            raise SettingError(f"`{text.strip()}` is not active; the active faults are: {active}")

    def healable_faults(self) -> list[Fault]:
        """The faults that `end_between` can end by name. A node fault is listed for each node."""
        return [
            part
            for fault, _, targets, *_ in self._faults.values()
            if fault.scope is not FaultScope.PROCESS and not fault.has_no_effect
            for part in _remaining_parts(fault, targets)
        ]

    def is_partly_ended(self, fault: Fault) -> bool:
        """Whether an active fault has been ended on some of its links or nodes."""
        return any(
            one.fault is fault and one.targets != one.initial for one in self._faults.values()
        )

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


def _remaining_parts(fault: Fault, targets: Collection[Target]) -> list[Fault]:
    """A link fault itself, or a node fault for each of its nodes that is still in `targets`."""
    if fault.is_link_fault:
        return [fault]
    return [part for part in fault.split_by_node() if part.nodes[0] in targets]


def _pairs_of(target: Target, nodes: Collection[str]) -> list[tuple[str, str]]:
    """The (caller, callee) pairs whose requests need this node or direction."""
    if isinstance(target, Direction):
        return [link for link, _ in target.streams]
    return [link for link in links.all_links(nodes) if target in link]


def _related_kinds(kind: str) -> Collection[str]:
    """The kinds that replace each other. All ways to cut links count as one kind."""
    return kinds_in(FaultScope.CUT) if KINDS[kind].scope is FaultScope.CUT else (kind,)


def _with_all_traffic(directions: Collection[Direction]) -> set[Target]:
    """These directions, and also their requests and their replies alone."""
    return {
        direction
        for traffic in TrafficKind
        for direction in links.narrow_to_traffic(traffic, directions)
    }

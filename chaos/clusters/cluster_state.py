"""Describes the active faults of a cluster, and their effect on its clients. No IO."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, TypeVar

from msgspec import Struct

from chaos.checkers.predictions.availability import READ, is_answered
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Placement

_HARMLESS_DELAY_MS: Final = 400
"""The largest link delay at which nodes are sure to see each other as up. With more, heartbeats may
be late enough for the nodes to suspect each other at times."""

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


class ShownNode(Struct, frozen=True):
    """A node's HTTP address, and its `ProcessState`."""

    url: str
    state: str


class ClusterState(Struct, frozen=True, kw_only=True):
    """The nodes of a cluster and the faults between them.

    Attributes:
        cuts: (source, target), where nothing that the source sends reaches the target.
        delays: (source, target, milliseconds).
        others: a sentence for each wrong clock, and each node that loses replies.
    """

    nodes: Mapping[str, ShownNode]
    cuts: Sequence[tuple[str, str]] = ()
    delays: Sequence[tuple[str, str, int]] = ()
    others: Sequence[str] = ()

    @property
    def sides(self) -> list[list[str]]:
        """The sides of a network split: groups of serving nodes that cannot reach other groups."""
        sides, left = [], self.serving
        while left:
            side = left[:1]
            for node in side:
                side += [other for other in left if other not in side and self.reaches(node, other)]
            sides.append([node for node in left if node in side])
            left = [node for node in left if node not in side]
        return sides

    @property
    def serving(self) -> list[str]:
        """The nodes that are neither paused nor down."""
        return [name for name, node in self.nodes.items() if node.state == "serving"]

    def reaches(self, source: str, target: str) -> bool:
        """Whether `source` gets answers from `target`. A cut in either direction prevents that."""
        return (
            {source, target} <= set(self.serving)
            and (source, target) not in self.cuts
            and (target, source) not in self.cuts
        )

    def expects_up(self, source: str, target: str) -> bool | None:
        """Whether the failure detector of `source` should eventually see `target` as up.

        None if their link is so slow that either opinion is possible.
        """
        if not self.reaches(source, target):
            return False
        return None if (source, target) in self._slow_links else True

    @property
    def _slow_links(self) -> list[tuple[str, str]]:
        return [(a, b) for a, b, delay_ms in self.delays if delay_ms > _HARMLESS_DELAY_MS]

    def faults(self) -> list[str]:
        """A short description of each active fault."""
        down = _grouped((node.state, name) for name, node in self.nodes.items())
        down.pop("serving", None)
        both = [(a, b) for a, b in self.cuts if (b, a) in self.cuts]
        slow = _grouped((f"{delay_ms} ms", (a, b)) for a, b, delay_ms in self.delays)
        return [
            *(f"{','.join(names)} {state}" for state, names in down.items()),
            *(f"{a} cut off from {b}" for a, b in _group_pairs(both)),
            *(f"{a} cannot send to {b}" for a, b in _group_pairs(set(self.cuts) - set(both))),
            *(f"{ms} between {a} and {b}" for ms in slow for a, b in _group_pairs(slow[ms])),
            *self.others,
        ]

    def meaning(self, primaries: Sequence[Sequence[str]]) -> str:
        """Say which nodes can reach a majority quorum, given each partition's primaries."""
        if self._slow_links:
            worst = ClusterState(nodes=self.nodes, cuts=[*self.cuts, *self._slow_links])
            return f"Such slow links may act like cut ones. At worst: {worst.meaning(primaries)}"
        sloppy = [node for node in self.serving if self._percent(node, primaries, sloppy=True)]
        if not sloppy:
            return "No node reaches a quorum."
        strict = _grouped((self._percent(node, primaries, sloppy=False), node) for node in sloppy)
        if list(strict) == [100]:
            said = f"Sloppy and strict quorums work for all keys at {','.join(sloppy)}"
        else:
            shares = (f"{percent} % at {','.join(nodes)}" for percent, nodes in strict.items())
            said = f"Sloppy quorums work for all keys, strict ones for {' and '.join(shares)}"
        alone = [node for node in self.serving if node not in sloppy]
        return f"{said}; no quorum works at {','.join(alone)}." if alone else f"{said}."

    def _percent(self, node: str, primaries: Sequence[Sequence[str]], *, sloppy: bool) -> int:
        def has_quorum(replicas: Sequence[str]) -> bool:
            majority = len(replicas) // 2 + 1
            placement = Placement(
                bucket="",
                key="",
                primaries=tuple(replicas),
                stand_ins=tuple(other for other in self.nodes if other not in replicas),
            )
            mode = ConsistencyMode(r=majority, w=majority, sloppy=sloppy)
            return is_answered(placement, mode, READ, node, self.reaches)

        return round(100 * sum(map(has_quorum, primaries)) / len(primaries))


def _grouped(pairs: Iterable[tuple[_Key, _Value]]) -> dict[_Key, list[_Value]]:
    groups: dict[_Key, list[_Value]] = {}
    for key, value in pairs:
        groups.setdefault(key, []).append(value)
    return groups


def _group_pairs(ways: Collection[tuple[str, str]]) -> list[tuple[str, str]]:
    """Merge (source, target) pairs into pairs of groups, such as ("n1,n2", "n3,n4").

    Sources with the same targets form one group. A pair and its reverse are listed only once.
    """
    left, bundles = sorted(ways, key=lambda way: [(len(name), name) for name in way]), []
    while left:
        by_source = _grouped(left)
        targets = by_source[left[0][0]]
        sources = [source for source in by_source if by_source[source] == targets]
        bundles.append((",".join(sources), ",".join(targets)))
        left = [(a, b) for a, b in left if a not in sources and not (a in targets and b in sources)]
    return bundles

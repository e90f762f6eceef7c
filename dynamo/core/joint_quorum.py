"""Quorums of a partition that moves: the old replicas and the new ones, each by themselves.

While a partition moves from one replica set to another, a request needs its quorum in both. So it
has a replica in common with every request that knows only one of the sets, and none of them can
miss a write of the other (`core/cluster/placement.py` has the proof).

    old A B C, new A B D, W=2        enough: A B, or A C D, or B C D

A node in both sets counts in both. A stand-in counts where the node that it replaces does. If there
are too few stand-ins for a set, a sloppy quorum needs those of its places that are filled, and W
nodes in all. So any W nodes take a sloppy write, as when nothing moves.

The sets can have different sizes: the cluster or the bucket's `n_val` grows or shrinks. Then a set
of s nodes needs the same share of them, R * s / N rounded up. Since R + W > N, two such quorums
still have a node in common.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from functools import lru_cache

from dynamo.core.ids import NodeId
from dynamo.core.machine_quorum import Confirms, MachineReadTally, MachineWriteTally
from dynamo.core.quorum import (
    ReadQuorum,
    ReadTally,
    Shortfall,
    Verdict,
    WriteQuorum,
    WriteTally,
    joined,
)

Sets = Sequence[Set[NodeId]]
"""The replica sets of a partition that moves, the old one first."""


class JointWriteTally(WriteTally):
    """Counts the copies of a write in each set, and in all together. `asked_all` comes first."""

    __slots__ = ("_parts", "_sets")

    def __init__(self, quorum: WriteQuorum, sets: Sets) -> None:
        super().__init__(quorum)
        self._sets = sets
        self._parts: list[tuple[Set[str], WriteTally]] = []

    def _of(self, place: str) -> Iterator[WriteTally]:
        return (tally for nodes, tally in self._parts if place in nodes)

    def asked_all(self, slots: Iterable[tuple[str, str | None]]) -> None:
        slots, quorum = [*slots], self._quorum
        for nodes, most in _counted(self._sets, slots, sloppy=quorum.sloppy and not quorum.pw):
            self._parts.append((nodes, WriteTally(_write_quorum(quorum, len(nodes), most))))
        for node, stands_in_for in slots:
            self.asked(primary=stands_in_for is None, place=stands_in_for or node)

    def asked(self, *, primary: bool, place: str = "") -> None:
        super().asked(primary=primary)
        for tally in self._of(place):
            tally.asked(primary=primary)

    def stored(self, *, primary: bool, place: str = "") -> None:
        super().stored(primary=primary)
        for tally in self._of(place):
            tally.stored(primary=primary)

    def failed(self, *, primary: bool, place: str = "") -> None:
        super().failed(primary=primary)
        for tally in self._of(place):
            tally.failed(primary=primary)

    @property
    def verdict(self) -> Verdict:
        """Met if every set has its quorum, lost if one cannot have it any more."""
        return joined([super().verdict, *(tally.verdict for _, tally in self._parts)])

    def shortfall(self, *, before_sending: bool = False) -> Shortfall:
        """What the set lacks that decides."""
        for _, tally in self._parts:
            if tally.verdict is Verdict.LOST:
                return tally.shortfall(before_sending=before_sending)
        return super().shortfall(before_sending=before_sending)


class JointReadTally(ReadTally):
    """Counts the answers to a read in each set, and in all together.

    New replicas are still copying. That they hold nothing says nothing about the key, but it
    counts as an answer. So only the old set decides whether "not found" counts (`notfound_ok`).
    It never decides alone that the key is nowhere: the new set may have taken writes by itself.
    """

    __slots__ = ("_is_found", "_old", "_parts", "_sets", "_wanted")

    def __init__(self, quorum: ReadQuorum, sets: Sets) -> None:
        super().__init__(replace(quorum, notfound_ok=True, basic_quorum=False))
        self._wanted = quorum
        self._sets = sets
        self._parts: list[tuple[Set[str], ReadTally]] = []
        self._is_found = False

    def _of(self, place: str) -> Iterator[ReadTally]:
        return (tally for nodes, tally in self._parts if place in nodes)

    def asked_all(self, slots: Iterable[tuple[str, str | None]]) -> None:
        slots, wanted = [*slots], self._wanted
        for nodes, most in _counted(self._sets, slots, sloppy=wanted.sloppy and not wanted.pr):
            quorum = self._quorum if self._parts else wanted
            self._parts.append((nodes, ReadTally(_read_quorum(quorum, len(nodes), most))))
        self._old = self._parts[0][1]
        for node, stands_in_for in slots:
            self.asked(primary=stands_in_for is None, place=stands_in_for or node)

    def asked(self, *, primary: bool, place: str = "") -> None:
        super().asked(primary=primary)
        for tally in self._of(place):
            tally.asked(primary=primary)

    def found(self, *, primary: bool, place: str = "") -> None:
        super().found(primary=primary)
        self._is_found = True
        for tally in self._of(place):
            tally.found(primary=primary)

    def missing(self, *, primary: bool, place: str = "") -> None:
        super().missing(primary=primary)
        for tally in self._of(place):
            tally.missing(primary=primary)

    def failed(self, *, primary: bool, place: str = "") -> None:
        super().failed(primary=primary)
        for tally in self._of(place):
            tally.failed(primary=primary)

    def retracted(self, *, primary: bool, place: str = "") -> None:
        super().retracted(primary=primary)
        for tally in self._of(place):
            tally.retracted(primary=primary)

    @property
    def verdict(self) -> Verdict:
        """Met if every set has its quorum, lost if one cannot have it any more."""
        others = self._others()
        if others is Verdict.PENDING and self._old.may_be_not_found:
            return others
        return joined([self._old.verdict, others])

    def _others(self) -> Verdict:
        return joined([super().verdict, *(tally.verdict for _, tally in self._parts[1:])])

    @property
    def only_not_found(self) -> bool:
        """Whether `may_be_not_found`, and no node holds the key."""
        return self.may_be_not_found and not self._is_found

    @property
    def may_be_not_found(self) -> bool:
        """Whether no old replica failed, one lacks the key, and the new set has its quorum."""
        return self._old.may_be_not_found and self._others() is Verdict.MET

    def shortfall(self, *, before_sending: bool = False) -> Shortfall:
        """What the set lacks that decides."""
        for _, tally in self._parts:
            if tally.verdict is Verdict.LOST:
                return tally.shortfall(before_sending=before_sending)
        return super().shortfall(before_sending=before_sending)


class _JointMachineWriteTally(MachineWriteTally, JointWriteTally):
    """Counts machines, and the nodes of both sets."""


class _JointMachineReadTally(MachineReadTally, JointReadTally):
    """Counts machines, and the nodes of both sets."""


def write_tally(
    quorum: WriteQuorum, sets: Sets, machines: Mapping[NodeId, str] | None = None
) -> WriteTally:
    """The tally of a write; `sets` and `machines` are those of its preference list."""
    if machines and quorum.node_confirms > 1:
        tally = _JointMachineWriteTally(quorum, sets) if sets else MachineWriteTally(quorum)
        tally.confirms = Confirms(quorum.node_confirms, machines)
        return tally
    return JointWriteTally(quorum, sets) if sets else WriteTally(quorum)


def read_tally(
    quorum: ReadQuorum, sets: Sets, machines: Mapping[NodeId, str] | None = None
) -> ReadTally:
    """The tally of a read; `sets` and `machines` are those of its preference list."""
    if machines and quorum.node_confirms > 1:
        tally = _JointMachineReadTally(quorum, sets) if sets else MachineReadTally(quorum)
        tally.confirms = Confirms(quorum.node_confirms, machines)
        return tally
    return JointReadTally(quorum, sets) if sets else ReadTally(quorum)


def _counted(
    sets: Sets, slots: Iterable[tuple[str, str | None]], *, sloppy: bool
) -> list[tuple[Set[str], int]]:
    """The sets that need a quorum, each with the most answers that it can ask for."""
    places = {stands_in_for or node for node, stands_in_for in slots}
    if not sloppy or not places:
        return [(nodes, len(nodes)) for nodes in sets]
    reached: list[Set[str]] = [nodes for nodes in sets if nodes & places] or [places]
    return [(nodes, len(nodes & places)) for nodes in reached]


@lru_cache
def _write_quorum(quorum: WriteQuorum, nodes: int, most: int) -> WriteQuorum:
    return replace(
        quorum,
        n=nodes,
        w=min(share_of(quorum.w, nodes, quorum.n), most),
        pw=share_of(quorum.pw, nodes, quorum.n),
        dw=min(share_of(quorum.dw, nodes, quorum.n), most),
        node_confirms=min(share_of(quorum.node_confirms, nodes, quorum.n), most),
    )


@lru_cache
def _read_quorum(quorum: ReadQuorum, nodes: int, most: int) -> ReadQuorum:
    return replace(
        quorum,
        n=nodes,
        r=min(share_of(quorum.r, nodes, quorum.n), most),
        pr=share_of(quorum.pr, nodes, quorum.n),
        node_confirms=min(share_of(quorum.node_confirms, nodes, quorum.n), most),
    )


def share_of(needed: int, nodes: int, n: int) -> int:
    """How many of some nodes correspond to `needed` of n."""
    return min(-(-needed * nodes // n), nodes)

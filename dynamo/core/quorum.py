"""Quorums: what a read or write needs, and the tallies of its replies (Dynamo 4.5, 4.6).

A tally's verdict is *pending*, *met* or *lost*; met and lost are final. A request is lost as soon
as success from every silent node would still be too few, so it fails at once and not at its
deadline.

A write tally counts copies on distinct nodes. A read tally counts answers; whether "not found"
counts as one depends on the request.
"""

import enum
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

N_MAX = 64
"""The highest N that a bucket can have; clusters use 3 to 5."""


class Verdict(enum.Enum):
    """What the replies so far decide."""

    PENDING = "pending"
    MET = "met"
    LOST = "lost"


def joined(verdicts: Collection[Verdict]) -> Verdict:
    """The verdict of a request that has to meet all of several requirements."""
    if Verdict.LOST in verdicts:
        return Verdict.LOST
    return Verdict.PENDING if Verdict.PENDING in verdicts else Verdict.MET


class Conflicts(enum.IntEnum):
    """How a bucket treats concurrent values of a key. Nodes send each other these numbers."""

    SIBLINGS = 0
    """All are kept and returned (`allow_mult`)."""

    LATEST = 1
    """All are kept, the newest by wall clock is returned, and the next write replaces all."""

    LAST_WRITE_WINS = 2
    """As `LATEST`, and a write gets a later time than every value its coordinator holds. Lossy."""


@dataclass(frozen=True, kw_only=True)
class WriteQuorum:
    """What a write needs before it is acknowledged.

    Attributes:
        n: replicas of the key.
        w: nodes that must have stored the write.
        pw: primaries that must have stored it.
        dw: nodes that must have it on disk. Replicas acknowledge only durable writes, so the same
            replies count for `w` and `dw`.
        node_confirms: distinct machines that must have stored it. Where each has one node, the same
            replies count again; otherwise see `machine_quorum.py`.
        sloppy: stand-ins may replace unreachable primaries.
    """

    n: int
    w: int
    pw: int = 0
    dw: int = 0
    node_confirms: int = 0
    sloppy: bool = True

    @cached_property
    def needed(self) -> int:
        """Acknowledgements needed from any nodes, at least one."""
        return max(self.w, self.dw, self.node_confirms, 1)


@dataclass(frozen=True, kw_only=True)
class ReadQuorum:
    """What a read needs before it is answered.

    Attributes:
        n: replicas of the key.
        r: nodes that must answer.
        pr: primaries among them.
        node_confirms: distinct machines that must answer.
        basic_quorum: with `notfound_ok` off, fail once a majority of replicas lacks the key.
        notfound_ok: "not found" counts as an answer.
        sloppy: stand-ins may replace unreachable primaries.
    """

    n: int
    r: int
    pr: int = 0
    node_confirms: int = 0
    basic_quorum: bool = False
    notfound_ok: bool = True
    sloppy: bool = True

    @cached_property
    def needed(self) -> int:
        """Answers needed from any nodes."""
        return max(self.r, self.node_confirms, 1)


class Shortfall(NamedTuple):
    """The requirement that a lost quorum missed, for the error."""

    what: str
    needed: int
    got: int


class Tally:
    """Counts the nodes that have not answered yet.

    `place` is the primary whose place the node takes: itself, or the one that it stands in for.
    Only those of `core/joint_quorum.py` and `core/machine_quorum.py` use it.
    """

    __slots__ = ("_waiting", "_waiting_primary")

    def __init__(self) -> None:
        self._waiting = 0
        self._waiting_primary = 0

    def asked(self, *, primary: bool, place: str = "") -> None:
        """A node was asked.

        If it replaces another node, report it before that node's failure.
        """
        self._waiting += 1
        if primary:
            self._waiting_primary += 1

    def asked_all(self, slots: Iterable[tuple[str, str | None]]) -> None:
        """These nodes were asked; each with the primary that it stands in for, or None."""
        for _, stands_in_for in slots:
            self._waiting += 1
            if stands_in_for is None:
                self._waiting_primary += 1

    def _answered(self, *, primary: bool) -> None:
        self._waiting -= 1
        if primary:
            self._waiting_primary -= 1

    @property
    def settled(self) -> bool:
        """Whether every node that was asked has answered."""
        return self._waiting == 0


class WriteTally(Tally):
    """Counts the copies of one write.

    The caller reports each node once with `asked`, then once with `stored` or `failed`.

    Attributes:
        acks: nodes that have the write.
    """

    __slots__ = ("_acks_primary", "_quorum", "acks")

    def __init__(self, quorum: WriteQuorum) -> None:
        super().__init__()
        self._quorum = quorum
        self._acks_primary = 0
        self.acks = 0

    def replaced(self, place: str, stand_in: str) -> None:
        """A stand-in was asked instead of the node in a place, whose failure is reported next."""
        self.asked(primary=False, place=place)

    def stored(self, *, primary: bool, place: str = "") -> None:
        """A node has the write on disk."""
        self._waiting -= 1
        self.acks += 1
        if primary:
            self._waiting_primary -= 1
            self._acks_primary += 1

    def failed(self, *, primary: bool, place: str = "") -> None:
        """A node refused, was lost, or took too long."""
        self._answered(primary=primary)

    @property
    def verdict(self) -> Verdict:
        """What the replies so far decide."""
        quorum = self._quorum
        if self.acks >= quorum.needed and self._acks_primary >= quorum.pw:
            return Verdict.MET
        best = self.acks + self._waiting
        if best < quorum.needed or self._acks_primary + self._waiting_primary < quorum.pw:
            return Verdict.LOST
        return Verdict.PENDING

    def shortfall(self, *, before_sending: bool = False) -> Shortfall:
        """The requirement that was missed: PW, node_confirms, W, then DW (Riak's order).

        Args:
            before_sending: nothing was sent yet, so count the nodes that could be asked.
        """
        quorum = self._quorum
        primaries = self._acks_primary + (self._waiting_primary if before_sending else 0)
        nodes = self.acks + (self._waiting if before_sending else 0)
        if primaries < quorum.pw:
            return Shortfall("PW", quorum.pw, primaries)
        if nodes < quorum.node_confirms:
            return Shortfall("node_confirms", quorum.node_confirms, nodes)
        if nodes < quorum.w:
            return Shortfall("W", quorum.w, nodes)
        return Shortfall("DW", max(quorum.dw, 1), nodes)


class ReadTally(Tally):
    """Counts the answers to one read.

    The caller reports each node once with `asked`, then once with `found`, `missing` or `failed`.

    "Not found" from a stand-in counts only once all primaries have answered or failed. Otherwise
    two fast stand-ins could outvote the one slow primary that has the value.

    Attributes:
        errors: nodes that failed to answer.
    """

    __slots__ = (
        "_empty_stand_ins",
        "_good",
        "_good_primary",
        "_not_found",
        "_not_found_primary",
        "_quorum",
        "errors",
    )

    def __init__(self, quorum: ReadQuorum) -> None:
        super().__init__()
        self._quorum = quorum
        self._good = 0
        self._good_primary = 0
        self._empty_stand_ins = 0
        self._not_found = 0
        self._not_found_primary = 0
        self.errors = 0

    def found(self, *, primary: bool, place: str = "") -> None:
        """A node holds a state of the key, which may be a tombstone."""
        self._answered(primary=primary)
        self._good += 1
        if primary:
            self._good_primary += 1

    def missing(self, *, primary: bool, place: str = "") -> None:
        """A node holds nothing of the key."""
        self._answered(primary=primary)
        if not self._quorum.notfound_ok:
            self._not_found += 1
            self._not_found_primary += primary
        elif primary:
            self._good += 1
            self._good_primary += 1
        else:
            self._empty_stand_ins += 1

    def failed(self, *, primary: bool, place: str = "") -> None:
        """A node was lost or took too long."""
        self._answered(primary=primary)
        self.errors += 1

    def retracted(self, *, primary: bool, place: str = "") -> None:
        """A node reported as `found` was lost before it sent the object."""
        self._good -= 1
        if primary:
            self._good_primary -= 1
        self.errors += 1

    @property
    def verdict(self) -> Verdict:
        """What the replies so far decide."""
        quorum = self._quorum
        good = self._good
        if self._waiting_primary == 0:
            good += self._empty_stand_ins
        if good >= quorum.needed and self._good_primary >= quorum.pr:
            return Verdict.MET
        if quorum.basic_quorum and self._not_found + self.errors > quorum.n // 2:
            return Verdict.LOST
        best = self._good + self._empty_stand_ins + self._waiting
        best_primary = self._good_primary + self._waiting_primary
        if self._not_found and self.only_not_found and self._waiting and not quorum.basic_quorum:
            # Wait for the last answer: it tells a key that is nowhere from one on too few nodes.
            best += self._not_found
            best_primary += self._not_found_primary
        if best < quorum.needed or best_primary < quorum.pr:
            return Verdict.LOST
        return Verdict.PENDING

    @property
    def only_not_found(self) -> bool:
        """Whether no node failed and none holds the key, so a lost read means "not found"."""
        return self.errors == 0 and self._good == 0 and self._not_found > 0

    @property
    def may_be_not_found(self) -> bool:
        """Whether no node failed and at least one lacks the key.

        A lost read then also means "not found" if the other nodes hold only tombstones.
        """
        return self.errors == 0 and self._not_found > 0

    def shortfall(self, *, before_sending: bool = False) -> Shortfall:
        """The requirement that was missed: PR if R is met or R <= PR, else R (Riak's order).

        Args:
            before_sending: nothing was sent yet, so count the nodes that could be asked.
        """
        quorum = self._quorum
        primaries = self._good_primary + (self._waiting_primary if before_sending else 0)
        nodes = self._good + self._empty_stand_ins + (self._waiting if before_sending else 0)
        if primaries < quorum.pr and (nodes >= quorum.r or quorum.pr >= quorum.r):
            return Shortfall("PR", quorum.pr, primaries)
        if nodes < quorum.r:
            return Shortfall("R", quorum.r, nodes)
        return Shortfall("node_confirms", quorum.node_confirms, nodes)

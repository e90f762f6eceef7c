"""The quorum parameters of reads and writes (Dynamo 4.5, 4.6). `tally.py` counts the replies."""

from dataclasses import dataclass
from functools import cached_property

from dynamo.core.values import Conflicts as Conflicts

N_MAX = 64
"""The highest N that a bucket can have. Typical values are 3 to 5."""


@dataclass(frozen=True, kw_only=True)
class WriteQuorum:
    """The quorum that a write must reach before it is acknowledged.

    Attributes:
        n: replicas of the key.
        w: nodes that must have stored the write.
        pw: primaries that must have stored it.
        dw: nodes that must have it on disk. Replicas acknowledge only durable writes, so the same
            replies count for `w` and `dw`.
        node_confirms: distinct machines that must have stored it. If each machine runs one node,
            every reply counts; otherwise see `requirements.py`.
        sloppy: stand-ins may replace unreachable primaries.
        preferred_acks: the write waits for this many nodes while they may still store it, but
            succeeds without them. This is the built-in `dw`; 0 unless it exceeds `required_acks`.
    """

    n: int
    w: int
    pw: int = 0
    dw: int = 0
    node_confirms: int = 0
    sloppy: bool = True
    preferred_acks: int = 0

    @cached_property
    def awaited_acks(self) -> int:
        """Acknowledgements that the write waits for. Guarantees rely only on `required_acks`."""
        return max(self.required_acks, self.preferred_acks)

    @cached_property
    def required_acks(self) -> int:
        """Acknowledgements needed from any nodes, at least one."""
        return max(self.w, self.dw, self.node_confirms, 1)


@dataclass(frozen=True, kw_only=True)
class ReadQuorum:
    """The quorum that a read must reach before it returns.

    Attributes:
        n: replicas of the key.
        r: nodes that must reply.
        pr: primaries that must reply.
        node_confirms: distinct machines that must reply.
        basic_quorum: with `notfound_ok` off, fail once a majority of replicas lacks the key.
        notfound_ok: a "not found" reply counts towards the quorum.
        sloppy: stand-ins may replace unreachable primaries.
        counts_rebuilding: if the quorum cannot be met otherwise, count replies from primaries that
            may have lost data as if they came from stand-ins.
    """

    n: int
    r: int
    pr: int = 0
    node_confirms: int = 0
    basic_quorum: bool = False
    notfound_ok: bool = True
    sloppy: bool = True
    counts_rebuilding: bool = False

    @cached_property
    def required_acks(self) -> int:
        """Replies needed from any nodes, at least one."""
        return max(self.r, self.node_confirms, 1)


def majority(count: int) -> int:
    """The smallest number that is more than half of `count`."""
    return count // 2 + 1


def quorum_to_replica_count(count: int | str, n: int) -> int:
    """Convert a quorum (a number, "one", "quorum" or "all") to a number of the `n` replicas.

    As in Riak, a negative number is accepted and means 0.
    """
    if isinstance(count, int):
        return max(count, 0)
    return {"one": 1, "quorum": majority(n), "all": n}[count]


def do_quorums_overlap(read: ReadQuorum, write: WriteQuorum) -> bool:
    """Whether every read quorum intersects every write quorum: strict, and R + W > N."""
    return not write.sloppy and read.r + write.required_acks > write.n


def could_acknowledge(write: WriteQuorum, *, primaries: int, others: int) -> bool:
    """Whether this many primaries of a key and other nodes are enough to acknowledge a write.

    If quorums count machines, both numbers are machines, and none is counted twice.
    """
    usable = primaries + others if write.sloppy else primaries
    return usable >= write.required_acks and primaries >= write.pw


def are_strict_majority_quorums(read: ReadQuorum, write: WriteQuorum) -> bool:
    """Whether both quorums are strict majorities, so any two requests share a primary."""
    return 2 * min(read.r, write.required_acks) > write.n and not write.sloppy

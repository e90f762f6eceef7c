"""What the nodes have just told of themselves, and what follows from it for a placement."""

from collections import Counter
from collections.abc import Mapping, Set
from dataclasses import dataclass
from statistics import median_low
from typing import Annotated

import msgspec

from dynamo.core.cluster.placement import Placement, Seat, SeatState
from dynamo.core.ids import NodeId
from dynamo.core.moves.agreement import is_quorum
from dynamo.errors import CodecError


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """What one node tells.

    Attributes:
        epoch: of the placement that it uses; 0 if it has none.
        seat: the one that it has as a new member.
        born_ms: of its placement's cluster; None if it has none.
        copied: the moving partitions of which it has all that their old replicas had.
        copy_s: the time that it takes for one copy; 0.0 if it has not made any.
        obstacle: why its last attempt to copy failed; "" if it did not.
        failing: the members that it cannot reach, or from which its last attempt to copy failed.
        is_empty: it leaves, holds nothing, and takes nothing any more.
        is_undecided: it has accepted a placement without hearing whether that was decided.
        refills: it lost its disk, and may not have all its data back.
        facts: the hash of all facts that it knows.
        held_bytes: the size of its data.
        room_bytes: how much more fits on its disk.
    """

    epoch: int
    seat: Seat
    born_ms: int | None = None
    copied: frozenset[int] = frozenset()
    copy_s: Annotated[float, msgspec.Meta(ge=0, le=1e9)] = 0.0
    obstacle: Annotated[str, msgspec.Meta(max_length=200)] = ""
    failing: frozenset[NodeId] = frozenset()
    is_empty: bool = False
    is_undecided: bool = False
    refills: bool = False
    facts: bytes = b""
    held_bytes: Annotated[int, msgspec.Meta(ge=0)] = 0
    room_bytes: Annotated[int, msgspec.Meta(ge=0)] = 0


def encode_progress(progress: Progress) -> bytes:
    """A node's progress in msgpack."""
    return msgspec.msgpack.encode(progress)


def decode_progress(data: bytes) -> Progress:
    """The inverse of `encode_progress`.

    Raises:
        CodecError: malformed.
    """
    try:
        return msgspec.msgpack.decode(data, type=Progress)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise CodecError(f"not a node's progress: {error}") from error


def copy_bytes(placement: Placement, told: Mapping[NodeId, Progress]) -> int:
    """The size of one copy, by the median node: some may hold leftovers, or have lost a disk."""
    now = Counter(node for nodes in placement.replicas for node in nodes if node in told)
    return median_low([told[node].held_bytes // copies for node, copies in now.items()] or [0])


@dataclass(frozen=True, slots=True)
class Survey:
    """The answers of all nodes that can be reached.

    Attributes:
        placement: the current one.
        told: the answers, also of nodes that are no members yet.
        removed: the members that will not return.
    """

    placement: Placement
    told: Mapping[NodeId, Progress]
    removed: Set[NodeId] = frozenset()

    @property
    def members(self) -> dict[NodeId, Seat]:
        """The seats, brought up to date with what was told."""
        placement, members = self.placement, {}
        for node, seat in placement.members.items():
            if seat.state is SeatState.GONE and node not in placement.nodes:
                continue
            said = self.told.get(node)
            if node in self.removed or (said and said.is_empty and said.epoch == placement.epoch):
                members[node] = seat._replace(state=SeatState.GONE)
            elif said and said.seat.voter and said.epoch == placement.epoch:
                # In this epoch, so that a node with a new disk has seen that it had another one.
                members[node] = seat._replace(voter=said.seat.voter)
            else:
                members[node] = seat
        return members

    @property
    def strangers(self) -> dict[NodeId, Seat]:
        """The nodes that are no members yet, with the seats that they ask for."""
        return {
            node: said.seat
            for node, said in self.told.items()
            if node not in self.placement.members and said.seat.voter
        }

    @property
    def arriving(self) -> dict[NodeId, Seat]:
        """The strangers that are taken in without an operator's word."""
        return {n: seat for n, seat in self.strangers.items() if seat.state is SeatState.STAYS}

    @property
    def is_unanimous(self) -> bool:
        """Whether all know the same facts, so that nobody has newer properties or tokens."""
        return len({said.facts for said in self.told.values()}) == 1

    @property
    def is_undecided(self) -> bool:
        """Whether a node has accepted a placement to follow the current one."""
        epoch = self.placement.epoch
        return any(said.is_undecided and said.epoch == epoch for said in self.told.values())

    @property
    def remembering(self) -> dict[NodeId, bool]:
        """For each voter that has answered, whether it still has the disk with its votes."""
        return {
            node: self.placement.remembers_votes(node, self.told[node].seat.voter)
            for node in self.placement.voters & self.told.keys()
        }

    @property
    def can_decide(self) -> bool:
        """Whether enough voters have answered to decide the next placement."""
        return is_quorum(self.remembering, self.placement.voters, self.removed)

    def behind(self, partition: int) -> list[NodeId]:
        """The new replicas of a moving partition that are not known to have all of it."""
        placement = self.placement
        return [
            node
            for node in placement.targets[partition]
            if (said := self.told.get(node)) is None
            or partition not in said.copied
            or not placement.changed[partition] <= said.epoch <= placement.epoch
        ]

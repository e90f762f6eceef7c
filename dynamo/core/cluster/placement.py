"""The placement: which nodes hold each partition, and how that changes without a wrong answer.

A partition has one *replica set*, or while it moves two: the old one O, which serves, and the new
one M, which copies. Placements are numbered *epochs*. A majority of the nodes that serve in one
epoch decides the next (`core/cluster/agreement.py`), so there is one history, and no master.

The rule
========
1. Joint quorum. While a partition moves, a write needs W replicas of O and W of M, and a read R of
   O and R of M (`core/joint_quorum.py`).
2. Same epoch. Every request names the epoch that its coordinator knows. A replica that knows a
   later one, in which the sets of the partition changed, refuses. A replica that is behind learns
   the epoch first, on its disk. A refused request asks all nodes anew (`node/placement/epochs.py`).
3. Compare, then switch. M serves alone only after each of its nodes was compared with each of O,
   both knowing of the move, and has what it lacked (`switchable`).

Why no read misses an acknowledged write, if R + W > N
======================================================
The sets of a partition follow each other as {O}, {O, M}, {M}, {M, M'}, ... Neighbours share a set.
Let a write be acknowledged at stage a, and a read begin afterwards and end at stage b.

* a and b are equal or neighbours: both had a quorum of the shared set, so one replica stored the
  write before it answered the read. A replica that has dropped its copy knows a later epoch, and
  refuses.
* b is later, and O was dropped in between: before M was decided, every node of O knew of the move
  and refused writes at stage {O} from then on. So the write was acknowledged before. Commits are in
  order, so it was in the hash trees when M was compared, and all of M have it.
* a is later, and O was dropped in between: every node of O knew of the move before the read began,
  and refuses reads at stage {O}. So the read cannot end at b.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from types import MappingProxyType
from typing import Final, NamedTuple, TypeVar

import msgpack

from dynamo.core.cluster.dealing import Replicas, Share, deal
from dynamo.core.cluster.facts import PLACEMENT, Fact
from dynamo.core.ids import NodeId, is_node_id
from dynamo.errors import CodecError

_T = TypeVar("_T")

NAME: Final = PLACEMENT + b"ing"
"""The name of the only fact of this kind."""

EPOCH_MAX: Final = 2**47

MEMBERS_MAX: Final = 4096

_SEAT_BYTES = 2


class Seat(NamedTuple):
    """What the placement knows of a member.

    Attributes:
        weight: its share of the load relative to others.
        zone: nodes of one zone may fail together.
        voter: identifies the memory of its votes (`node/placement/voting.py`), so that a node
            which lost its disk does not vote twice; b"" if unknown.
        leaves: whether it gives up what it holds. It stays a member until then.
    """

    weight: int = 1
    zone: str = ""
    voter: bytes = b""
    leaves: bool = False


class Resize(NamedTuple):
    """A bucket, or all of a type, whose number of replicas was changed.

    Attributes:
        placed: how many replicas its keys have had so far. They are old replicas, as if the keys
            moved, until all new ones were compared with them.
        since: the epoch since which all members know the new number; 0 while some may not.
    """

    placed: int
    since: int = 0


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Placement:
    """One epoch.

    Attributes:
        epoch: its number, from 1 on.
        members: the nodes among which the partitions are shared, by id.
        replicas: for each partition the nodes that serve it, the first one owns it. Buckets with
            fewer replicas use the first ones.
        targets: the nodes that will hold a partition, for those that move.
        changed: the epoch in which the sets of each partition changed last.
        resized: by prefix of their encoded keys, the buckets and types with another number of
            replicas than before.
    """

    epoch: int
    members: Mapping[NodeId, Seat]
    replicas: Sequence[Replicas]
    targets: Mapping[int, Replicas]
    changed: Sequence[int]
    resized: Mapping[bytes, Resize] = field(default_factory=dict)

    @property
    def voters(self) -> frozenset[NodeId]:
        """The nodes that decide the next epoch: all that serve a partition."""
        return _nodes_in(self.replicas)

    @property
    def shares(self) -> dict[NodeId, Share]:
        """The members that are to hold partitions."""
        return shares_of(self.members)

    def sets(
        self, partition: int, n: int, placed: int = 0
    ) -> tuple[frozenset[NodeId], frozenset[NodeId]]:
        """O and M for buckets with n replicas, or with `placed` before; equal if nothing moves."""
        old = self.replicas[partition]
        return frozenset(old[: placed or n]), frozenset(self.targets.get(partition, old)[:n])

    # -- the next epoch --------------------------------------------------------------------------

    def shared_among(
        self,
        members: Mapping[NodeId, Seat],
        ns: Collection[int],
        now: Sequence[Replicas],
        replaced: Mapping[NodeId, NodeId] = MappingProxyType({}),
    ) -> "Placement":
        """The next epoch, in which partitions begin to move so that all members have their share.

        Args:
            members: all members from now on, including those that must give up what they hold.
            ns: all numbers of replicas in use.
            now: who serves each partition, as many nodes as the highest of these numbers.
            replaced: by member, the node that takes its places.
        """
        wanted = [
            _with_replaced(self.targets.get(partition, nodes), replaced)
            for partition, nodes in enumerate(now)
        ]
        return self.moved(deal(wanted, shares_of(members), max(ns)), members, ns, now)

    def moved(
        self,
        wanted: Sequence[Replicas],
        members: Mapping[NodeId, Seat],
        ns: Collection[int],
        now: Sequence[Replicas],
    ) -> "Placement":
        """The next epoch, in which partitions begin to move to `wanted`.

        A partition that moves already may get another target, but it goes on to be served by the
        old replicas, which both pairs of sets have in common. Partitions whose sets stay the same
        for all `ns` do not move. For the arguments see `shared_among`.
        """
        epoch = self.epoch + 1
        replicas, changed, targets = list(now), list(self.changed), dict(self.targets)
        for partition, new in enumerate(wanted):
            old, before = replicas[partition], targets.pop(partition, None)
            if any(set(old[:n]) != set(new[:n]) for n in ns):
                targets[partition] = new
            else:
                replicas[partition] = new
            if before != targets.get(partition):
                changed[partition] = epoch
        return replace(
            self,
            epoch=epoch,
            members=members,
            replicas=replicas,
            targets=targets,
            changed=changed,
        )

    def switched(self, partitions: Collection[int]) -> "Placement":
        """The next epoch, in which the new replicas of these partitions serve them alone."""
        epoch = self.epoch + 1
        replicas, changed, targets = list(self.replicas), list(self.changed), dict(self.targets)
        for partition in partitions:
            replicas[partition] = targets.pop(partition)
            changed[partition] = epoch
        left = _nodes_in(replicas) | _nodes_in(targets.values())
        members = {
            node: seat for node, seat in self.members.items() if not seat.leaves or node in left
        }
        return replace(
            self,
            epoch=epoch,
            members=members,
            replicas=replicas,
            targets=targets,
            changed=changed,
        )

    def given_up(self) -> "Placement":
        """The next epoch, in which partitions that still move stay where they are."""
        epoch = self.epoch + 1
        changed = list(self.changed)
        for partition in self.targets:
            changed[partition] = epoch
        members = {node: seat._replace(leaves=False) for node, seat in self.members.items()}
        return replace(self, epoch=epoch, members=members, targets={}, changed=changed)

    def with_members(self, members: Mapping[NodeId, Seat], now: Sequence[Replicas]) -> "Placement":
        """The next epoch, in which members changed, but no partition moves; `now` as above."""
        return replace(self, epoch=self.epoch + 1, members=members, replicas=now)

    def with_resized(self, resized: Mapping[bytes, Resize], *, is_ended: bool) -> "Placement":
        """The next epoch, in which buckets begin or end to have another number of replicas.

        When a change `is_ended`, no request may go by the old number any more.
        """
        epoch = self.epoch + 1
        changed = [epoch] * len(self.changed) if is_ended else self.changed
        return replace(self, epoch=epoch, resized=resized, changed=changed)

    # -- as a fact -------------------------------------------------------------------------------

    def to_fact(self) -> Fact:
        """The placement as a fact for gossip."""
        nodes = sorted({*self.members, *self.voters, *_nodes_in(self.targets.values())})
        seat_of = {node: i.to_bytes(_SEAT_BYTES, "big") for i, node in enumerate(nodes)}

        def packed(replicas: Replicas) -> bytes:
            return b"".join([seat_of[node] for node in replicas])

        body: bytes = msgpack.packb(
            [
                nodes,
                [self.members.get(node) for node in nodes],
                [packed(replicas) for replicas in self.replicas],
                {partition: packed(nodes) for partition, nodes in sorted(self.targets.items())},
                self.changed,
                self.resized,
            ]
        )
        return Fact(NAME, self.epoch.to_bytes(8, "big"), body)


def shares_of(members: Mapping[NodeId, Seat]) -> dict[NodeId, Share]:
    """The members that are to hold partitions."""
    return {
        node: Share(seat.weight, seat.zone) for node, seat in members.items() if not seat.leaves
    }


def first(
    members: Mapping[NodeId, Seat], replicas: Sequence[Replicas], *, epoch: int = 1
) -> Placement:
    """The first placement of a cluster."""
    return Placement(
        epoch=epoch,
        members=members,
        replicas=replicas,
        targets={},
        changed=[epoch] * len(replicas),
    )


@lru_cache(maxsize=8)  # the nodes of a simulation share them
def decode_placement(fact: Fact) -> Placement:
    """The inverse of `Placement.to_fact`.

    Raises:
        CodecError: malformed, or above the limits.
    """
    try:
        nodes, seats, replicas, targets, changed, resized = msgpack.unpackb(
            fact.body, strict_map_key=False
        )
        epoch = int.from_bytes(fact.version, "big")
        if fact.name != NAME or len(fact.version) != 8 or not 0 < epoch < EPOCH_MAX:
            raise CodecError("a placement has another name or epoch")
        if not 0 < len(nodes) <= MEMBERS_MAX or not all(map(is_node_id, nodes)):
            raise CodecError(f"a placement has 1 to {MEMBERS_MAX} members")
        if len(set(nodes)) != len(nodes):
            raise CodecError("a placement names a member twice")
        members = {
            NodeId(node): _checked_seat(seat)
            for node, seat in zip(nodes, seats, strict=True)
            if seat is not None
        }
        if len(replicas) != len(changed) or not all(0 < at <= epoch for at in changed):
            raise CodecError("a placement tells a wrong epoch of a partition")
        if not all(0 <= partition < len(replicas) for partition in targets):
            raise CodecError("a placement moves a partition that does not exist")
        unpacked = _Unpacking([NodeId(node) for node in nodes])
        return Placement(
            epoch=epoch,
            members=members,
            replicas=[unpacked[packed] for packed in replicas],
            targets={partition: unpacked[packed] for partition, packed in targets.items()},
            changed=changed,
            resized={
                _checked(prefix, bytes): Resize(_checked(placed, int), _checked(since, int))
                for prefix, (placed, since) in resized.items()
            },
        )
    except CodecError:
        raise
    except Exception as error:  # msgpack and the conversions raise many kinds
        raise CodecError(f"not a placement: {error}") from error


class _Unpacking(dict[bytes, Replicas]):
    """The nodes of each packed list; equal lists share a tuple."""

    def __init__(self, nodes: Sequence[NodeId]) -> None:
        super().__init__()
        self._nodes = nodes

    def __missing__(self, packed: bytes) -> Replicas:
        seats = memoryview(packed)
        starts = range(0, len(packed), _SEAT_BYTES)
        nodes = tuple(
            self._nodes[int.from_bytes(seats[start : start + _SEAT_BYTES], "big")]
            for start in starts
        )
        if not nodes or len(set(nodes)) != len(nodes) or len(packed) % _SEAT_BYTES:
            raise CodecError("a partition has no replicas, or one of them twice")
        self[packed] = nodes
        return nodes


def _checked(value: object, wanted: type[_T]) -> _T:
    if type(value) is not wanted:
        raise CodecError(f"a placement holds a {type(value).__name__}")
    return value


def _checked_seat(fields: object) -> Seat:
    if type(fields) is not list or [*map(type, fields)] != [int, str, bytes, bool]:
        raise CodecError("a seat is a weight, a zone, the id of a voter, and whether it leaves")
    seat = Seat(*fields)
    if not 0 < seat.weight <= 1000 or len(seat.zone) > 1000 or len(seat.voter) > 16:
        raise CodecError("a seat is out of its limits")
    return seat


def _with_replaced(nodes: Replicas, replaced: Mapping[NodeId, NodeId]) -> Replicas:
    if replaced.keys().isdisjoint(nodes):
        return nodes
    return tuple(dict.fromkeys(replaced.get(node, node) for node in nodes))


def _nodes_in(lists: Collection[Replicas]) -> frozenset[NodeId]:
    return frozenset().union(*set(lists))


# -- when to switch ------------------------------------------------------------------------------


class Progress(NamedTuple):
    """What a member tells of its part in a move.

    Attributes:
        epoch: the one that it has on its disk.
        compared: the nodes with which it was compared completely, and the epoch in which this
            began on both sides.
        ns: all numbers of replicas that keys may have, as far as it knows.
        swept: the epoch in which it began to hand over all keys of which it is no replica, and did.
    """

    epoch: int
    compared: Mapping[NodeId, int]
    ns: Collection[int]
    swept: int = 0


class Awaited(NamedTuple):
    """Two nodes that must be compared before a partition can be switched."""

    new: NodeId
    old: NodeId


def awaited(
    placement: Placement, progress: Mapping[NodeId, Progress], lost: Collection[NodeId]
) -> dict[int, list[Awaited]]:
    """For each partition that moves, the comparisons that are still missing.

    Args:
        placement: the current one.
        progress: what the members told.
        lost: nodes that will not return, by the operator's word; nobody waits for them.
    """
    ns = {n for said in progress.values() for n in said.ns} or {1}
    found: dict[tuple[frozenset[NodeId], frozenset[NodeId], int], list[Awaited]] = {}
    missing: dict[int, list[Awaited]] = defaultdict(list)
    for partition in placement.targets:
        since = placement.changed[partition]
        for n in ns:
            sets = (*placement.sets(partition, n), since)
            if sets not in found:
                is_moving = sets[0] != sets[1]
                found[sets] = list(_not_compared(*sets, progress, lost)) if is_moving else []
            missing[partition] += found[sets]
    return missing


def resizes_awaited(
    placement: Placement,
    progress: Mapping[NodeId, Progress],
    lost: Collection[NodeId],
    resize: Resize,
    n: int,
) -> bool:
    """Whether something is missing before keys with n replicas go by this number alone.

    Nodes that are no replicas any more are not compared, but hand over what they hold.
    """
    nothing, since = Progress(0, {}, ()), resize.since
    for old, new in {placement.sets(p, n, resize.placed) for p in range(len(placement.replicas))}:
        dismissed = old - new - frozenset(lost)
        if any(progress.get(node, nothing).swept < since for node in dismissed):
            return True
        if any(_not_compared(old - dismissed, new, since, progress, lost)):
            return True
    return False


def _not_compared(
    old: frozenset[NodeId],
    new: frozenset[NodeId],
    since: int,
    progress: Mapping[NodeId, Progress],
    lost: Collection[NodeId],
) -> Iterator[Awaited]:
    """The pairs of these sets that were not compared since an epoch; none if the sets are equal."""
    nothing = Progress(0, {}, ())
    for one in sorted(new):
        theirs = progress.get(one, nothing).compared
        for other in sorted(old - frozenset(lost) - {one}):
            ours = progress.get(other, nothing).compared
            if max(theirs.get(other, 0), ours.get(one, 0)) < since:
                yield Awaited(one, other)

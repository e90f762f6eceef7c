"""Whether two nodes belong together, decided from what each says in the handshake.

All that nodes exchange passes a handshake, so one refusal there covers data, gossip and votes. Both
ends see the same two statements and reach the same verdict.

Strangers
=========
A cluster is identified by its first placement: the instant of its founding, and the random ids of
its disks. Every later placement carries these on, so clusters of earlier releases have an identity
too. Two nodes are strangers if the instants differ, or if each lists another disk for the other.
The latter cannot happen between the current disks of one cluster: the later of the two placements
follows from the earlier, and lists both. The disks tell clusters apart that have no founding time
(`token_ring.py`), or the same one.

A node that holds nothing has no identity yet. It may join any cluster whose feature level is at
least its own (`levels.py`).

A replaced disk
===============
A node that was listed with its disk in one epoch, and is listed with another in a later one, has
run on an empty directory in between. Tombstones may have been collected without the first disk, so
it must not return. A new disk was never listed, and is never taken for a replaced one.

Removed nodes
=============
A node does not talk to a node that it has removed. The removed node accepts this, and stops. But if
each of two sides has removed a node that still runs on the other side, they are *rivals*. To merge
their removals would stop nodes on both sides, and with them perhaps all replicas of a key. So
neither takes anything from the other. The smaller side stops, and keeps its data. Only removed
nodes with partitions count: of two nodes that leave at once, a peer may have heard of only one.
"""

import enum
import zlib
from collections.abc import Iterable
from itertools import islice
from typing import Annotated, Final

import msgspec

from dynamo.core.cluster.lineage import LineagePoint
from dynamo.core.ids import NodeId

NAMES_MAX: Final = 256
"""The most node ids in one set of the handshake, which keeps the handshake below 4 KiB."""

_HASH_BYTES: Final = 4

Names = Annotated[bytes, msgspec.Meta(max_length=NAMES_MAX * _HASH_BYTES)]
"""A set of node ids, as their hashes one after the other."""


class MembershipStatement(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a node states in the handshake about itself, and about its peer.

    Attributes:
        born_ms: when its cluster was founded; None while it may still join any.
        level: the feature level that its data directory is prepared for.
        epoch: the epoch of its newest placement.
        disk: the id of its disk, once a placement has listed it.
        removed: the nodes that it knows to be removed.
        reached: the nodes with partitions that it reaches, beginning with itself if it has any.
            Left empty if it knows of no removed node.
        side_size: the number of nodes that it reaches, which are its side of a network split.
        side_lowest: the lowest node id on that side.
        your_disk: the id of the peer's disk in the sender's placement.
        your_marks: the points that the sender remembers in the history of the peer's data directory
            (`lineage.py`): the one in the peer's member record, and the last that the peer
            reported. The peer detects its own rollback by them.
        you_are_removed: the sender knows that the peer was removed.
    """

    born_ms: int | None = None
    level: int = 1
    epoch: int = 0
    disk: bytes = b""
    removed: Names = b""
    reached: Names = b""
    side_size: int = 1
    side_lowest: str = ""
    your_disk: bytes = b""
    your_marks: tuple[LineagePoint, ...] = ()
    you_are_removed: bool = False


class PeerRelation(enum.Enum):
    """How this node and a peer are related, by their statements in the handshake.

    `STRANGERS` cannot be in one cluster. `RIVALS` are on two sides of a split that have removed
    each other's nodes. `REMOVED`: the peer's side has removed this node. `REMOVER`: the reverse.
    """

    PEERS = enum.auto()
    STRANGERS = enum.auto()
    RIVALS = enum.auto()
    REMOVED = enum.auto()
    REMOVER = enum.auto()


def relation_of(mine: MembershipStatement, theirs: MembershipStatement) -> PeerRelation:
    """How this node is related to its peer."""
    if _are_strangers(mine, theirs):
        return PeerRelation.STRANGERS
    only_mine, only_theirs = (
        _removals_only_in_first(mine, theirs),
        _removals_only_in_first(theirs, mine),
    )
    is_running = only_mine & _split_hashes(theirs.reached) or only_theirs & _split_hashes(
        mine.reached
    )
    if only_mine and only_theirs and is_running:
        return PeerRelation.RIVALS
    if mine.you_are_removed:  # checked first: a removed node cannot remove others
        return PeerRelation.REMOVER
    return PeerRelation.REMOVED if theirs.you_are_removed else PeerRelation.PEERS


def _are_strangers(mine: MembershipStatement, theirs: MembershipStatement) -> bool:
    if mine.born_ms is None:
        return theirs.born_ms is not None and mine.level > theirs.level
    if theirs.born_ms is None:
        return theirs.level > mine.level
    return mine.born_ms != theirs.born_ms or (
        _disks_differ(mine.disk, theirs.your_disk) and _disks_differ(theirs.disk, mine.your_disk)
    )


def is_own_disk_replaced(mine: MembershipStatement, theirs: MembershipStatement) -> bool:
    """Whether the peer knows that this node's disk has been replaced."""
    is_later = mine.born_ms == theirs.born_ms and theirs.epoch > mine.epoch
    return is_later and _disks_differ(mine.disk, theirs.your_disk)


def must_stop_after_split(mine: MembershipStatement, theirs: MembershipStatement) -> bool:
    """Whether this node must stop, after two sides of a split have removed each other's nodes.

    The smaller side stops. In a tie, the side with the lowest node id goes on.
    """
    return (-theirs.side_size, theirs.side_lowest) < (-mine.side_size, mine.side_lowest)


def knows_peer_epoch_and_removals(mine: MembershipStatement, theirs: MembershipStatement) -> bool:
    """Whether this node knows at least the placement epoch and removals that its peer stated."""
    is_full = len(mine.removed) == NAMES_MAX * _HASH_BYTES  # the list may be truncated
    return mine.epoch >= theirs.epoch and (is_full or not _removals_only_in_first(theirs, mine))


def encode_node_id_set(nodes: Iterable[NodeId]) -> bytes:
    """Encode the first `NAMES_MAX` nodes as a set for a `MembershipStatement`."""
    hashes = (zlib.crc32(node.encode()) for node in islice(nodes, NAMES_MAX))
    return b"".join(number.to_bytes(_HASH_BYTES, "big") for number in hashes)


def _split_hashes(hashes: bytes) -> set[bytes]:
    return {hashes[at : at + _HASH_BYTES] for at in range(0, len(hashes), _HASH_BYTES)}


def _removals_only_in_first(one: MembershipStatement, other: MembershipStatement) -> set[bytes]:
    """The hashed ids of the nodes that `one` lists as removed and `other` does not."""
    return _split_hashes(one.removed) - _split_hashes(other.removed)


def _disks_differ(disk: bytes, listed: bytes) -> bool:
    return bool(disk and listed) and disk != listed

"""Decides from the handshake whether two nodes belong to the same cluster and may communicate.

Every connection between nodes starts with a handshake, so rejecting a peer there blocks data,
gossip and votes alike. Both ends see the same two statements and reach the same decision.

Strangers
=========
A cluster is identified by its first placement: its founding time and the random ids of its disks.
Every later placement carries these forward, so clusters from earlier releases have an identity too.
Two nodes are *strangers* if their founding times differ, or if each lists a different disk for the
other. The second case cannot occur between the current disks of one cluster, because the later of
the two placements derives from the earlier one and lists both disks. The disk ids distinguish
clusters that have the same founding time, or none (`token_ring.py`).

A node without any data has no identity yet. It may join the cluster of its seeds
(`node/membership/seed_check.py`), if that cluster's feature level is at least its own
(`levels.py`).

A replaced disk
===============
If a node is listed with one disk in one epoch and with a different disk in a later epoch, it has
run on an empty directory in between. Tombstones may have been collected without the first disk, so
that disk must not return. A new disk has never been listed, so it is never mistaken for a replaced
one.

Removed nodes
=============
A node does not communicate with a node that it has removed. The removed node accepts this and
stops. However, if each of two sides has removed a node that is still running on the other side, the
sides are *rivals*. Merging their removals would stop nodes on both sides, possibly including all
replicas of a key, so neither side accepts anything from the other. The smaller side stops and keeps
its data. Only removed nodes that hold partitions count, because when two nodes leave concurrently,
a peer may know about only one of them.

A handshake lists only the first `NAMES_MAX` removed nodes, so two lists are compared only over the
range that both cover. A full list comes with a summary of all removals: the ids are hashed into
groups, each with a count and a checksum. Removals that both sides know cancel out, however many
there are. A higher count, or an equal count with a different checksum, proves that a side knows a
removal that the other does not. The removal of a running node can go unnoticed if its group also
holds an unshared removal of a stopped node. Unless another group reveals the split, it then takes
effect like an ordinary removal.
"""

import enum
import struct
import zlib
from collections.abc import Collection, Iterable
from itertools import combinations, islice, product
from typing import Annotated, Final

import msgspec

from dynamo.core.cluster.levels import LEVEL_MIN
from dynamo.core.cluster.lineage import LineagePoint
from dynamo.core.ids import NodeId

NAMES_MAX: Final = 256
"""The maximum number of node ids per set, which keeps the handshake below 4 KiB."""

_HASH_BYTES: Final = 4
_GROUPS: Final = 128
_GROUP: Final = struct.Struct(">HH")  # a count and a checksum
_MODULUS: Final = 2**16
_CANDIDATES_MAX: Final = 5  # running nodes per group and side, which bounds the subsets to try

Names = Annotated[bytes, msgspec.Meta(max_length=NAMES_MAX * _HASH_BYTES)]
"""A set of node ids, encoded as their concatenated hashes."""


class MembershipStatement(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a node states in the handshake about itself, and about its peer.

    Attributes:
        born_ms: when the sender's cluster was founded; None while it may still join any cluster.
        level: the feature level that its data directory is prepared for. An empty node of
            the previous release is below `LEVEL_MIN`.
        epoch: the epoch of its newest placement.
        disk: the id of its disk, once a placement has listed it.
        removed: the nodes that it knows to be removed, in the order of their ids.
        removal_summary: a summary of all removed nodes if `removed` is full.
        reached: the reachable nodes that hold partitions, starting with the sender if it holds any.
            Empty if the sender does not know of any removed node.
        side_size: the size of the sender's side of a network partition: the number of reachable
            nodes, or of their machines if quorums count machines.
        side_lowest: the lowest node id on that side.
        your_disk: the id of the peer's disk in the sender's placement.
        your_marks: the points that the sender remembers in the history of the peer's data directory
            (`lineage.py`): the one in the peer's member record, and the last that the peer
            reported. The peer uses them to detect that it was rolled back.
        you_are_removed: the sender knows that the peer was removed.
    """

    born_ms: int | None = None
    level: int = 1
    epoch: int = 0
    disk: bytes = b""
    removed: Names = b""
    removal_summary: bytes = b""
    reached: Names = b""
    side_size: int = 1
    side_lowest: str = ""
    your_disk: bytes = b""
    your_marks: tuple[LineagePoint, ...] = ()
    you_are_removed: bool = False


class PeerRelation(enum.Enum):
    """The relationship between this node and a peer, derived from their handshake statements.

    `STRANGERS` belong to different clusters. `RIVALS` are on opposite sides of a network partition,
    and each side has removed nodes of the other. `REMOVED` means that the peer's side has removed
    this node, and `REMOVER` is the reverse.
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
    if (
        _has_unshared_removal(mine, theirs)
        and _has_unshared_removal(theirs, mine)
        and (_has_removed_running_node(mine, theirs) or _has_removed_running_node(theirs, mine))
    ):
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


def is_outdated_member(mine: MembershipStatement, theirs: MembershipStatement) -> bool:
    """Whether the peer is below `LEVEL_MIN`, in this node's cluster or in one that it may join."""
    is_member = theirs.born_ms is not None and mine.born_ms in (None, theirs.born_ms)
    return is_member and theirs.level < LEVEL_MIN


def is_own_disk_replaced(mine: MembershipStatement, theirs: MembershipStatement) -> bool:
    """Whether the peer knows that this node's disk has been replaced."""
    is_later = mine.born_ms == theirs.born_ms and theirs.epoch > mine.epoch
    return is_later and _disks_differ(mine.disk, theirs.your_disk)


def must_stop_after_split(mine: MembershipStatement, theirs: MembershipStatement) -> bool:
    """Whether this node must stop after both sides of a network partition removed each other.

    The smaller side stops. In a tie, the side with the lowest node id keeps running.
    """
    return (-theirs.side_size, theirs.side_lowest) < (-mine.side_size, mine.side_lowest)


def knows_peer_epoch_and_removals(mine: MembershipStatement, theirs: MembershipStatement) -> bool:
    """Whether this node knows at least the placement epoch and removals that its peer stated."""
    return mine.epoch >= theirs.epoch and not _has_unshared_removal(theirs, mine)


def covers_all_removals(statement: MembershipStatement) -> bool:
    """Whether a statement lists or summarizes every removal that its sender knows."""
    return bool(_groups_of(statement))


def summarize_removals(nodes: Collection[NodeId]) -> bytes:
    """The `removal_summary` of a statement; empty if the list of removed nodes is not full."""
    if len(nodes) < NAMES_MAX:
        return b""
    groups = _grouped(encode_node_id_set([node]) for node in nodes)
    return b"".join(_GROUP.pack(*group) for group in groups)


def encode_node_id_set(nodes: Iterable[NodeId]) -> bytes:
    """Encode the first `NAMES_MAX` nodes as a set for a `MembershipStatement`."""
    hashes = (zlib.crc32(node.encode()) for node in islice(nodes, NAMES_MAX))
    return b"".join(number.to_bytes(_HASH_BYTES, "big") for number in hashes)


def _split_hashes(hashes: bytes) -> list[bytes]:
    return [hashes[at : at + _HASH_BYTES] for at in range(0, len(hashes), _HASH_BYTES)]


def _is_full(names: bytes) -> bool:
    return len(names) == NAMES_MAX * _HASH_BYTES


def _has_unshared_removal(statement: MembershipStatement, other: MembershipStatement) -> bool:
    """Whether `statement` certainly knows a removal that `other` does not."""
    return (
        bool(_removals_only_in_first(statement, other))
        or _summary_shows_surplus(statement, other)
        or _summary_shows_running(statement, other)
    )


def _has_removed_running_node(statement: MembershipStatement, other: MembershipStatement) -> bool:
    """Whether `statement` has removed a node that `other` reaches."""
    listed = _removals_only_in_first(statement, other)
    return not listed.isdisjoint(_split_hashes(other.reached)) or _summary_shows_running(
        statement, other
    )


def _summary_shows_running(statement: MembershipStatement, other: MembershipStatement) -> bool:
    """Whether the summaries show that `statement` has removed a node that `other` reaches.

    Removals of running nodes must account for a group's whole difference, because a running node
    may merely share its group with stopped nodes that were removed.
    """
    if not (statement.removal_summary or other.removal_summary):
        return False
    pairs = zip(_groups_of(statement), _groups_of(other), strict=False)
    return any(
        first[0] - len(by_one) == second[0] - len(by_other)
        and (first[1] - sum(by_one) - second[1] + sum(by_other)) % _MODULUS == 0
        for group, (first, second) in enumerate(pairs)
        if first != second
        for by_one, by_other in product(
            _reached_subsets(other, group), [(), *_reached_subsets(statement, group)]
        )
    )


def _reached_subsets(statement: MembershipStatement, group: int) -> list[tuple[int, ...]]:
    """The checksums of each non-empty subset of the reached nodes in a group."""
    reached = map(_group_and_checksum, _split_hashes(statement.reached))
    checksums = [checksum for its, checksum in reached if its == group][:_CANDIDATES_MAX]
    return [some for size in range(len(checksums)) for some in combinations(checksums, size + 1)]


def _removals_only_in_first(
    statement: MembershipStatement, second: MembershipStatement
) -> set[bytes]:
    """The hashed ids that only `statement` lists as removed, in the range that `other` covers."""
    listed = _split_hashes(statement.removed)
    known = set(_split_hashes(second.removed))
    if _is_full(second.removed):
        while listed and listed[-1] not in known:
            listed.pop()
    return set(listed) - known


def _summary_shows_surplus(statement: MembershipStatement, other: MembershipStatement) -> bool:
    """Whether a group differs although `statement` has at least as many removals in it."""
    if not (statement.removal_summary or other.removal_summary):
        return False
    pairs = zip(_groups_of(statement), _groups_of(other), strict=False)
    return any(first != second and first[0] >= second[0] for first, second in pairs)


def _groups_of(statement: MembershipStatement) -> list[tuple[int, int]]:
    """The count and checksum of each group; empty if the statement may omit removals."""
    if len(statement.removal_summary) == _GROUPS * _GROUP.size:
        return list(_GROUP.iter_unpack(statement.removal_summary))
    return [] if _is_full(statement.removed) else _grouped(_split_hashes(statement.removed))


def _grouped(hashes: Iterable[bytes]) -> list[tuple[int, int]]:
    groups = [(0, 0)] * _GROUPS
    for group, checksum in map(_group_and_checksum, hashes):
        count, total = groups[group]
        groups[group] = (count + 1) % _MODULUS, (total + checksum) % _MODULUS
    return groups


def _group_and_checksum(hashed: bytes) -> tuple[int, int]:
    number = int.from_bytes(hashed, "big")
    return number % _GROUPS, number // _MODULUS


def _disks_differ(disk: bytes, listed: bytes) -> bool:
    return bool(disk and listed) and disk != listed

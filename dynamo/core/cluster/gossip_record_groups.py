"""A hash tree over the gossip records, so that two nodes can find a difference without listing all.

A checksum of its name assigns each record to a leaf. A *group* is any node of the tree, and its
hash is the XOR of the digests of the records below it. Groups are numbered as in a heap.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final
from zlib import crc32

ROOT: Final = 0
FANOUT: Final = 16

_FIRST_LEAF: Final = 1 + FANOUT + FANOUT**2
_LEAVES: Final = FANOUT**3
GROUPS: Final = _FIRST_LEAF + _LEAVES

_LISTED_MAX: Final = 24
_FINGERPRINT_MASK: Final = 2**64 - 1


def children_of(group: int) -> range:
    """The subgroups of a group. A leaf has none."""
    first = group * FANOUT + 1
    return range(first, min(first + FANOUT, GROUPS))


def _leaf_of(name: bytes) -> int:
    return _FIRST_LEAF + crc32(name) % _LEAVES


class GossipRecordGroups:
    """The names and the hash of the gossip records in each group."""

    def __init__(self) -> None:
        self._leaves: defaultdict[int, dict[bytes, bytes]] = defaultdict(dict)
        self._changed_leaves: set[int] = set()
        self._hashes: defaultdict[int, int] = defaultdict(int)
        self._counts: defaultdict[int, int] = defaultdict(int)

    def put(self, names: list[bytes], digests: list[bytes]) -> None:
        """Record the digests of new or changed gossip records."""
        leaves = list(map(_leaf_of, names))
        for leaf, name, digest in zip(leaves, names, digests, strict=True):
            self._leaves[leaf][name] = digest
        self._changed_leaves.update(leaves)

    def digest_of(self, name: bytes) -> bytes:
        """The digest of a known gossip record."""
        return self._leaves[_leaf_of(name)][name]

    def hash_of(self, group: int) -> int:
        """The 128-bit hash of a group."""
        self._propagate_changes()
        return self._hashes[group]

    def child_fingerprints(self, group: int) -> list[int]:
        """A 64-bit hash of each subgroup."""
        return [self.hash_of(child) & _FINGERPRINT_MASK for child in children_of(group)]

    def differing_children(self, group: int, fingerprints: list[int]) -> list[int]:
        """The subgroups that differ from a peer's `child_fingerprints`."""
        rows = zip(children_of(group), self.child_fingerprints(group), fingerprints, strict=True)
        return [child for child, own, theirs in rows if own != theirs]

    def should_split(self, group: int) -> bool:
        """Whether comparing the subgroups is cheaper than listing the group's gossip records."""
        self._propagate_changes()
        return group < _FIRST_LEAF and self._counts[group] > _LISTED_MAX

    def names_in(self, group: int) -> Iterator[bytes]:
        """The names of a group's gossip records."""
        self._propagate_changes()
        yield from self._leaves.get(group, ())
        for child in filter(self._counts.get, children_of(group)):
            yield from self.names_in(child)

    def _propagate_changes(self) -> None:
        while self._changed_leaves:
            group = self._changed_leaves.pop()
            digests = self._leaves[group].values()
            added = len(digests) - self._counts[group]
            toggled = self._hashes[group]
            for digest in map(int.from_bytes, digests):
                toggled ^= digest
            while group >= ROOT:
                self._counts[group] += added
                self._hashes[group] ^= toggled
                group = (group - 1) // FANOUT

"""Merkle trees, which find the keys that differ between two replicas cheaply (Dynamo 4.7).

A key has a position (32 bits of its hash) and a digest (64 bits of a hash of its name and clock).
Equal clocks mean equal states, so equal digests mean equal copies. Each partition has a tree, and
the trees of all partitions that two replicas share are compared as one:

    node                            covers
    1                               all shared partitions
    2               3               half of them each
    ...                             8 levels down, with 256 partitions: one partition
    ...                             a part of its positions
    2**18 ...           2**19 - 1   a leaf; 10 levels below a partition, which has 1024 of them
    keys                            the keys of a leaf are listed with their digests

The digest of a node is the XOR of the digests of all keys below it. A write therefore updates only
one leaf and the root, by XOR with the key's old and new digest. Inner nodes are computed on demand.
A comparison sends only one of the two children, because the other is the XOR of that child and the
parent. Ten differing keys among 100,000 cost about 150 hashes.

Two different sets of keys collide by accident with a probability of 2**-64. A client could
construct a collision deliberately, but could only hide differences between keys that it is allowed
to write anyway.

Writes continue while the levels of the tree are read one by one, so a level may no longer match the
one above it. The descent may then reach keys that do not differ, which comparing them reveals, or
miss a key that does, which the next comparison finds.
"""

import sys
from array import array
from collections.abc import Sequence
from typing import NamedTuple

from mmh3 import mmh3_x64_128_utupledigest as hash_halves

ROOT = 1

POSITION_BITS = 32

LEAVES_IN_ALL = 2**18
"""The number of hash tree leaves in all partitions together. Each takes 8 bytes.

With 100,000 keys, about one leaf in three is occupied. Additional keys only lengthen the key list
that is sent for a differing leaf.
"""

_LEAVES_MIN = 4
_DIGEST_BYTES = 8
_DIGEST_BITS = 64


def key_position_in_tree(key: bytes) -> int:
    """The 32 bits of an encoded key's hash that select its leaf in its partition's hash tree.

    The ring chooses the partition by other bits of the hash.
    """
    return hash_halves(key)[1] & 0xFFFFFFFF


def digest_of(key: bytes, clock: bytes) -> int:
    """The digest of an encoded key with this clock; never 0, which means "no key"."""
    # Seeding with the key's length keeps the boundary between key and clock unambiguous.
    return hash_halves(key + clock, len(key))[1] or 1


def leaf_count_of(partitions: int) -> int:
    """The number of leaves in the tree of one partition, a power of two."""
    return max(LEAVES_IN_ALL // partitions, _LEAVES_MIN)


class HashTree:
    """The tree of one partition.

    Attributes:
        root: the XOR of the digests of all keys; 0 if there are none.
    """

    __slots__ = ("_leaves", "_shift", "root")

    def __init__(self, leaves: int) -> None:
        """Create an empty tree. `leaves` must be a power of two."""
        self.root = 0
        self._leaves = array("Q", bytes(leaves * _DIGEST_BYTES))
        self._shift = POSITION_BITS + 1 - leaves.bit_length()

    @classmethod
    def from_bytes(cls, leaves: bytes) -> "HashTree":
        """The inverse of `to_bytes`."""
        tree = cls(len(leaves) // _DIGEST_BYTES)
        tree._leaves = _little_endian(array("Q", leaves))
        tree.root = tree.digest(0, len(tree._leaves))
        return tree

    def to_bytes(self) -> bytes:
        """The digests of all leaves, little-endian."""
        return _little_endian(self._leaves[:]).tobytes()

    def toggle_digest(self, position: int, digest: int) -> None:
        """Add or remove a key's digest. For a changed key, pass the XOR of old and new."""
        self._leaves[position >> self._shift] ^= digest
        self.root ^= digest

    def digest(self, first: int, leaves: int) -> int:
        """The XOR of `leaves` leaves, starting at index `first`. `leaves` is a power of two."""
        # Folds one large integer in half until one leaf is left: 20 times as fast as a loop.
        folded = int.from_bytes(self._leaves[first : first + leaves].tobytes(), "little")
        bits = leaves * _DIGEST_BITS
        while bits > _DIGEST_BITS:
            bits //= 2
            folded = folded >> bits ^ folded & (1 << bits) - 1
        return folded


def _little_endian(digests: "array[int]") -> "array[int]":
    if sys.byteorder == "big":
        digests.byteswap()
    return digests


class PositionSpan(NamedTuple):
    """A range of key hashes in one partition's tree, with `first` and `last` included.

    Attributes:
        tree: index of the partition among the shared ones.
    """

    tree: int
    first: int
    last: int


class CombinedHashTree:
    """The hash trees of the partitions that two replicas share, combined into one tree.

    Node 1 is the root; node i has the children 2i and 2i + 1.

    Attributes:
        nodes: the exclusive upper bound of the node numbers. The upper half of them are leaves.
    """

    def __init__(self, trees: Sequence[HashTree | None], leaves: int) -> None:
        """Combine trees that each have `leaves` leaves. None stands for an empty tree."""
        self._trees = trees
        self._leaves = leaves
        self._width = 1 << max(len(trees) - 1, 0).bit_length()
        self.nodes = 2 * self._width * leaves

    def partition_root_number(self, index: int) -> int:
        """The number of the tree node that is the root of the partition with this index."""
        return self._width + index

    def digest(self, node: int) -> int:
        """The digest of a tree node: the XOR of the digests of all keys below it."""
        first, leaves = self._leaves_below(node)
        if leaves < self._leaves:
            index, first = divmod(first, self._leaves)
            tree = self._trees[index] if index < len(self._trees) else None
            return 0 if tree is None else tree.digest(first, leaves)
        digest = 0
        for tree in self._trees[first // self._leaves : (first + leaves) // self._leaves]:
            if tree is not None:
                digest ^= tree.root
        return digest

    def spans(self, node: int) -> list[PositionSpan]:
        """The ranges of key hashes that a tree node covers, in the order of the partitions."""
        first, leaves = self._leaves_below(node)
        positions = 2**POSITION_BITS // self._leaves
        if leaves < self._leaves:
            index, first = divmod(first, self._leaves)
            spans = [PositionSpan(index, first * positions, (first + leaves) * positions - 1)]
        else:
            indices = range(first // self._leaves, (first + leaves) // self._leaves)
            spans = [PositionSpan(index, 0, 2**POSITION_BITS - 1) for index in indices]
        return [span for span in spans if span.tree < len(self._trees)]

    def _leaves_below(self, node: int) -> tuple[int, int]:
        """The first leaf below a node, counted over all partitions, and the number of leaves."""
        assert 0 < node < self.nodes, node
        depth = node.bit_length() - 1
        leaves = self.nodes // 2 >> depth
        return (node - (1 << depth)) * leaves, leaves


class TreeDescent:
    """The search for differences between two trees, one level at a time.

    It does not descend below a tree node where one side has no keys, since all of the other side's
    keys there differ.

    Attributes:
        asked: nodes whose digests both sides must supply next; empty at the end.
        differing: nodes found so far whose keys must be listed.
    """

    def __init__(self, nodes: int, *, breadth_max: int, turn: int) -> None:
        """Start at the root.

        Args:
            nodes: `CombinedHashTree.nodes`.
            breadth_max: the maximum number of nodes to descend into per level; the rest are
                skipped.
            turn: any number; it selects which nodes are skipped when `breadth_max` is exceeded.
        """
        self.asked: list[int] = [ROOT]
        self.differing: list[int] = []
        self._first_leaf = nodes // 2
        self._breadth_max = breadth_max
        self._turn = turn
        self._parents: list[tuple[int, int, int]] = []

    def compare_digests(self, ours: Sequence[int], theirs: Sequence[int]) -> None:
        """Process both sides' digests of the nodes in `asked`."""
        parents: list[tuple[int, int, int]] = []
        if not self._parents:
            self._compare_node(parents, ROOT, ours[0], theirs[0])
        for (node, our, their), our_left, their_left in zip(
            self._parents, ours, theirs, strict=False
        ):
            self._compare_node(parents, 2 * node, our_left, their_left)
            self._compare_node(parents, 2 * node + 1, our ^ our_left, their ^ their_left)
        if len(parents) > self._breadth_max:
            start = self._turn % len(parents)
            self._turn >>= 1  # so that each tree level skips different nodes
            parents = (parents[start:] + parents[:start])[: self._breadth_max]
        self._parents = parents
        self.asked = [2 * node for node, _, _ in parents]

    def _compare_node(
        self, parents: list[tuple[int, int, int]], node: int, ours: int, theirs: int
    ) -> None:
        if ours == theirs:
            return
        if ours and theirs and node < self._first_leaf:
            parents.append((node, ours, theirs))
        else:
            self.differing.append(node)

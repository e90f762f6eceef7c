"""Access to a collection's members by rank, whether they are stored inline or in chunks.

A sorted set is in the order of its scores, and then of its names. Any other kind is in the order of
its names; but a large hash, set or map is in that of their hashes.
"""

import math
from abc import ABC, abstractmethod
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from dynamo.core.chunks import trie
from dynamo.core.chunks.heads import TrieRoots
from dynamo.core.datatypes.content import POSITION_BYTES, Children, ContentNode, Kind, Score
from dynamo.core.datatypes.members.chunked import (
    HASH_BYTES,
    HASHED_KINDS,
    SCORE_BYTES,
    ChunkedMembers,
    decode_index_score,
    decode_member,
    encode_sortable_score,
)
from dynamo.core.datatypes.members.queries import MemberSpan, Ranks, Scores
from dynamo.core.datatypes.members.rewrite import CollectionRewrite, rewrite_collection
from dynamo.core.ids import Actor

PAGE_MEMBERS_MAX: Final = 1000
PAGE_BYTES: Final = 2**20
"""A scan's page ends with the member that brings it to this size."""

_NOBODY: Final = Actor(b"")


class MemberOrder(ABC):
    """Access to members by rank. It is valid until the members change."""

    def __init__(self, count: int) -> None:
        self._count = count

    def __len__(self) -> int:
        return self._count

    @abstractmethod
    def members_from(self, rank: int) -> Iterator[tuple[bytes, ContentNode]]:
        """Yield (name, member) in order, starting at `rank`. Do not modify the members."""

    def groups_in(self, ranks: range) -> Iterator[list[tuple[bytes, ContentNode]]]:
        """Yield the members at these consecutive ranks, in groups that need at most one leaf."""
        yield list(islice(self.members_from(ranks.start), len(ranks)))

    @abstractmethod
    def rank(self, name: bytes) -> int:
        """The rank of a member, which must exist."""

    @abstractmethod
    def count_below_score(self, score: float) -> int:
        """How many members of a sorted set have a lower score."""

    @abstractmethod
    def scan_page(self, cursor: int, count: int) -> tuple[int, list[tuple[bytes, ContentNode]]]:
        """One page of a scan (HSCAN, SSCAN): the next cursor, and about `count` members."""

    def names(self, first: int, stop: int) -> list[bytes]:
        """The names of the members from rank `first` up to, but excluding, `stop`."""
        return [name for group in self.groups_in(range(first, stop)) for name, _ in group]

    def count_below_name(self, name: bytes | None) -> int:
        """How many members sort before `name` (all, if None). They must be in order of name."""
        if name is None:
            return len(self)
        return bisect_left(range(len(self)), [name], key=lambda at: self.names(at, at + 1))

    def ranks_in_span(self, span: MemberSpan) -> range:
        """The ranks of the members in a range of ranks, scores or names."""
        if isinstance(span, Ranks):
            return span.ranks_within(len(self))
        if isinstance(span, Scores):
            first = self.count_below_score(span.low) if span.has_low else self._up_to(span.low)
            stop = self._up_to(span.high) if span.has_high else self.count_below_score(span.high)
            return range(first, stop)
        return range(self.count_below_name(span.first), self.count_below_name(span.stop))

    def _up_to(self, score: float) -> int:
        return (
            len(self)
            if score == math.inf
            else self.count_below_score(math.nextafter(score, math.inf))
        )


class InlineOrder(MemberOrder):
    """The order of a small collection, found by sorting all its members."""

    def __init__(self, root: ContentNode, kind: Kind) -> None:
        super().__init__(len(root.children))
        self._children = root.children
        self._is_list = kind is Kind.LIST
        self._ranking = root.members_by_score if kind is Kind.ZSET else []
        self._names = [name for _, name in self._ranking] or sorted(root.children)

    def members_from(self, rank: int) -> Iterator[tuple[bytes, ContentNode]]:
        names = self._names
        children = self._children
        return ((names[at], children[names[at]]) for at in range(rank, len(names)))

    def names(self, first: int, stop: int) -> list[bytes]:
        return self._names[first:stop] if first < stop else []

    def rank(self, name: bytes) -> int:
        return self._names.index(name)

    def count_below_score(self, score: float) -> int:
        return bisect_left(self._ranking, (score, b""))

    def scan_page(self, cursor: int, count: int) -> tuple[int, list[tuple[bytes, ContentNode]]]:
        """Return all members in one page, as Redis does for a small key.

        A list starts at the cursor, so that no element is returned twice.
        """
        del count
        first = self.count_below_name(cursor.to_bytes(POSITION_BYTES)) if self._is_list else 0
        return 0, list(self.members_from(first))


class ChunkedOrder(MemberOrder):
    """Access by rank to a large collection, using the item count stored for each subtree."""

    def __init__(self, members: ChunkedMembers) -> None:
        super().__init__(len(members))
        self._members = members.copy()
        self._workspace = members.workspace
        self._is_scored = members.kind is Kind.ZSET
        self._trie = members.trie_roots.index if self._is_scored else members.trie_roots.members

    def members_from(self, rank: int) -> Iterator[tuple[bytes, ContentNode]]:
        return chain.from_iterable(self.groups_in(range(rank, len(self))))

    def groups_in(self, ranks: range) -> Iterator[list[tuple[bytes, ContentNode]]]:
        leaves = trie.leaves_from(self._workspace, self._trie, ranks.start)
        left = len(ranks)
        while left and (leaf := next(leaves, None)) is not None:
            group = self._decode(islice(leaf, left))
            left -= len(group)
            yield group

    def _decode(self, items: Iterable[tuple[bytes, bytes]]) -> list[tuple[bytes, ContentNode]]:
        if self._is_scored:
            return [
                (key[SCORE_BYTES:], ContentNode((Score(_NOBODY, 0, decode_index_score(key)),)))
                for key, _ in items
            ]
        name_in = self._members.member_name_in
        return [(name_in(key), decode_member(value)) for key, value in items]

    def rank(self, name: bytes) -> int:
        return trie.count_keys_below(
            self._workspace, self._trie, self._key(name, self._members[name])
        )

    def count_below_score(self, score: float) -> int:
        return trie.count_keys_below(self._workspace, self._trie, encode_sortable_score(score))

    def scan_page(self, cursor: int, count: int) -> tuple[int, list[tuple[bytes, ContentNode]]]:
        """One page of a scan. A cursor is a trie key's prefix: a name's hash or list position."""
        members = self._members
        root = self._members.trie_roots.members
        width = HASH_BYTES if members.kind in HASHED_KINDS else POSITION_BYTES
        if root is None or cursor >= 256**width:
            return 0, []
        first = trie.count_keys_below(self._workspace, root, cursor.to_bytes(width))
        found: list[tuple[bytes, ContentNode]] = []
        count = min(count, PAGE_MEMBERS_MAX)
        size_bytes = 0
        last = b""
        for key, value in trie.items_from(self._workspace, root, first):
            # A cursor cannot point between two members with the same hash.
            if (len(found) >= count or size_bytes >= PAGE_BYTES) and not key.startswith(last):
                return int.from_bytes(last) + 1, found
            found.append((members.member_name_in(key), decode_member(value)))
            size_bytes = size_bytes + len(key) + len(value)
            last = key[:width]
        return 0, found

    def without_ranks(self, ranks: range) -> Children:
        """The members without those at `ranks`, which must exist. Raises `WorkSliceExceeded`."""
        # Remove a rounded-down number of ranks first, and then the rest, which is at most a
        # quarter. If the range has grown a little when the request is retried, as that of a
        # sliding-window rate limiter does, the retry can still reuse the first part's work.
        rest = len(ranks) % (1 << max(len(ranks).bit_length() - 3, 0))
        if not rest or 2 * len(ranks) > len(self):
            return self._without(ranks)
        return ChunkedOrder(self._without(ranks[:-rest])).without_ranks(ranks[:rest])

    def _without(self, ranks: range) -> ChunkedMembers:
        members = self._members
        low, high = (self._key(*next(self.members_from(ranks[end]))) for end in (0, -1))

        def rule(name: bytes, nodes: list[ContentNode | None]) -> ContentNode | None:
            (node,) = nodes
            return None if node is None or low <= self._key(name, node) <= high else node

        def keys(first: int, stop: int) -> Iterator[bytes]:
            some = islice(self.members_from(first), stop - first)
            return (members.trie_key_of(name) for name, _ in some)

        base = members
        changed = keys(ranks.start, ranks.stop)
        # If most members are removed, it is less work to copy the remaining ones.
        if 2 * len(ranks) > len(self):
            base = ChunkedMembers(
                members.kind, TrieRoots(origin=members.trie_roots.origin), self._workspace
            )
            changed = chain(keys(0, ranks.start), keys(ranks.stop, len(self)))
        return rewrite_collection(
            CollectionRewrite(("span", low, high), rule, [members], base, changed, None)
        )

    def _key(self, name: bytes, node: ContentNode) -> bytes:
        return (
            encode_sortable_score(node.score) + name
            if self._is_scored
            else self._members.trie_key_of(name)
        )


def member_order_of(root: ContentNode, kind: Kind) -> MemberOrder:
    """Rank-based access to a collection's members, whether they are inline or in chunks."""
    if type(root.children) is ChunkedMembers:
        return ChunkedOrder(root.children)
    return InlineOrder(root, kind)

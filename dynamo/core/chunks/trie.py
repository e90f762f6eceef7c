"""Reads a trie of chunks. A trie is the reference to its root, or None if it is empty.

Nothing here is recursive, because keys that are prefixes of each other make a trie deep.
All functions raise what `ChunkWorkspace.load` raises.
"""

from bisect import bisect_left
from collections.abc import Iterator
from itertools import chain, islice
from typing import TypeAlias

from dynamo.core.chunks.chunk import ChunkRef, LeafChunk, trie_path_of
from dynamo.core.chunks.workspace import ChunkWorkspace

Trie: TypeAlias = ChunkRef | None
_Pair: TypeAlias = tuple[bytes, bytes]


def count_items(trie: Trie) -> int:
    """The number of items in a trie."""
    return 0 if trie is None else trie.count


def value_at(workspace: ChunkWorkspace, trie: Trie, key: bytes) -> bytes | None:
    """Look up a key in a trie. Returns its value, or None if it is missing."""
    return _leaf_for(workspace, trie, key).get(key)


class TrieCursor:
    """Looks up keys in a trie, and caches the last leaf, so that lookups in key order are fast."""

    def __init__(self, workspace: ChunkWorkspace, trie: Trie) -> None:
        self._workspace = workspace
        self._trie = trie
        self._items: dict[bytes, bytes] = {}

    def value_at(self, key: bytes) -> bytes | None:
        """The value of a key; None if it is missing."""
        if key not in self._items:
            self._items = _leaf_for(self._workspace, self._trie, key)
        return self._items.get(key)


def count_keys_below(workspace: ChunkWorkspace, trie: Trie, key: bytes) -> int:
    """How many keys of the trie sort before `key`."""
    path = trie_path_of(key)
    count = 0
    while trie is not None:
        if isinstance(chunk := workspace.load(trie), LeafChunk):
            return count + bisect_left(list(chunk.items), key)
        if not path[:-1].startswith(chunk.path):
            return count + (trie.count if path > chunk.path else 0)
        digit = path[len(chunk.path)]
        count += sum([child.count for at, child in chunk.slots.items() if at < digit])
        trie = chunk.slots.get(digit)
    return count


def items_from(workspace: ChunkWorkspace, trie: Trie, rank: int = 0) -> Iterator[_Pair]:
    """Yield the trie's (key, value) pairs in order, skipping the first `rank` pairs."""
    return chain.from_iterable(leaves_from(workspace, trie, rank))


def leaves_from(workspace: ChunkWorkspace, trie: Trie, rank: int) -> Iterator[Iterator[_Pair]]:
    """Like `items_from`, but the pairs are grouped by leaf."""
    waiting = [trie] if trie else []
    while waiting:
        if rank >= (ref := waiting.pop()).count:
            rank -= ref.count
        elif isinstance(chunk := workspace.load(ref), LeafChunk):
            yield islice(chunk.items.items(), rank, None)
            rank = 0
        else:
            waiting += reversed(chunk.slots.values())


def differing_keys(workspace: ChunkWorkspace, first: Trie, second: Trie) -> Iterator[bytes]:
    """The keys in which two tries differ, in order. Shared subtrees are skipped."""
    ours: list[ChunkRef | _Pair] = [first] if first else []
    theirs: list[ChunkRef | _Pair] = [second] if second else []
    while ours or theirs:
        left, right = ours[-1] if ours else None, theirs[-1] if theirs else None
        if left == right:
            del ours[-1], theirs[-1]
        elif (
            isinstance(left, ChunkRef)
            and isinstance(right, ChunkRef)
            and (rest := _rest(workspace, left, right))
        ):
            ours[-1:], theirs[-1:] = rest
        elif isinstance(left, ChunkRef) and not (
            isinstance(right, ChunkRef) and right.count > left.count
        ):
            ours[-1:] = _parts(workspace, left)
        elif isinstance(right, ChunkRef):
            theirs[-1:] = _parts(workspace, right)
        else:
            assert not isinstance(left, ChunkRef)
            yield (key := min(pair[0] for pair in (left, right) if pair))
            if left and left[0] == key:
                del ours[-1]
            if right and right[0] == key:
                del theirs[-1]


def _leaf_for(workspace: ChunkWorkspace, trie: Trie, key: bytes) -> dict[bytes, bytes]:
    while trie is not None:
        if isinstance(chunk := workspace.load(trie), LeafChunk):
            return chunk.items
        trie = chunk.child_for_path(
            trie_path_of(key[: len(chunk.path) // 2 + 1])
        )  # a key may be huge
    return {}


def _rest(
    workspace: ChunkWorkspace, left: ChunkRef, right: ChunkRef
) -> tuple[list[_Pair], list[_Pair]] | None:
    """The items unique to each of two leaves, in descending order; None unless both are leaves."""
    first = workspace.load(left)
    second = workspace.load(right)
    if not (isinstance(first, LeafChunk) and isinstance(second, LeafChunk)):
        return None
    ours = set(first.items.items())
    theirs = set(second.items.items())
    return sorted(ours - theirs, reverse=True), sorted(theirs - ours, reverse=True)


def _parts(workspace: ChunkWorkspace, ref: ChunkRef) -> Iterator[ChunkRef | _Pair]:
    """The items or children of a chunk, the last one first."""
    if isinstance(chunk := workspace.load(ref), LeafChunk):
        return reversed(chunk.items.items())
    return reversed(chunk.slots.values())

"""Changes a trie by making new chunks on the paths to the changed keys.

The shape of a trie follows from its items alone: items that fit in one leaf form a leaf, and all
others branch at the first digit in which they differ. So replicas with equal members have equal
chunks, in whichever order they were written.

A key may have megabytes, so its path is computed only as far as the trie branches on it.
"""

from collections.abc import Generator, Mapping
from typing import AnyStr, Final, TypeAlias, cast

from dynamo.core.chunks.chunk import ChunkRef, InnerChunk, LeafChunk, trie_path_of
from dynamo.core.chunks.trie import Trie, items_from
from dynamo.core.chunks.workspace import ChunkWorkspace

_ITEM_BYTES: Final = 4  # encoding overhead per item

_Edit: TypeAlias = tuple[bytes, bytes | None]  # key, value
_Slots: TypeAlias = dict[str, Trie]


def edit_trie(workspace: ChunkWorkspace, trie: Trie, changes: Mapping[bytes, bytes | None]) -> Trie:
    """A new trie with `changes` applied; None removes a key.

    Raises what `ChunkWorkspace.load` raises.
    """
    steps = edit_trie_in_steps(workspace, trie, changes)
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return cast(Trie, end.value)


def edit_trie_in_steps(
    workspace: ChunkWorkspace, trie: Trie, changes: Mapping[bytes, bytes | None]
) -> Generator[None, None, Trie]:
    """Apply `changes` to a trie like `edit_trie`, as a generator that returns the new trie.

    It yields before each chunk, so that the caller can pause.
    """
    if not changes:
        return trie
    workspace.announce_lookups(trie, keys := sorted(changes))
    top: _Slots = {"": trie}
    waiting = [(top, "", [(key, changes[key]) for key in keys])]
    branches: list[tuple[_Slots, str, str, _Slots]] = []
    while waiting:
        yield
        parent, digit, edits = waiting.pop()
        chunk = workspace.load(ref) if (ref := parent.get(digit)) else LeafChunk({})
        first, last = edits[0][0], edits[-1][0]
        slots: _Slots = {}
        if isinstance(chunk, InnerChunk):
            path = _cut_to_key(_cut_to_key(chunk.path, first), last)
            slots = dict(chunk.slots) if path == chunk.path else {chunk.path[len(path)]: ref}
        elif ref and _can_reuse_leaf(workspace, ref, chunk, edits):
            kept = next(iter(chunk.items))
            path = _shared_path(min(first, kept), max(last, kept))
            slots = {_digit_at(kept, len(path)): ref}
        else:
            items = _applied(chunk.items, edits)
            if (size_bytes := _size_bytes(items)) <= workspace.leaf_bytes or len(items) == 1:
                parent[digit] = _leaf(workspace, items, size_bytes)
                continue
            edits = list(items.items())
            path = _shared_path(edits[0][0], edits[-1][0])
        workspace.steps += len(edits)
        branches.append((parent, digit, path, slots))
        by_digit: dict[str, list[_Edit]] = {}
        for edit in edits:
            by_digit.setdefault(_digit_at(edit[0], len(path)), []).append(edit)
        waiting += [(slots, below, some) for below, some in by_digit.items()]
    for parent, digit, path, slots in reversed(branches):  # children before their parents
        yield
        parent[digit] = _branch(workspace, path, slots)
    return top[""]


def _can_reuse_leaf(
    workspace: ChunkWorkspace, ref: ChunkRef, leaf: LeafChunk, edits: list[_Edit]
) -> bool:
    """Whether a leaf can be reused as it is: it has one large item, which no edit changes."""
    is_large = ref.count == 1 and ref.size_bytes > workspace.leaf_bytes
    return is_large and not any(key in leaf.items for key, _ in edits)


def _digit_at(key: bytes, at: int) -> str:
    """One digit of a key's trie path."""
    return trie_path_of(key[at // 2 : at // 2 + 1])[at % 2 : at % 2 + 1]


def _cut_to_key(path: str, key: bytes) -> str:
    """The longest prefix of `path` that leads to `key`."""
    start = trie_path_of(key[: len(path) // 2 + 1])
    return path if start.startswith(path) else _common_prefix(path, start)


def _shared_path(first: bytes, second: bytes) -> str:
    """The trie path of the branch at which two different keys part."""
    return _cut_to_key(trie_path_of(first[: len(_common_prefix(first, second)) + 1]), second)


def _common_prefix(first: AnyStr, second: AnyStr) -> AnyStr:
    """The longest common prefix of two keys or paths, by bisection, since they can be huge."""
    low, high = 0, min(len(first), len(second))
    while low < high:
        middle = (low + high + 1) // 2
        if first[low:middle] == second[low:middle]:
            low = middle
        else:
            high = middle - 1
    return first[:low]


def _applied(old: dict[bytes, bytes], edits: list[_Edit]) -> dict[bytes, bytes]:
    """A leaf's items after the edits, sorted by key."""
    items = dict(old)
    is_sorted = True
    for key, value in edits:
        if value is None:
            items.pop(key, None)
        else:
            is_sorted = is_sorted and key in items
            items[key] = value
    return items if is_sorted or not old else dict(sorted(items.items()))


def _size_bytes(items: dict[bytes, bytes]) -> int:
    return sum(map(len, items)) + sum(map(len, items.values())) + _ITEM_BYTES * len(items)


def _leaf(workspace: ChunkWorkspace, items: dict[bytes, bytes], size_bytes: int) -> Trie:
    return workspace.make_chunk(LeafChunk(items), len(items), size_bytes) if items else None


def _branch(workspace: ChunkWorkspace, path: str, slots: _Slots) -> Trie:
    """Build a subtree with these children.

    If only one child is left, that child is returned. If all items fit in one leaf, a leaf is.
    """
    left: dict[str, ChunkRef] = {}
    count = size_bytes = 0
    for digit in sorted(slots):
        if (child := slots[digit]) is not None:
            left[digit] = child
            count += child.count
            size_bytes += child.size_bytes
    if len(left) < 2:
        return next(iter(left.values()), None)
    if size_bytes > workspace.leaf_bytes:
        return workspace.make_chunk(InnerChunk(path, left), count, size_bytes)
    items = {key: value for child in left.values() for key, value in items_from(workspace, child)}
    return _leaf(workspace, items, size_bytes)

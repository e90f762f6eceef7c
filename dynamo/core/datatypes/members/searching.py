"""Finds the elements of a list that equal a text.

A long search pauses (`core/chunks/workspace.py`). The `ChunkWorkspace` remembers which subtrees
have no match. So the retried request rereads only small chunks that contain a match, and chunks
that have changed meanwhile.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from dynamo.core.chunks.chunk import ChunkId, ChunkRef, LeafChunk
from dynamo.core.chunks.workspace import ChunkWorkspace, RewriteProgress
from dynamo.core.datatypes.content import ContentNode
from dynamo.core.datatypes.members.chunked import ChunkedMembers, decode_member
from dynamo.core.datatypes.members.queries import SELECTED_MAX, EqualTo

_LEAF_STEPS: Final = 20
_BYTES_PER_STEP: Final = 256


class FoundElement(NamedTuple):
    """A list element that a search has found: its index, and its stored position (`name`)."""

    rank: int
    name: bytes


def find_equal_elements(root: ContentNode, query: EqualTo) -> list[FoundElement]:
    """The elements that match a query, in search order.

    It stops at one more than `SELECTED_MAX`. Raises `WorkSliceExceeded`, and what
    `ChunkWorkspace.load` raises.
    """
    children = root.children
    step = -1 if query.is_reversed else 1
    ranks = range(len(children))[::step][: query.within]
    count = min(query.count or SELECTED_MAX + 1, SELECTED_MAX + 1)
    if type(children) is ChunkedMembers:
        workspace = children.workspace
        tries = children.trie_roots
        search = _TrieSearch(workspace, query.text, ranks, count)
        key = workspace.next_progress_key(query)
        progress = RewriteProgress([tries], tries)
        progress.pauses = workspace.progress.get(key, progress).pauses
        workspace.progress[key] = progress
        if tries.members is not None:
            workspace.run(search.walk(tries.members), progress)
        return search.found[:count]
    names = sorted(children)
    equal = (at for at in ranks if children[names[at]].text == query.text)
    return [FoundElement(at, names[at]) for at in islice(equal, count)]


class _TrieSearch:
    """One attempt to find `count` elements equal to `text` within `ranks` of a chunked list."""

    def __init__(self, workspace: ChunkWorkspace, text: bytes, ranks: range, count: int) -> None:
        self.found: list[FoundElement] = []
        self._workspace = workspace
        self._text = text
        self._ranks = ranks
        self._count = count
        self._passed = 0
        self._has_match = workspace.searched[text] = workspace.searched.pop(
            text, {}
        )  # re-inserted, so that this search is the last to be evicted from the cache

    def walk(self, root: ChunkRef) -> Iterator[None]:
        """Search the trie.

        Yields a chance to pause after each leaf that no earlier attempt has read.
        """
        has_match = self._has_match
        # An inner chunk is revisited after its children, as (id, matches found before it), to
        # record whether its subtree had a match.
        waiting: list[ChunkRef | tuple[ChunkId, int]] = [root]
        while waiting and self._passed < len(self._ranks) and len(self.found) < self._count:
            if not isinstance(ref := waiting.pop(), ChunkRef):
                has_match[ref[0]] = len(self.found) > ref[1]
            elif (known := has_match.get(ref.id)) is False:
                self._passed += ref.count
            elif isinstance(known, bytes):
                self.found.append(FoundElement(self._ranks[self._passed], known))
                self._passed += 1
            elif isinstance(chunk := self._workspace.load(ref), LeafChunk):
                is_new = ref.id not in has_match
                has_match[ref.id] = self._read(chunk)
                if is_new:
                    self._workspace.steps += _LEAF_STEPS + ref.size_bytes // _BYTES_PER_STEP
                    yield
            else:
                waiting.append((ref.id, len(self.found)))
                waiting += list(chunk.slots.values())[:: -self._ranks.step]

    def _read(self, leaf: LeafChunk) -> bool | bytes:
        text = self._text
        ranks = self._ranks
        equal = [
            (at, name)
            for at, (name, value) in enumerate(
                list(leaf.items.items())[:: ranks.step], self._passed
            )
            if text in value and decode_member(value).text == text
        ]
        self.found += [FoundElement(ranks[at], name) for at, name in equal if at < len(ranks)]
        self._passed += len(leaf.items)
        return equal[0][1] if len(equal) == len(leaf.items) == 1 else bool(equal)

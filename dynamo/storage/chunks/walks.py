"""Walks the chunks that some tries have and others lack, in time proportional to the difference.

A chunk's content says where in a trie it belongs. So one descent shows whether a trie has it, and
neither marks nor reference counts are stored.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import filterfalse, islice
from typing import Protocol

from dynamo.core.chunks.chunk import ChunkId, ChunkRef, InnerChunk, TrieChunk
from dynamo.errors import ChunksMissing, CodecError, DynamoError
from dynamo.storage.steps import PageMiss

_Subtries = dict[ChunkId, bool]
"""Chunk ids, each mapped to whether a missing chunk below it is an error (see `TrieSet`)."""


class ChunkFinder(Protocol):
    """The chunks of one key."""

    def find(self, chunk_id: ChunkId, /) -> bytes | None:
        """An encoded chunk; None if it is missing or damaged."""

    def load(self, chunk_id: ChunkId, /) -> TrieChunk:
        """A decoded chunk. Raises `ChunksMissing`."""


class TrieSet:
    """The set of all chunks in some tries of one key, given by their roots.

    The tries in `whole` must be complete: a missing chunk raises an error, since the chunks below
    it are unknown. Of the tries in `partial`, only the chunks that can be reached count.
    """

    def __init__(
        self,
        load: Callable[[ChunkId], TrieChunk],
        whole: Sequence[ChunkId] = (),
        partial: Sequence[ChunkId] = (),
    ) -> None:
        self.roots = dict.fromkeys(partial, False) | dict.fromkeys(whole, True)
        self._load = load

    def has(self, chunk_id: ChunkId, path: str) -> bool:
        """Whether one of the tries has this chunk at this path. May raise `ChunksMissing`."""
        return self.search_below(self.roots, chunk_id, path) is None

    def search_below(
        self, starts: _Subtries, chunk_id: ChunkId, path: str
    ) -> tuple[_Subtries, list[InnerChunk]] | None:
        """Search for a chunk below the chunks in `starts`. Returns None if it is found.

        Otherwise returns two things: the chunks from which to search for its children, and the
        inner chunks that these tries have at its path.

        Raises:
            ChunksMissing: a trie that must be complete lacks a chunk on the way.
        """
        ends: _Subtries = {}
        alike = []
        load = self._load
        for start, is_whole in starts.items():
            at = start
            try:
                while at != chunk_id:
                    above = load(at)
                    if type(above) is not InnerChunk or above.path.startswith(path):
                        ends[at] = is_whole or ends.get(at, False)
                        if type(above) is InnerChunk and above.path == path:
                            alike.append(above)
                        break
                    if (
                        not path.startswith(above.path)
                        or (child := above.child_for_path(path)) is None
                    ):
                        break
                    at = child.id
                else:
                    return None
            except ChunksMissing:
                if is_whole:
                    raise
        return ends, alike


class TrieWalk:
    """A resumable walk over tries of chunks, parents first.

    Each call of `next_chunks_not_in` continues it, and may skip the chunks of different tries.

    Attributes:
        waiting: the chunks to visit, each with the prefix that its path in the trie must have.
        lacking: the chunks that were not found, in the same form, the deepest last.
    """

    def __init__(self, roots: Iterable[ChunkId] = ()) -> None:
        self.waiting = dict.fromkeys(roots, "")
        self.lacking: dict[ChunkId, str] = {}

    @property
    def has_visited_all(self) -> bool:
        """Whether all chunks were visited."""
        return not (self.waiting or self.lacking)

    def requeue_missing_chunks(self, ids: Iterable[ChunkId]) -> None:
        """Queue these chunks again, if an earlier visit did not find them."""
        for chunk_id in ids:
            if chunk_id in self.lacking:
                self.waiting[chunk_id] = self.lacking.pop(chunk_id)

    def find_uncached_rows(
        self, others: TrieSet, chunks: ChunkFinder, count: int, bytes_max: float
    ) -> list[bytes]:
        """The row keys of the walk's next `count` chunks that are not in the page cache.

        The walk does not advance. The children of an uncached chunk are unknown, so they are found
        only by a later call, once that chunk is cached.
        """
        rows: list[bytes] = []
        scout = TrieWalk()
        scout.waiting = dict(reversed(list(islice(reversed(self.waiting.items()), count))))
        while scout.waiting and count > 0 and bytes_max > 0:
            try:
                for _, data in islice(scout.next_chunks_not_in(others, chunks, bytes_max), count):
                    count = count - 1
                    bytes_max = bytes_max - len(data)
                break
            except PageMiss as miss:
                scout.waiting.popitem()
                rows += miss.keys
                count -= 1
            except DynamoError:  # the walk itself will report it
                break
        return rows

    def next_chunks_not_in(
        self, others: TrieSet, chunks: ChunkFinder, bytes_max: float = math.inf
    ) -> Iterator[tuple[ChunkId, bytes]]:
        """The next chunks that none of the other tries has.

        It stops once it has read `bytes_max`, including the chunks that the others turned out to
        have. So it may yield nothing although the walk is not over.

        Raises:
            ChunksMissing: as `TrieSet.search_below`.
            CodecError: a chunk does not decode, or does not belong where it is referred to.
            PageMiss: the walk can be continued.
        """
        waiting = self.waiting
        visited = set()
        near: dict[ChunkId, _Subtries] = {}  # avoids descending from the roots each time
        while waiting and bytes_max > 0:
            chunk_id, start = waiting.popitem()
            if chunk_id in others.roots and not start:
                continue
            try:
                if (data := chunks.find(chunk_id)) is None:
                    self.lacking[chunk_id] = start
                    continue
                bytes_max -= len(data)
                chunk = chunks.load(chunk_id)
                if not (path := chunk.path).startswith(start):
                    raise CodecError("large collection contains a misplaced chunk")
                starts = near.pop(chunk_id, others.roots)
                if (
                    chunk_id in visited
                    or (found := others.search_below(starts, chunk_id, path)) is None
                ):
                    continue
            except PageMiss:
                waiting[chunk_id] = start
                raise
            visited.add(chunk_id)
            if type(chunk) is InnerChunk:
                ends, alike = found
                slots: Iterable[tuple[str, ChunkRef]] = chunk.slots.items()
                for other in alike:
                    slots = filterfalse(other.slots.items().__contains__, slots)
                for digit, child in slots:
                    if len(digit) != 1:
                        raise CodecError("large collection contains a chunk with an invalid slot")
                    waiting[child.id] = path + digit
                    near[child.id] = ends
            yield chunk_id, data

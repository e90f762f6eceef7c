"""Walks the chunks of some tries that other tries do not have, in time that follows the difference.

A chunk's content says where in a trie it belongs. So one descent shows whether a trie has it, and
neither marks nor reference counts are stored.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Protocol

from dynamo.core.chunks.chunk import ChunkId, InnerChunk, TrieChunk
from dynamo.errors import ChunksMissing, CodecError


class ChunkFinder(Protocol):
    """The chunks of one key."""

    def find(self, chunk_id: ChunkId, /) -> bytes | None:
        """An encoded chunk; None if it is missing or damaged."""

    def load(self, chunk_id: ChunkId, /) -> TrieChunk:
        """A decoded chunk. Raises `ChunksMissing`."""


class TrieSet:
    """Some tries of one key, by their roots.

    A missing chunk of a `whole` trie is an error, since it hides what that trie needs. A `partial`
    trie has only what can be reached.
    """

    def __init__(
        self,
        load: Callable[[ChunkId], TrieChunk],
        whole: Sequence[ChunkId] = (),
        partial: Sequence[ChunkId] = (),
    ) -> None:
        self.roots = dict.fromkeys(partial, False) | dict.fromkeys(whole, True)
        self._load = load

    def counterparts(self, chunk_id: ChunkId, path: str) -> list[InnerChunk] | None:
        """The inner chunks that the tries have at a chunk's path; None if one has that chunk.

        Raises:
            ChunksMissing: a whole trie lacks a chunk on the way.
        """
        found, load = [], self._load
        for at, is_whole in self.roots.items():
            try:
                while at != chunk_id and type(above := load(at)) is InnerChunk:
                    if above.path == path:
                        found.append(above)
                    if not path.startswith(above.path) or (child := above.towards(path)) is None:
                        break
                    at = child.id
            except ChunksMissing:
                if is_whole:
                    raise
            if at == chunk_id:
                return None
        return found


class TrieWalk:
    """Visits parents before their children. It can be continued later, against other tries.

    Attributes:
        waiting: the chunks to visit, each with what its path must begin with.
        lacking: likewise those that were not found, the deepest last.
    """

    def __init__(self, roots: Iterable[ChunkId] = ()) -> None:
        self.waiting = dict.fromkeys(roots, "")
        self.lacking: dict[ChunkId, str] = {}

    @property
    def is_over(self) -> bool:
        """Whether all chunks were visited."""
        return not (self.waiting or self.lacking)

    def retry(self, ids: Iterable[ChunkId]) -> None:
        """Visit those of these chunks that were lacking."""
        for chunk_id in ids:
            if chunk_id in self.lacking:
                self.waiting[chunk_id] = self.lacking.pop(chunk_id)

    def not_in(self, others: TrieSet, chunks: ChunkFinder) -> Iterator[tuple[ChunkId, bytes]]:
        """The next chunks that none of the other tries has.

        Raises:
            ChunksMissing: as `TrieSet.counterparts`.
            CodecError: a chunk does not decode, or does not belong where it is referred to.
        """
        waiting, visited = self.waiting, set()
        while waiting:
            chunk_id, start = waiting.popitem()
            if chunk_id in others.roots and not start:
                continue
            if (data := chunks.find(chunk_id)) is None:
                self.lacking[chunk_id] = start
                continue
            chunk = chunks.load(chunk_id)
            if not (path := chunk.path).startswith(start):
                raise CodecError("a chunk of a large collection is out of place")
            if chunk_id in visited or (alike := others.counterparts(chunk_id, path)) is None:
                continue
            visited.add(chunk_id)
            if type(chunk) is InnerChunk:
                slots: Iterable[str] = chunk.slots
                for other in alike:
                    slots = [one for one in slots if other.slots.get(one) != chunk.slots[one]]
                for digit in slots:
                    if len(digit) != 1:
                        raise CodecError("a chunk of a large collection has a wrong slot")
                    waiting[chunk.slots[digit].id] = path + digit
            yield chunk_id, data

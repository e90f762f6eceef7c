"""The chunks of one key as a request sees them: those that are stored, and those that it has made.

Most requests read a few chunks. One that has to visit many members, as a join after a long split
does, raises `Unfinished` before it has had any effect. Its caller runs the rest in slices, and
repeats the request with the same forest, which remembers the result.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Iterator
from typing import Any, Final, Protocol

from dynamo.core.chunks.chunk import (
    ChunkId,
    Ref,
    TrieChunk,
    children_of,
    decode_chunk,
    encode_chunk,
    id_of,
)
from dynamo.errors import ChunksMissing

LEAF_BYTES: Final = 2048
"""Items that are no larger together are one leaf. A key of twice that size is chunked."""

SLICE_STEPS: Final = 4000
"""The work between two pauses (`core/steps.py`)."""

_LOAD_STEPS: Final = 5
_MAKE_STEPS: Final = 30
_BYTES_PER_STEP: Final = 256


class ChunkSource(Protocol):
    """The stored chunks of one key."""

    def load(self, chunk_id: ChunkId, /) -> TrieChunk:
        """A chunk, which the caller must not change. Raises `ChunksMissing`."""


class ChunksInMemory(dict[ChunkId, bytes]):
    """A `ChunkSource` of encoded chunks by their ids."""

    def load(self, chunk_id: ChunkId) -> TrieChunk:
        """See `ChunkSource`."""
        if chunk_id not in self:
            raise ChunksMissing(ids=(chunk_id,))
        return decode_chunk(self[chunk_id])


class Unfinished(Exception):
    """A request needs more than one slice of work, and has had no effect.

    Attributes:
        slices: each `next` does a slice, and may raise `ChunksMissing` or `CodecError`.
    """

    def __init__(self, slices: Iterator[None]) -> None:
        super().__init__("the work on a large collection goes on in slices")
        self.slices = slices


class Forest:
    """Reads and makes the chunks of one key.

    Attributes:
        source: finds the stored ones.
        leaf_bytes: see `LEAF_BYTES`. Tries of different leaf sizes work together.
        refusal: why the key may not become a large collection; "" if it may.
        made: the new chunks, also those that a later change has replaced. A caller may remove
            those that `source` finds.
        steps: the work since the last pause.
        results: of long work, for the next attempt of a request.
    """

    def __init__(
        self, source: ChunkSource, leaf_bytes: int = LEAF_BYTES, refusal: str = ""
    ) -> None:
        self.source = source
        self.leaf_bytes = leaf_bytes
        self.refusal = refusal
        self.made: dict[ChunkId, tuple[bytes, TrieChunk]] = {}
        self.steps = 0
        self.results: dict[Hashable, Any] = {}
        self._calls: Counter[Hashable] | None = None

    def load(self, chunk_id: ChunkId) -> TrieChunk:
        """A chunk, which the caller must not change. Raises `ChunksMissing` or `CodecError`."""
        self.steps += _LOAD_STEPS
        if (made := self.made.get(chunk_id)) is not None:
            return made[1]
        return self.source.load(chunk_id)

    def make(self, chunk: TrieChunk, count: int, size_bytes: int) -> Ref:
        """Add a chunk, which has so many items of this size below it."""
        chunk_id = id_of(data := encode_chunk(chunk))
        self.made[chunk_id] = data, chunk
        self.steps += _MAKE_STEPS + len(data) // _BYTES_PER_STEP
        return Ref(chunk_id, count, size_bytes)

    def made_under(self, roots: Iterable[ChunkId]) -> dict[ChunkId, bytes]:
        """The new chunks that these roots reach, parents first."""
        found: dict[ChunkId, bytes] = {}
        waiting = list(roots)
        while waiting:
            if (chunk_id := waiting.pop()) in self.made and chunk_id not in found:
                found[chunk_id] = self.made[chunk_id][0]
                waiting += children_of(found[chunk_id])
        return found

    def begin_attempt(self) -> None:
        """Start the first slice of a request, or of its repetition."""
        self.steps, self._calls = 0, None

    def result_key(self, work: Hashable) -> Hashable:
        """A key of `results` that each attempt gets again for its nth call with this argument."""
        self._calls = self._calls or Counter()
        self._calls[work] += 1
        return work, self._calls[work]

    def run(self, work: Iterator[None]) -> None:
        """Exhaust `work`, which yields wherever it can pause, or else raise `Unfinished`."""
        for _ in work:
            if self.steps > SLICE_STEPS:
                raise Unfinished(self._slices(work))

    def _slices(self, work: Iterator[None]) -> Iterator[None]:
        for _ in work:
            if self.steps > SLICE_STEPS:
                yield
                self.steps = 0

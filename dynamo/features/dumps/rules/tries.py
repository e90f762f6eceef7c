"""The order of a large collection in a dump: each chunk after its parent, the key's value last.

So a dump is written and restored as a stream. All that has to be remembered is the chunks that were
referred to and have not come yet, which are at most 16 for each level of a trie.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from dynamo.core.chunks.chunk import ChunkId, InnerChunk, chunk_id_of, decode_chunk
from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.errors import CodecError
from dynamo.features.dumps.rules.contents import AWAITED_MAX, DumpPage

_OUT_OF_ORDER: Final = "the chunks of a large collection are inconsistent"


def expected_chunk_ids(awaited: Sequence[ChunkId], chunks: Iterable[bytes]) -> list[ChunkId]:
    """The ids of the chunks still expected after `chunks`, as a stack with the next one last.

    Raises:
        CodecError: one is malformed, or nothing has referred to it.
    """
    left = dict.fromkeys(awaited)
    seen = set()
    for data in chunks:
        if (chunk_id := chunk_id_of(data)) not in left or len(left) > AWAITED_MAX:
            raise CodecError(_OUT_OF_ORDER)
        del left[chunk_id]
        seen.add(chunk_id)
        # Skip children that were already seen, since a key's siblings share chunks.
        if isinstance(chunk := decode_chunk(data), InnerChunk):
            left |= {child.id: None for child in chunk.slots.values() if child.id not in seen}
    return list(left)


class ChunkOrderChecker:
    """Checks that each large collection in a dump is preceded by all of its chunks."""

    def __init__(self) -> None:
        self._name: tuple[bytes, ...] = ()
        self._awaited_chunks: list[ChunkId] = []

    def add(self, page: DumpPage) -> None:
        """Check the next page. Raises `CodecError`."""
        whole = set()
        for piece in page.pieces:
            if piece.is_first:
                self._name = (piece.key, *piece.roots)
                self._awaited_chunks = piece.roots
            if self._name != (piece.key, *piece.roots):
                raise CodecError(_OUT_OF_ORDER)
            self._awaited_chunks = expected_chunk_ids(self._awaited_chunks, piece.chunks)
            if not self._awaited_chunks:
                whole.add(self._name)
        for key, state in zip(page.keys, page.states, strict=True):
            if (roots := root_chunk_ids_in_encoded(state)) and (key, *roots) not in whole:
                raise CodecError(f"large collection {key!r:.100} is missing some members")

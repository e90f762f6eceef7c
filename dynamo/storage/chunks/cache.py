"""The chunks that a node has recently made, received, read or freed.

Chunks are immutable, so the cache needs no invalidation and is shared by all keys. New chunks wait
here until their *head*, the collection's root record, is stored. Freed chunks stay for a while,
because a read or a concurrent write may still refer to them.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

from dynamo.core.chunks.chunk import ChunkId, InnerChunk, TrieChunk, chunk_id_of, decode_chunk

CACHE_BYTES_MAX: Final = 16 * 2**20
DECODED_BYTES_MAX: Final = 2 * 2**20
"""The limit for decoded chunks, by encoded size. In memory they take about six times as much."""

_ENTRY_BYTES: Final = 256


class ChunkCache:
    """An LRU cache of chunks that never evicts one in the event loop iteration that added it.

    Attributes:
        receivers: for each new chunk, the nodes and regions that were sent it with a write.
        verified_rows: the keys of the rows that bypassed the overfull cache in this iteration, with
            a correct checksum. An update may read a large member many times, and hashes it once.
    """

    def __init__(self) -> None:
        self.receivers: dict[ChunkId, tuple[str, ...]] = {}
        self.verified_rows: set[bytes] = set()
        self._encoded: OrderedDict[ChunkId, bytes] = OrderedDict()
        self._decoded: OrderedDict[ChunkId, tuple[TrieChunk, int]] = OrderedDict()
        self._encoded_bytes = self._decoded_bytes = 0
        self._is_trim_due = False

    @property
    def is_overfull(self) -> bool:
        """Whether the cache is so far above its limit that chunks read from disk should bypass it.

        The cache is trimmed only in the next iteration of the event loop.
        """
        return self._encoded_bytes > 2 * CACHE_BYTES_MAX

    def get(self, chunk_id: ChunkId) -> bytes | None:
        """An encoded chunk."""
        if (data := self._encoded.get(chunk_id)) is not None:
            self._encoded.move_to_end(chunk_id)
        return data

    def put(self, chunk_id: ChunkId, data: bytes) -> None:
        """Keep an encoded chunk whose id is known to be right."""
        if self.get(chunk_id) is None:
            self._encoded[chunk_id] = data
            self._encoded_bytes += len(data) + _ENTRY_BYTES
            if self._encoded_bytes > CACHE_BYTES_MAX and not self._is_trim_due:
                self._is_trim_due = True
                asyncio.get_running_loop().call_soon(self._trim)

    def receive(self, chunks: Iterable[bytes], passes_on_from: str | None = None) -> None:
        """Cache received chunks.

        If `passes_on_from` names the sender, this node must pass the chunks on: they are sent to
        other nodes along with their collection's root record, as if they had been made here.

        Raises:
            CodecError: a new one does not decode.
        """
        for data in chunks:
            self.put(chunk_id := chunk_id_of(data), data)
            if passes_on_from is not None:
                self.decode(chunk_id, data)
                self.receivers[chunk_id] = (passes_on_from,)

    def get_decoded(self, chunk_id: ChunkId) -> TrieChunk | None:
        """A decoded chunk, if it is cached. Its encoded form may have been evicted."""
        if (found := self._decoded.get(chunk_id)) is None:
            return None
        self._decoded.move_to_end(chunk_id)
        return found[0]

    def decode(self, chunk_id: ChunkId, data: bytes, known: TrieChunk | None = None) -> TrieChunk:
        """Return a decoded chunk, and cache it. Raises `CodecError`.

        A caller that already has the decoded chunk passes it as `known`, which saves the decoding.
        """
        if (chunk := self.get_decoded(chunk_id)) is None:
            chunk = known or decode_chunk(data)
            size_bytes = len(data) + _ENTRY_BYTES
            self._decoded[chunk_id] = chunk, size_bytes
            self._decoded_bytes += size_bytes
            while self._decoded_bytes > DECODED_BYTES_MAX:
                self._decoded_bytes -= self._decoded.popitem(last=False)[1][1]
        return chunk

    def take_unsent_chunks(self, roots: Iterable[ChunkId], to: str, bytes_max: int) -> list[bytes]:
        """Take the new chunks under `roots` that a node or region lacks, up to `bytes_max`.

        Chunks that do not fit must be copied separately: later calls do not offer them again.
        """
        receivers = self.receivers
        waiting = list(roots)
        found = []
        while waiting:
            got = receivers.get(chunk_id := waiting.pop())
            if got is None or to in got:
                continue
            data = self._encoded[chunk_id]
            if (bytes_max := bytes_max - len(data)) >= 0:
                found.append(data)
            receivers[chunk_id] = (*got, to)
            if isinstance(chunk := self.decode(chunk_id, data), InnerChunk):
                waiting += [child.id for child in chunk.slots.values() if child.id in receivers]
        return found

    def _trim(self) -> None:
        self._is_trim_due = False
        self.verified_rows.clear()
        while self._encoded_bytes > CACHE_BYTES_MAX * 63 // 64:
            chunk_id, data = self._encoded.popitem(last=False)
            self._encoded_bytes -= len(data) + _ENTRY_BYTES
            self.receivers.pop(chunk_id, None)

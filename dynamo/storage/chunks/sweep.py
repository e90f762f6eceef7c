"""Checks a page of the table of chunks: deletes unreferenced chunks, and finds missing ones.

Most garbage is freed from the root of its trie (`key_chunks.py`). A sweep is for when that root is
unknown: after a restart, a failed commit, or the removal of a record that was not read. It keeps
nothing on the disk and only deletes, so it needs no free space.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import groupby
from typing import NamedTuple

from dynamo.core.chunks.chunk import (
    CHUNK_ID_BYTES,
    ChunkId,
    InnerChunk,
    child_chunk_ids,
    decode_chunk,
)
from dynamo.errors import ChunksMissing, Corrupted
from dynamo.storage.chunks.key_chunks import ChunkBatch, KeyChunks
from dynamo.storage.chunks.rows import chunk_in, storage_key_in
from dynamo.storage.chunks.store import ChunkStore
from dynamo.storage.chunks.walks import TrieSet
from dynamo.storage.engine import DeleteRow
from dynamo.storage.tables import Table


class MissingChunk(NamedTuple):
    """A chunk that is not on the disk, with its path from the root of its trie."""

    chunks: KeyChunks
    id: ChunkId
    path: str

    @property
    def is_needed(self) -> bool:
        """Whether the key's newest record refers to the chunk, and it is still not stored."""
        newest = TrieSet(self.chunks.load, partial=self.chunks.newest_roots())
        return newest.has(self.id, self.path) and not self.chunks.stored_chunk(self.id)


def sweep_rows(
    store: ChunkStore, rows: Sequence[tuple[bytes, bytes]]
) -> tuple[int, list[MissingChunk]]:
    """Begin to delete the garbage among chunk rows that were read in this event loop iteration.

    Returns:
        The number of garbage rows, and the missing chunks that the other rows refer to.

    Raises:
        Overloaded: the disk write queue is full.
        StorageError: the disk cannot be read.
    """
    by_key = [(name, list(own)) for name, own in groupby(rows, lambda row: storage_key_in(*row))]
    store.engine.steps.require_cached(
        Table.OBJECTS, [name for name, _ in by_key if name is not None]
    )
    missing = list[MissingChunk]()
    batches = list[tuple[KeyChunks, ChunkBatch]]()
    for chunks, own in [(store.chunks_at(name), own) for name, own in by_key if name is not None]:
        with suppress(Corrupted):  # the key's record is lost; its replacement schedules a sweep
            if garbage := _garbage_among(own, chunks, missing):
                batch = ChunkBatch(None, deletes=garbage)
                # Queue their children too: a walk from the root stops at a deleted chunk, and the
                # sweep may already have passed the children.
                if not chunks.is_idle:
                    for data in filter(None, map(chunks.stored_chunk, garbage)):
                        batch.retired += child_chunk_ids(data)
                batches.append((chunks, batch))
    # All reads come before the first commit, after which a `PageMiss` could not restart this.
    for own in [own for name, own in by_key if name is None]:
        # If a key needs these damaged rows, the next sweep of the partition finds them missing.
        store.engine.commit([DeleteRow(Table.CHUNKS, row_key) for row_key, _ in own], _ignore)
        store.sweep_later(own[0][0][:1])
    for chunks, batch in batches:
        chunks.commit(batch, _ignore)
    return sum(len(batch.deletes) for _, batch in batches), missing


def missing_roots(chunks: KeyChunks) -> list[MissingChunk]:
    """The trie roots of the key's newest record that are not stored."""
    return [
        MissingChunk(chunks, root, "")
        for root in chunks.newest_roots()
        if not chunks.stored_chunk(root)
    ]


def _garbage_among(
    rows: Iterable[tuple[bytes, bytes]], chunks: KeyChunks, missing: list[MissingChunk]
) -> list[ChunkId]:
    needed = chunks.tries_to_keep()
    garbage = []
    missing += missing_roots(chunks)
    for row_key, value in rows:
        chunk_id = row_key[-CHUNK_ID_BYTES:]
        if not needed.roots or not (
            data := chunk_in(chunk_id, value) or chunks.stored_chunk(chunk_id)
        ):
            garbage.append(chunk_id)
            continue
        chunk = decode_chunk(data)
        with suppress(ChunksMissing):  # a chunk above it is missing, whose repair sweeps again
            if not needed.has(chunk_id, chunk.path):
                garbage.append(chunk_id)
            elif isinstance(chunk, InnerChunk):
                chunks.require_cached(child.id for child in chunk.slots.values())
                missing += [
                    MissingChunk(chunks, child.id, chunk.path + digit)
                    for digit, child in chunk.slots.items()
                    if not chunks.stored_chunk(child.id)
                ]
    return garbage


def _ignore(_error: object) -> None:
    """Ignore the outcome of a commit. A failed batch schedules another sweep."""

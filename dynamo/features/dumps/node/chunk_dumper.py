"""Adds the chunks of large collections to the pages of a dump, and hands them back in a restore.

A collection may take many pages. Its chunks are pinned meanwhile, so it is dumped as it was at one
moment. If they are gone anyway, as when a dump is resumed much later, the key's dump starts over.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Final

from msgspec.structs import replace

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.ids import NodeId, decode_key
from dynamo.errors import BadRequest, ChunksMissing, CodecError, DynamoError, NotReady
from dynamo.features.dumps.rules.contents import (
    CollectionChunkBatch,
    DumpCursor,
    DumpPage,
    DumpPageRequest,
    PartlyDumpedKey,
)
from dynamo.features.dumps.rules.tries import expected_chunk_ids
from dynamo.node.chunks.answers import PIN_S_MAX
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.rpc.messages.chunks import ReadChunks

PAGE_BYTES: Final = 2 * 2**20
PIECES_MAX: Final = 128

RESTARTS_MAX: Final = 3
KEYS_AT_ONCE: Final = 8


class ChunkDumper:
    """Dumps and restores chunks. It keeps no state between requests."""

    def __init__(self, view: ClusterView, copier: ChunkCopier) -> None:
        self._view = view
        self._copier = copier

    # -- dumping ---------------------------------------------------------------------------------

    async def add_chunks_to_page(
        self, page: DumpPage, start: DumpCursor, request: DumpPageRequest
    ) -> DumpPage:
        """Add the chunks of its large collections to a dump page that begins at `start`.

        The page is cut short if the chunks fill it.

        Raises:
            BadRequest: the dump's format is too old to hold chunks.
            NotReady: repeated attempts found no node with all chunks of a key.
        """
        pieces: list[CollectionChunkBatch] = []
        for at, (key, state) in enumerate(zip(page.keys, page.states, strict=True)):
            if not (roots := root_chunk_ids_in_encoded(state)):
                continue
            if request.format < 2:
                raise BadRequest(
                    "this cluster contains large collections, which require a newer dump format;"
                    " restart the dump using the same release as the nodes"
                )
            before = DumpCursor(start.partition, page.keys[at - 1]) if at else start
            if have_enough_chunks_for_page(pieces):
                return DumpPage(page.keys[:at], page.states[:at], before, page.may_lack, pieces)
            may_lack = page.may_lack
            try:
                if not (awaited := await self._read(key, roots, before.open, pieces)):
                    continue
                cursor = replace(before, open=PartlyDumpedKey(key, state, awaited))
            except CodecError as error:
                raise BadRequest(f"cannot dump a large collection: {error}") from error
            except ChunksMissing as error:
                cursor = replace(before, open=None, restarts=before.restarts + 1)
                if cursor.restarts > RESTARTS_MAX and request.best_effort:
                    cursor = DumpCursor(start.partition, key)
                    may_lack = True
                elif cursor.restarts > RESTARTS_MAX:
                    raise NotReady(
                        "no reachable node has a complete copy of collection"
                        f" {decode_key(key).key!r:.100}; start the nodes that are down and repeat"
                        " the dump, or skip the collection with --best-effort"
                    ) from error
            return DumpPage(page.keys[:at], page.states[:at], cursor, may_lack, pieces)
        return replace(page, pieces=pieces)

    async def _read(
        self,
        key: bytes,
        roots: list[bytes],
        begun: PartlyDumpedKey | None,
        pieces: list[CollectionChunkBatch],
    ) -> list[bytes]:
        """Append a key's chunks to `pieces` until the page is full.

        Returns the ids still to read.
        """
        copier = self._copier
        awaited = begun.awaited if begun else roots
        is_first = awaited == roots
        sources = self._sources(key)
        while awaited and not have_enough_chunks_for_page(pieces):
            # Most collections fit into the first batch of chunks, so the first read pins none.
            pin_s = 0 if is_first else PIN_S_MAX
            request = ReadChunks(key, roots, awaited, True, copier.page_bytes_max, pin_s)
            held = await copier.read_page(sources, request)
            pieces.append(CollectionChunkBatch(key, roots, held.chunks, is_first))
            awaited = expected_chunk_ids(awaited, pieces[-1].chunks)
            is_first = False
            await asyncio.sleep(0)
        return awaited

    async def pin(self, page: DumpPage) -> None:
        """Keep the chunks of a page's large collections, for a dump that fetches them later."""

        async def work(left: Iterator[tuple[bytes, bytes]]) -> None:
            for key, state in left:
                if roots := root_chunk_ids_in_encoded(state):
                    request = ReadChunks(key, roots, roots, False, 0, PIN_S_MAX)
                    with suppress(ChunksMissing):  # fetching them will fail too
                        await self._copier.read_page(self._sources(key), request)

        await asyncio.gather(*map(work, [zip(page.keys, page.states, strict=True)] * KEYS_AT_ONCE))

    def _sources(self, key: bytes) -> list[NodeId]:
        return list(
            dict.fromkeys([*self._copier.chunk_sources(key), *sorted(self._view.reachable)])
        )

    # -- restoring -------------------------------------------------------------------------------

    async def restore_chunks(self, pieces: Sequence[CollectionChunkBatch]) -> None:
        """Store chunks from a dump at their keys' primaries, and pin them against deletion.

        A primary that lags or misses some chunks gets them later, when the key itself is restored.

        Raises:
            BadRequest: a batch of chunks is malformed.
            DynamoError: fewer than half of a key's reachable primaries have stored its chunks.
        """
        view = self._view
        errors = list[DynamoError]()

        async def work(left: Iterator[list[CollectionChunkBatch]]) -> None:
            while not errors and (own := next(left, None)):
                key = own[0].key
                nodes = [node for node in view.primaries(key) if node in view.reachable]
                nodes = [node for node in nodes if node not in view.lagging] or nodes
                failed = list(
                    filter(None, await asyncio.gather(*(self._give(n, own) for n in nodes)))
                )
                if not nodes or 2 * len(failed) > len(nodes):
                    errors.extend(failed or [NotReady("none of the key's primaries is reachable")])

        by_key = (list(own) for _, own in groupby(pieces, lambda piece: piece.key))
        await asyncio.gather(*map(work, [by_key] * KEYS_AT_ONCE))
        if errors and isinstance(errors[0], CodecError):
            raise BadRequest(f"cannot restore a large collection: {errors[0]}")
        if errors:
            raise NotReady(f"failed to store a large collection: {errors[0]}")

    async def _give(
        self, node: NodeId, pieces: Sequence[CollectionChunkBatch]
    ) -> DynamoError | None:
        try:
            for piece in pieces:
                await self._copier.store_chunks_at(
                    node, piece.key, piece.roots, piece.chunks, PIN_S_MAX
                )
        except DynamoError as error:
            return error.with_traceback(None)
        return None


def have_enough_chunks_for_page(pieces: Sequence[CollectionChunkBatch]) -> bool:
    """Whether these batches of large collections' chunks fill a page of a dump."""
    return len(pieces) >= PIECES_MAX or sum(piece.size_bytes for piece in pieces) >= PAGE_BYTES

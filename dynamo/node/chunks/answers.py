"""Answers the requests for chunks, of peers and of this node."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from dynamo.core.chunks.chunk import CHUNK_ID_BYTES, child_chunk_ids, chunk_id_of
from dynamo.core.ids import check_encoded_key
from dynamo.errors import BadRequest, DynamoError, NotReady, StorageError
from dynamo.node.calls import DONE
from dynamo.node.context import NodeContext
from dynamo.node.part import Handlers, IncomingCall, Part, immediate_handler
from dynamo.node.replica.replica import LEAVING, Replica
from dynamo.node.streaming.state_puller import charge_transfer_ms, state_cost_units
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.chunks import (
    ChunksReply,
    MissingChunksReply,
    OfferChunks,
    ReadChunks,
    StoreChunks,
)
from dynamo.storage.chunks import key_chunks
from dynamo.storage.chunks.key_chunks import KeyChunks, Roots

PAGE_BYTES_MAX: Final = 256 * 2**10

PIN_S_MIN: Final = 5
PIN_S_MAX: Final = 60
"""How long chunks that are being copied are protected from freeing after the last request.

`PIN_S_MIN` is for a short copy, and `PIN_S_MAX` for a long one.
"""


class ChunkRequestHandler(Part):
    """Stores the chunks of large collections that nodes send, and serves requests for chunks."""

    def __init__(self, ctx: NodeContext, replica: Replica) -> None:
        self._ctx = ctx
        self._replica = replica
        self._store = replica.chunks

    def handlers(self) -> Handlers:
        return {
            OfferChunks: immediate_handler(self._take),
            StoreChunks: self._fill,
            ReadChunks: self._read,
        }

    def _take(self, request: OfferChunks) -> Done:
        self._store.cache.receive(request.chunks)
        return DONE

    def _chunks_of(self, key: bytes, ids: Sequence[bytes]) -> KeyChunks:
        check_encoded_key(key)
        if any(len(chunk_id) != CHUNK_ID_BYTES for chunk_id in ids):
            raise BadRequest(f"chunk ID must be {CHUNK_ID_BYTES} bytes long")
        return self._store.chunks_of(key)

    def _fill(self, request: StoreChunks, incoming: IncomingCall) -> None:
        if not self._replica.accepts_writes:
            raise NotReady(LEAVING)
        chunks = self._chunks_of(request.key, request.roots)
        # A restore of data that is already here stores no new root record, so only the timeout
        # would release the pinned chunks. Keep that timeout short.
        pin_s = PIN_S_MIN if request.roots == chunks.newest_roots() else request.pin_s
        pin = chunks.pin(request.roots, min(pin_s, PIN_S_MAX), awaits_head=True)
        # This transfer skips the chunks that the previous transfer of the key has brought. So keep
        # those pinned for as long as this transfer's chunks.
        if (last := chunks.last_copy) is not None:
            last.until_s = max(last.until_s, pin.until_s)
        for data in request.chunks:
            self._store.cache.put(chunk_id := chunk_id_of(data), data)
            pin.walk.requeue_missing_chunks((chunk_id,))

        def stored(error: StorageError | None) -> None:
            if error is not None:
                incoming.respond(self._replica.record_commit_and_get_reply(error))
                return
            if pin.is_complete:
                chunks.last_copy = pin
            self._store.engine.steps.run_and_respond(wanted, incoming.respond)

        def wanted() -> MissingChunksReply:
            # Ask for no more chunks until those received are on disk; new ones would evict them
            # from the cache.
            most = 0 if pin.walk.waiting else key_chunks.SLICE_CHUNKS
            ids = list(islice(reversed(pin.walk.lacking), most))[::-1]
            has_nothing = len(chunks.pins) == 1 and not chunks.newest_roots()
            return MissingChunksReply(pin.is_complete, ids, has_nothing)

        chunks.store_next_pinned_chunks(request.roots, stored)

    def _read(self, request: ReadChunks, incoming: IncomingCall) -> None:
        chunks = self._chunks_of(request.key, [*request.roots, *request.ids])
        pin_chunks(chunks, request.roots, request.pin_s)
        self._store.engine.steps.run_and_respond(
            partial(self._page, chunks, request), incoming.respond
        )

    def _page(self, chunks: KeyChunks, request: ReadChunks) -> ChunksReply:
        waiting = request.ids[:]
        free_bytes = min(request.bytes_max, PAGE_BYTES_MAX)
        found: dict[bytes, bytes] = {}
        chunks.require_cached(waiting[-key_chunks.SLICE_CHUNKS :])
        while waiting and len(found) < key_chunks.SLICE_CHUNKS:
            if (chunk_id := waiting.pop()) in found:
                continue
            if data := self._store.cache.get(chunk_id) or chunks.stored_chunk(chunk_id):
                if (free_bytes := free_bytes - len(data)) < 0 and found:
                    break
                found[chunk_id] = data
                if request.is_deep:
                    chunks.require_cached(children := child_chunk_ids(data))
                    waiting += children
            elif request.roots == chunks.newest_roots():
                chunks.sweep_later()
        page = list(found.values())
        return ChunksReply(
            page, charge_transfer_ms(self._ctx, request.pace, state_cost_units(page))
        )


def pin_chunks(chunks: KeyChunks, roots: Roots, pin_s: int) -> None:
    """Protect the local chunks under `roots` from freeing for `pin_s`, if this node has the key."""
    if pin_s > 0 and (chunks.pins or chunks.newest_roots()):
        pin = chunks.pin(roots, min(pin_s, PIN_S_MAX), awaits_head=False)
        if pin.walk.waiting:
            with suppress(DynamoError):  # the reader notices if a chunk is gone
                chunks.store_next_pinned_chunks(roots, lambda _error: None)

"""Messages that carry the chunks of large collections. None of them changes a key."""

import enum

from dynamo.rpc.messages.base import (
    Done,
    EpochCheck,
    Items,
    Precondition,
    Reply,
    Request,
    reply,
    request,
)


class TransferKind(enum.IntEnum):
    """Which rate limit applies to a transfer of data between nodes.

    Attributes:
        NONE: no limit, because a client waits for it.
        REPAIR: the limit of all background work.
        MOVE: the limit for copying a partition to a new replica.
        REBUILD: like `MOVE`, but with the guaranteed minimum rate for restoring a lost replica.
    """

    NONE = 0
    REPAIR = 1
    MOVE = 2
    REBUILD = 3


@request(210, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class OfferChunks(Request[Done]):
    """Puts encoded chunks into the peer's cache, ahead of the write that needs them."""

    chunks: Items[bytes]


@reply(211)
class MissingChunksReply(Reply):
    """The reply to `StoreChunks`: which chunks of a large collection the peer still needs.

    Attributes:
        is_complete: the peer has stored all chunks under the request's `roots`, so it will accept a
            collection's root record (*head*) that refers to those roots.
        ids: some of the chunks that are lacking; perhaps none, if the peer is still searching.
        has_nothing: the peer has no trie of this key, so it also lacks all descendants of `ids`.
        took_ms: between regions, the processing time in the answering region.
    """

    is_complete: bool
    ids: Items[bytes]
    has_nothing: bool
    took_ms: int = 0


@request(212, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.STATES, is_step=True)
class StoreChunks(Request[MissingChunksReply]):
    """Sends chunks of a large collection to the peer, before the root record that needs them.

    The peer stores them, and keeps the tries under `roots` from being freed for `pin_s` seconds.
    """

    key: bytes
    roots: Items[bytes]
    chunks: Items[bytes]
    pin_s: int


@reply(213)
class ChunksReply(Reply):
    """Encoded chunks, parents first, and how long the requester waits before asking again."""

    chunks: Items[bytes]
    pause_ms: int = 0


@request(
    214,
    fence=EpochCheck.NONE,
    is_write=False,
    awaits=Precondition.STATES,
    is_step=True,
    has_large_reply=True,
)
class ReadChunks(Request[ChunksReply]):
    """Reads the chunks among `ids` that the peer has, last id first, until a page is full.

    Attributes:
        key: the encoded key.
        roots: the roots of the tries that contain `ids`. The peer protects these tries from garbage
            collection for `pin_s` seconds, unless that is 0.
        is_deep: each chunk is followed by all its descendants.
        bytes_max: the size limit of the reply, which a single chunk may exceed.
        pace: which of the peer's rate limits the reply counts against.
    """

    key: bytes
    roots: Items[bytes]
    ids: Items[bytes]
    is_deep: bool
    bytes_max: int
    pin_s: int
    pace: TransferKind = TransferKind.NONE


@request(217, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.NOTHING, is_step=True)
class StoreCollectionHint(Request[Done]):
    """Stores a large collection's root record, without its chunks, as a hint for `target`.

    It is sent only for a write that a quorum has acknowledged.
    """

    key: bytes
    state: bytes
    target: str


@request(215, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.NOTHING)
class RegionStoreChunks(Request[MissingChunksReply]):
    """Like `StoreChunks`, at one primary in another region. `origin` is the shared bucket's id."""

    origin: bytes
    key: bytes
    roots: Items[bytes]
    chunks: Items[bytes]


@request(216, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RegionReadChunks(Request[ChunksReply]):
    """Like `ReadChunks`, at any primary in another region. `origin` is the shared bucket's id."""

    origin: bytes
    key: bytes
    roots: Items[bytes]
    ids: Items[bytes]
    is_deep: bool
    bytes_max: int

"""The chunks of large collections. None of these messages has a head, so none changes a key."""

from dynamo.rpc.messages.base import Awaits, Done, EpochCheck, Items, Reply, Request, reply, request


@request(210, fence=EpochCheck.NONE, is_write=False, awaits=Awaits.NOTHING, level=4)
class OfferChunks(Request[Done]):
    """Puts encoded chunks into the peer's cache, for the heads in the next message."""

    chunks: Items[bytes]


@reply(211)
class ChunksWanted(Reply):
    """The progress of a `FillTries`.

    Attributes:
        is_complete: all their chunks are on the disk, so a head with these roots will be stored.
        ids: some of the chunks that are lacking; perhaps none, if the peer is still searching.
        has_nothing: the peer has no trie of this key, so it also lacks all descendants of `ids`.
        took_ms: between regions, the processing time in the answering region.
    """

    is_complete: bool
    ids: Items[bytes]
    has_nothing: bool
    took_ms: int = 0


@request(212, fence=EpochCheck.NONE, is_write=True, awaits=Awaits.STATES, level=4)
class FillTries(Request[ChunksWanted]):
    """Pins tries of an encoded key at the peer for `pin_s`, and stores these chunks of them."""

    key: bytes
    roots: Items[bytes]
    chunks: Items[bytes]
    pin_s: int


@reply(213)
class ChunksHeld(Reply):
    """Encoded chunks, parents before their children."""

    chunks: Items[bytes]


@request(214, fence=EpochCheck.NONE, is_write=False, awaits=Awaits.STATES, level=4)
class ReadChunks(Request[ChunksHeld]):
    """Reads the chunks among `ids` that the peer has, last id first, until a page is full.

    Attributes:
        key: encoded.
        roots: of the tries to which they belong. The peer pins these for `pin_s`, unless that is 0.
        is_deep: each chunk is followed by all its descendants.
        bytes_max: of the page, unless it has only one chunk.
    """

    key: bytes
    roots: Items[bytes]
    ids: Items[bytes]
    is_deep: bool
    bytes_max: int
    pin_s: int


@request(215, fence=EpochCheck.NONE, is_write=True, awaits=Awaits.NOTHING, level=4)
class RegionFill(Request[ChunksWanted]):
    """`FillTries` for a key of the share `origin`, at one primary in another region."""

    origin: bytes
    key: bytes
    roots: Items[bytes]
    chunks: Items[bytes]


@request(216, fence=EpochCheck.NONE, is_write=False, awaits=Awaits.NOTHING, level=4)
class RegionChunks(Request[ChunksHeld]):
    """`ReadChunks` for a key of the share `origin`, at any primary in another region."""

    origin: bytes
    key: bytes
    roots: Items[bytes]
    ids: Items[bytes]
    is_deep: bool
    bytes_max: int

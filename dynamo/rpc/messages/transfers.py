"""Messages that carry another request or reply over a slow link (`node/peers/slow_links/`).

The caller chooses the `transfer_id`, which it never uses for other bytes.
"""

from dynamo.rpc.messages.base import Done, EpochCheck, Precondition, Reply, Request, reply, request


@reply(260)
class PieceStored(Reply):
    """The progress of a request that is being staged.

    Attributes:
        size_bytes: how much of it the peer has.
        is_taken: the peer has dropped it, because another node is sending the same key.
    """

    size_bytes: int
    is_taken: bool


@request(261, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class StorePiece(Request[PieceStored]):
    """Stages a piece of an encoded request in the peer's memory, where it has no effect.

    A piece without data begins the transfer, or asks where to resume it.

    Attributes:
        key: the encoded key that the request repairs, if any. Only a piece without data has it.
        size_bytes: the size of the whole request.
        offset: where the piece begins in it.
    """

    payload_field = "data"

    transfer_id: int
    key: bytes
    size_bytes: int
    offset: int
    data: bytes


@reply(262)
class EnclosedReply(Reply):
    """The reply to an enclosed request. An error is not enclosed.

    Attributes:
        data: the encoded reply; b"" if it has been staged, and must be fetched with `ReadPiece`.
        size_bytes: the size of the encoded reply.
    """

    payload_field = "data"

    data: bytes
    size_bytes: int


@request(263, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class EnclosedCall(Request[EnclosedReply]):
    """Has the peer handle another request, with that request's own checks.

    Attributes:
        data: the encoded request; b"" if it has been staged.
        reply_bytes_max: a larger reply is staged.
    """

    payload_field = "data"

    transfer_id: int
    data: bytes
    reply_bytes_max: int


@reply(264)
class Piece(Reply):
    """A piece of a staged reply."""

    payload_field = "data"

    data: bytes


@request(265, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class ReadPiece(Request[Piece]):
    """Reads a piece of a staged reply."""

    transfer_id: int
    offset: int
    size_bytes: int


@request(266, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class DropTransfer(Request[Done]):
    """Frees a staged request or reply that is no longer needed."""

    transfer_id: int

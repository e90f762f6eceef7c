"""Handles the requests that peers send in pieces, and stages the replies that they fetch in pieces.

An enclosed request passes the same checks as any other, with the deadline of the `EnclosedCall`. A
staged reply may contain a value that is deleted before it has been fetched. Its keys are therefore
held until it is dropped (step 8 in `node/tombstones/collector.py`).
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, DynamoError, Overloaded, RequestError
from dynamo.node.calls import DONE
from dynamo.node.context import NodeContext
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.peers.slow_links.calls import OUTAGE_S_MAX, PIECE_BYTES_MAX
from dynamo.node.peers.slow_links.held_keys import KeyHolder, keys_in
from dynamo.node.transfers.staging import StagedTransfer
from dynamo.rpc.frames import encode_enclosed, parse_enclosed_request
from dynamo.rpc.messages.base import Reply, Request
from dynamo.rpc.messages.transfers import (
    DropTransfer,
    EnclosedCall,
    EnclosedReply,
    Piece,
    PieceStored,
    ReadPiece,
    StorePiece,
)

KEPT_S: Final = 2 * OUTAGE_S_MAX
"""How long a transfer is kept after its latest piece."""


class _TransferName(NamedTuple):
    peer: NodeId
    transfer_id: int
    is_reply: bool


class SlowLinkRequestHandler(Part):
    """The receiving side of `calls.py`."""

    def __init__(
        self,
        ctx: NodeContext,
        served: Handlers,
        holder: KeyHolder,
        suspect_link: Callable[[NodeId], None],
    ) -> None:
        """`served` has the handlers for all requests from peers, including their checks.

        `suspect_link` is called with a peer that needs pieces. This node's own calls use the same
        link, and need not block it before they find out.
        """
        self._suspect_link = suspect_link
        self._clock_s = ctx.clock_s
        self._links = ctx.slow_links
        self._staging = ctx.slow_links.staging
        self._served = served
        self._holder = holder

    def handlers(self) -> Handlers:
        return {
            StorePiece: self._store_piece,
            EnclosedCall: self._handle_enclosed,
            ReadPiece: self._read_piece,
            DropTransfer: self._drop,
        }

    def _store_piece(self, piece: StorePiece, incoming: IncomingCall) -> None:
        name = _TransferName(incoming.node, piece.transfer_id, is_reply=False)
        staged = self._staging.get(name)
        key = piece.key if staged is None else staged.key
        if key and self._links.is_arriving(key, unless_as=name):
            self._staging.drop(name)
            incoming.respond(PieceStored(0, is_taken=True))
            return
        if staged is None and not piece.data:
            staged = self._reserve(name, piece.size_bytes)
        staged = staged or self._staged(name)
        if key:
            self._links.record_arrival(key, name, staged)
        staged.add_piece(piece.offset, piece.data, self._clock_s())
        incoming.respond(PieceStored(len(staged.data), is_taken=False))

    def _handle_enclosed(self, call: EnclosedCall, incoming: IncomingCall) -> None:
        sent_s = incoming.sent_s
        if call.data:
            request = parse_enclosed_request(call.data)
        else:
            name = _TransferName(incoming.node, call.transfer_id, is_reply=False)
            staged = self._staged(name)
            self._staging.drop(name)
            request = parse_enclosed_request(staged.data)
            sent_s = min(sent_s, staged.began_s)
        if isinstance(request, EnclosedCall) or type(request) not in self._served:
            raise BadRequest(f"{type(request).__name__} cannot be enclosed in another request")
        name = _TransferName(incoming.node, call.transfer_id, is_reply=True)
        respond = partial(self._respond, name, call.reply_bytes_max, request, incoming)
        enclosed = IncomingCall(incoming.node, incoming.deadline_s, respond, sent_s)
        self._served[type(request)](request, enclosed)

    def _respond(
        self,
        name: _TransferName,
        bytes_max: int,
        request: Request[Any],
        incoming: IncomingCall,
        reply: Reply | DynamoError,
    ) -> None:
        if isinstance(reply, DynamoError):
            incoming.respond(reply)
            return
        data = encode_enclosed(reply)
        if len(data) <= bytes_max:
            incoming.respond(EnclosedReply(data, len(data)))
            return
        try:
            staged = self._reserve(name, len(data))
        except DynamoError as error:
            # A write has been handled, so this must not look like a rejection. A read must not
            # look like a failure, or a stand-in without the key could replace this node.
            kind = RequestError if request.is_write else Overloaded
            incoming.respond(kind(f"failed to send a reply: {error}"))
            return
        staged.data = bytearray(data)
        keys = [*keys_in(request), *keys_in(reply)]
        self._holder.record_keys_in_transit(keys, 1)
        staged.on_dropped = partial(self._holder.record_keys_in_transit, keys, -1)
        incoming.respond(EnclosedReply(b"", len(data)))

    def _read_piece(self, request: ReadPiece, incoming: IncomingCall) -> None:
        staged = self._staged(_TransferName(incoming.node, request.transfer_id, is_reply=True))
        if request.offset < 0 or not 0 < request.size_bytes <= PIECE_BYTES_MAX:
            raise BadRequest(f"piece must be between 1 and {PIECE_BYTES_MAX} bytes long")
        staged.heard_s = self._clock_s()
        end = request.offset + request.size_bytes
        incoming.respond(Piece(bytes(memoryview(staged.data)[request.offset : end])))

    def _drop(self, request: DropTransfer, incoming: IncomingCall) -> None:
        for is_reply in (False, True):
            self._staging.drop(_TransferName(incoming.node, request.transfer_id, is_reply))
        incoming.respond(DONE)

    def _reserve(self, name: _TransferName, size_bytes: int) -> StagedTransfer:
        self._suspect_link(name.peer)
        return self._staging.reserve(name, size_bytes, KEPT_S)

    def _staged(self, name: _TransferName) -> StagedTransfer:
        staged = self._staging.get(name)
        if staged is None:
            raise Overloaded("the transfer has been discarded, and must begin again")
        return staged

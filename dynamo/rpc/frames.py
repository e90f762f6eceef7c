"""Frames between nodes: a length of 4 bytes, big-endian, then one msgpack array.

    request   [call id, message number, timeout in ms, sent at ms, [field, ...]]
    reply     [call id, message number, [field, ...]]

"Sent at" counts from the sender's hello, by the sender's clock (`transit.py`).

Bytes from a peer may be hostile. Lengths are checked before memory is allocated, only the declared
fields of a message are built, and every error of the decoder becomes a `ProtocolError`.
"""

import struct
from typing import Annotated, Any

import msgspec

from dynamo.core.encoding.spliced import SplicedBytes, encode_spliced
from dynamo.core.sizes import SPLICED_BYTES_MIN
from dynamo.errors import BadRequest, ProtocolError
from dynamo.rpc.messages.base import (
    LIST_LEN_MAX,
    REPLY_DECODERS,
    REQUEST_DECODERS,
    Message,
    Reply,
    Request,
)

FRAME_BYTES_MAX = 64 * 2**20 + 64 * 2**10
"""The size limit of a frame: a key's largest state, plus 64 KiB for the rest of the message."""

SENT_MS_MAX = 2**42
"""The highest "sent at" time of a request, counted from its connection's hello.

That is 139 years, longer than any connection. Up to it, a float of seconds is exact to 1 us.
"""

# A message body of up to this size cannot hold a list longer than `LIST_LEN_MAX`, so it is sent
# without checking its lists.
_SMALL_BYTES = LIST_LEN_MAX

_SIZE = struct.Struct(">I")
_SIZE_BYTES = _SIZE.size

_NEEDS_RPC_PORT = "seeds and peer_addresses must specify a node's rpc_port"
_OTHER_PROTOCOLS = (
    (b"HTTP", f"the address is an HTTP port; {_NEEDS_RPC_PORT}"),
    ((b"-ERR", b"-NOA", b"-DEN"), f"the address is a Redis port; {_NEEDS_RPC_PORT}"),
    (
        (b"GET ", b"HEAD", b"PUT ", b"POST", b"DELE"),
        "an HTTP client connected to the RPC port; use the http_port instead",
    ),
    ((b"*", b"PING"), "a Redis client connected to the RPC port; use the redis_port instead"),
)
"""How the streams of other protocols begin. Read as a length, each exceeds `FRAME_BYTES_MAX`."""

Body = bytes | bytearray
Frame = bytes | SplicedBytes


class _RequestBody(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    call_id: int
    number: int
    timeout_ms: Annotated[int, msgspec.Meta(ge=0)]
    sent_ms: Annotated[int, msgspec.Meta(ge=0, le=SENT_MS_MAX)]
    fields: msgspec.Raw


class _ReplyBody(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    call_id: int
    number: int
    fields: msgspec.Raw


_encode = msgspec.msgpack.Encoder().encode
_decode_request = msgspec.msgpack.Decoder(_RequestBody).decode
_decode_reply = msgspec.msgpack.Decoder(_ReplyBody).decode


def encode_frame(body: bytes) -> bytes:
    """The frame of `body`: its length, then the body."""
    return _SIZE.pack(len(body)) + body


class FrameDecoder:
    """Splits a byte stream into frame bodies, in linear time however the bytes arrive.

    Attributes:
        frame_bytes_max: the largest body; may be changed between frames.
    """

    def __init__(self, frame_bytes_max: int) -> None:
        self.frame_bytes_max = frame_bytes_max
        # An incomplete frame, with its length. Grows with the bytes received, not to the claimed
        # size.
        self._partial = bytearray()

    def feed(self, data: bytes) -> list[Body]:
        """Add received bytes and return the bodies that are now complete.

        Raises:
            ProtocolError: a frame is too large; the rest of the stream cannot be decoded.
        """
        bodies: list[Body] = []
        start = self._complete_frame(data, bodies) if self._partial else 0
        end = len(data)
        while end - start >= _SIZE_BYTES:
            (size,) = _SIZE.unpack_from(data, start)
            if size > self.frame_bytes_max:
                raise self._too_large(size)
            body_end = start + _SIZE_BYTES + size
            if body_end > end:
                break
            bodies.append(data[start + _SIZE_BYTES : body_end])
            start = body_end
        if start < end:
            self._partial = bytearray(data[start:])
        return bodies

    def _complete_frame(self, data: bytes, bodies: list[Body]) -> int:
        """Continue the incomplete frame. Returns the number of bytes used from `data`."""
        partial = self._partial
        taken = max(0, _SIZE_BYTES - len(partial))
        partial += data[:taken]
        if len(partial) < _SIZE_BYTES:
            return len(data)
        size: int = _SIZE.unpack_from(partial)[0]
        if size > self.frame_bytes_max:
            raise self._too_large(size)
        missing = _SIZE_BYTES + size - len(partial)
        partial += data[taken : taken + missing]
        if len(data) < taken + missing:
            return len(data)
        del partial[:_SIZE_BYTES]
        bodies.append(partial)
        self._partial = bytearray()
        return taken + missing

    def _too_large(self, size: int) -> ProtocolError:
        for start, what in _OTHER_PROTOCOLS:
            if _SIZE.pack(size).startswith(start):
                return ProtocolError(what)
        return ProtocolError(
            f"frame is too large: {size} bytes, the limit is {self.frame_bytes_max}"
        )


class FrameEncoder:
    """Encodes frames, within the limits that the decoder checks."""

    def __init__(self, frame_bytes_max: int) -> None:
        self._frame_bytes_max = frame_bytes_max

    def encode(self, call_id: int, message: Message, *times_ms: int) -> Frame:
        """The frame of a reply, or of a request with its timeout and its "sent at" time.

        Raises:
            BadRequest: the message is too large.
        """
        content = (call_id, message.wire_number, *times_ms, message)
        body: bytes | SplicedBytes
        if (name := message.payload_field) and len(getattr(message, name)) >= SPLICED_BYTES_MIN:
            body = encode_spliced(content)
        elif len(body := _encode(content)) <= _SMALL_BYTES:
            return _SIZE.pack(len(body)) + body
        self._check(body, message)
        frame = SplicedBytes((_SIZE.pack(len(body)), body))
        return frame if len(frame.pieces) > 1 else frame.pieces[0]

    def _check(self, body: bytes | SplicedBytes, message: Message) -> None:
        name = type(message).__name__
        if len(body) > self._frame_bytes_max:
            raise BadRequest(
                f"{name} is too large to send between nodes: {len(body)} bytes, the limit is"
                f" {self._frame_bytes_max}"
            )
        for field in msgspec.structs.astuple(message):
            if isinstance(field, list) and len(field) > LIST_LEN_MAX:
                raise BadRequest(
                    f"{name} contains a list of {len(field)} items, the limit is {LIST_LEN_MAX}"
                )


def parse_request(body: Body) -> tuple[int, int, int, Request[Any] | None]:
    """Decode a frame into (call id, timeout in ms, sending time in ms, request).

    The request is None if this release does not know its message number.

    Raises:
        ProtocolError: `body` is not a valid request.
    """
    try:
        call = _decode_request(body)
        decode = REQUEST_DECODERS.get(call.number)
        return call.call_id, call.timeout_ms, call.sent_ms, decode(call.fields) if decode else None
    except Exception as error:  # deep nesting is a `RecursionError`, bad text a `UnicodeError`
        raise _malformed_error(error) from error


def parse_reply(body: Body) -> tuple[int, Reply | None]:
    """Decode a frame into (call id, reply). The reply is None if its message number is unknown.

    Raises:
        ProtocolError: `body` is not a valid reply.
    """
    try:
        answer = _decode_reply(body)
        decode = REPLY_DECODERS.get(answer.number)
        return answer.call_id, decode(answer.fields) if decode else None
    except Exception as error:
        raise _malformed_error(error) from error


def encode_enclosed(message: Message) -> bytes:
    """Encode a request or reply that travels inside other messages. Its size is not limited."""
    return _encode((0, message.wire_number, message))


def parse_enclosed_request(data: Body) -> Request[Any]:
    """The inverse of `encode_enclosed`, for a request.

    Raises:
        ProtocolError: `data` is not a request that this release knows.
    """
    try:
        enclosed = _decode_reply(data)
        request: Request[Any] = REQUEST_DECODERS[enclosed.number](enclosed.fields)
    except Exception as error:
        raise _malformed_error(error) from error
    return request


def parse_enclosed_reply(data: Body, request: Request[Any]) -> Reply:
    """The inverse of `encode_enclosed`, for the reply to `request`.

    Raises:
        ProtocolError: `data` is not a valid reply to that request.
    """
    _, reply = parse_reply(data)
    if reply is None or type(reply) not in request.replies:
        raise ProtocolError(f"enclosed reply does not match a {type(request).__name__} request")
    return reply


def _malformed_error(error: Exception) -> ProtocolError:
    return ProtocolError(f"malformed message: {type(error).__name__} {error!s:.100}")

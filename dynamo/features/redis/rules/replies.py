"""Replies as Python values, and their bytes in RESP2 and RESP3."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final, TypeAlias

_COPIED_BYTES_MAX: Final = 256
"""The longest string that is copied while a reply is encoded.

Longer ones stay separate pieces, so that a reply can be measured before it is assembled.
"""

_SHORT_BYTES_MAX: Final = 16 * 1024
_PIECES_MAX: Final = 1024
_ONE_LINE: Final = bytes.maketrans(b"\r\n", b"  ")


class Failure(Exception):
    """An error reply, which is raised or returned. Its text begins with a code such as ERR."""


@dataclass(frozen=True, slots=True)
class StatusReply:
    """A status reply such as OK, which RESP calls a simple string."""

    text: bytes


@dataclass(frozen=True, slots=True)
class VerbatimString:
    """Human-readable text: a verbatim string in RESP3, and a bulk string in RESP2."""

    text: bytes


@dataclass(frozen=True, slots=True)
class SetReply:
    """A set in RESP3, and an array in RESP2."""

    members: Sequence[bytes]


@dataclass(frozen=True, slots=True)
class PairsReply:
    """Members with scores or values: an array of pairs in RESP3, and a flat one in RESP2."""

    pairs: Sequence[tuple[bytes, float | bytes]]


@dataclass(frozen=True, slots=True)
class LazyArray:
    """An array whose elements are rendered one at a time, while it is encoded."""

    count: int
    elements: Iterator["Reply"]


@dataclass(frozen=True, slots=True)
class Push:
    """A pub/sub message or confirmation: a push in RESP3, and an array in RESP2."""

    elements: Sequence["Reply"]


@dataclass(frozen=True, slots=True)
class ReplySequence:
    """Zero or more separate replies to one command, such as SUBSCRIBE's for each channel."""

    replies: Sequence["Reply"]


@dataclass(frozen=True, slots=True)
class NullArray:
    """A null array, which RESP2 encodes differently from a null string."""


@dataclass(frozen=True, slots=True)
class EncodedReply:
    """A reply that a script has already encoded in RESP."""

    data: bytes


Reply: TypeAlias = (
    "bytes | int | StatusReply | Failure | VerbatimString | SetReply | LazyArray | Push"
    " | ReplySequence | Sequence[Reply] | float | PairsReply | Mapping[bytes, Reply]"
    " | EncodedReply | NullArray | None"
)

OK: Final = StatusReply(b"OK")
NO_ARRAY: Final = NullArray()


def unsupported_error(why: str) -> Failure:
    """The error for a request that Redis accepts and this store does not support."""
    return Failure(f"UNSUPPORTED {why}")


def float_text(number: float) -> bytes:
    """A float as Redis 7.0 writes it. In RESP2 it is a string."""
    return b"%.17g" % number


def quote_argument(word: bytes) -> str:
    """A client's argument, cut to 128 bytes, as text for a `Failure`. It keeps invalid UTF-8."""
    return word[:128].decode("utf-8", "surrogateescape")


def encode(reply: Reply, protocol: int) -> Iterator[list[bytes]]:
    """The bytes of a reply in version 2 or 3 of the protocol, a few pieces at a time."""
    pieces: list[bytes] = []
    is_lazy = type(reply) is LazyArray
    for element in _begin(reply, protocol, pieces):
        if type(element) is bytes and len(pieces) < _PIECES_MAX and not is_lazy:
            if (size_bytes := len(element)) <= _COPIED_BYTES_MAX:  # saves a call per member
                pieces.append(b"$%d\r\n%b\r\n" % (size_bytes, element))
            else:
                _begin(element, protocol, pieces)
            continue
        if pieces:
            yield pieces
            pieces = []
        yield from encode(element, protocol)
    if pieces:
        yield pieces


def encode_short_reply(reply: Reply, protocol: int) -> bytes | None:
    """Encode a small reply without elements in one piece; None for any other reply."""
    pieces: list[bytes] = []
    if type(reply) is bytes and len(reply) > _SHORT_BYTES_MAX:
        return None
    return b"".join(pieces) if _begin(reply, protocol, pieces) == () else None


def _begin(reply: Reply, protocol: int, pieces: list[bytes]) -> Iterable[Reply]:
    """Append a scalar reply or an aggregate's header to `pieces`.

    Returns the elements to encode.
    """
    match reply:
        case bytes():
            if len(reply) <= _COPIED_BYTES_MAX:
                pieces.append(b"$%d\r\n%b\r\n" % (len(reply), reply))
            else:
                pieces += (b"$%d\r\n" % len(reply), reply, b"\r\n")
        case StatusReply():
            pieces.append(b"+%b\r\n" % reply.text)
        case int():
            pieces.append(b":%d\r\n" % reply)
        case None:
            pieces.append(b"_\r\n" if protocol == 3 else b"$-1\r\n")
        case EncodedReply(data):
            pieces.append(data)
        case NullArray():
            pieces.append(b"_\r\n" if protocol == 3 else b"*-1\r\n")
        case Failure():
            text = str(reply).encode("utf-8", "surrogateescape")
            pieces.append(b"-%b\r\n" % text.translate(_ONE_LINE))
        case VerbatimString(text) if protocol == 3:
            pieces.append(b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text))
        case VerbatimString(text):
            return (text,)
        case SetReply(members):
            pieces.append((b"~%d\r\n" if protocol == 3 else b"*%d\r\n") % len(members))
            return members
        case float() if protocol == 3:
            pieces.append(b",%b\r\n" % float_text(reply))
        case float():
            return _begin(float_text(reply), protocol, pieces)
        case PairsReply(pairs):
            pieces.append(b"*%d\r\n" % (len(pairs) if protocol == 3 else 2 * len(pairs)))
            return pairs if protocol == 3 else chain.from_iterable(pairs)
        case LazyArray(count, elements):
            pieces.append(b"*%d\r\n" % count)
            return elements
        case Push(pushed):
            pieces.append((b">%d\r\n" if protocol == 3 else b"*%d\r\n") % len(pushed))
            return pushed
        case ReplySequence(replies):
            return replies
        case Mapping():
            count = len(reply)
            pieces.append(b"%%%d\r\n" % count if protocol == 3 else b"*%d\r\n" % (2 * count))
            return chain.from_iterable(reply.items())
        case _:
            pieces.append(b"*%d\r\n" % len(reply))
            return reply
    return ()

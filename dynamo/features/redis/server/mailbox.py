"""The bounded output buffer of a subscriber.

The messages of one event loop iteration go out in one write. Messages that the socket cannot take
yet are queued here rather than in the transport, so that all subscribers share one copy of each.
"""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Sequence
from typing import Final, Protocol

from dynamo.features.redis.api.pubsub import Delivery

log = logging.getLogger(__name__)

BYTES_MAX = 32 * 2**20
"""The most bytes queued for one subscriber, like Redis's `client-output-buffer-limit pubsub`."""

ALL_BYTES_MAX = 256 * 2**20
"""The most bytes queued for all subscribers. Beyond it, the slowest one is disconnected."""

_WRITE_BYTES: Final = 64 * 2**10
_COPIED_BYTES_MAX: Final = 1024  # a longer message is not copied into its frame
_REFERENCE_BYTES: Final = 8
_OBJECT_BYTES: Final = 128


class SubscriberConnection(Protocol):
    """The connection of a subscriber."""

    @property
    def protocol(self) -> int:
        """The connection's RESP version."""

    @property
    def is_blocked(self) -> bool:
        """Whether the connection's write buffer is full."""

    def write(self, data: bytes) -> None:
        """Send bytes."""

    def abort(self) -> None:
        """Close the connection at once."""


class SubscriberBufferMemory:
    """The memory used by all `SubscriberBuffer`s of a node. Shared messages count once.

    Attributes:
        behind: the subscriber buffers that have queued messages.
        closed: how many subscribers were disconnected for being too slow.
    """

    def __init__(self) -> None:
        self.size_bytes = self.closed = 0
        self.behind: dict[SubscriberBuffer, None] = {}
        self._holders = Counter[int]()

    def add(self, piece: bytes) -> None:
        """Record that a subscriber's buffer has queued a piece of a message."""
        self._holders[id(piece)] += 1
        self.size_bytes += self._cost_bytes(piece)

    def remove(self, piece: bytes) -> None:
        """Record that a subscriber's buffer has released a piece of a message."""
        self.size_bytes -= self._cost_bytes(piece)
        if holders := self._holders.pop(id(piece)) - 1:
            self._holders[id(piece)] = holders

    def _cost_bytes(self, piece: bytes) -> int:
        is_only = self._holders[id(piece)] == 1
        return _REFERENCE_BYTES + (len(piece) + _OBJECT_BYTES if is_only else 0)


class SubscriberBuffer:
    """Buffers a subscriber's pub/sub messages, and writes them between the connection's replies.

    Attributes:
        size_bytes: the bytes that are queued because they could not be written at once.
    """

    def __init__(self, outlet: SubscriberConnection, memory: SubscriberBufferMemory) -> None:
        self.size_bytes = 0
        self._outlet = outlet
        self._memory = memory
        self._loop = asyncio.get_running_loop()
        self._new_pieces: list[bytes] = []  # received in this iteration of the event loop
        self._waiting_pieces = deque[bytes]()
        self._written_bytes = 0  # how much of `_waiting_pieces[0]` is already written
        self._due_bytes = (
            0  # queued bytes that may be written; the rest wait for `release_messages`
        )
        self._is_held = self._is_closed = False

    def receive(self, delivery: Delivery) -> None:
        """Queue a message, to be written in the next iteration of the event loop."""
        protocol = self._outlet.protocol
        if (pieces := delivery.encoded.get(protocol)) is None:
            pieces = delivery.encoded[protocol] = _encode_delivery(delivery, protocol)
        if not self._new_pieces:
            self._loop.call_soon(self.flush)
        self._new_pieces += pieces

    def hold_messages(self) -> None:
        """Keep further messages back until `release_messages`, as a reply must come before them."""
        self.flush()
        self._is_held = True

    def release_messages(self) -> None:
        """Resume sending messages, once the reply is written."""
        self._is_held = False
        self.flush()

    def flush(self) -> None:
        """Write as much as the connection takes."""
        new = self._new_pieces
        self._new_pieces = []
        if self._is_closed or not (new or self._waiting_pieces):
            return
        size_bytes = sum(map(len, new))
        if (
            self._waiting_pieces
            or self._is_held
            or self._outlet.is_blocked
            or size_bytes > _WRITE_BYTES
        ):
            self._queue(new, size_bytes)
            while self._due_bytes and not self._outlet.is_blocked:
                self._outlet.write(self._take(min(self._due_bytes, _WRITE_BYTES)))
            self._enforce_bounds()
        else:
            self._outlet.write(b"".join(new))

    def close(self) -> None:
        """Drop all queued and future messages."""
        while self._waiting_pieces:
            self._memory.remove(self._waiting_pieces.pop())
        self._memory.behind.pop(self, None)
        self.size_bytes = 0
        self._due_bytes = 0
        self._is_closed = True

    def _queue(self, pieces: Sequence[bytes], size_bytes: int) -> None:
        for piece in pieces:
            self._memory.add(piece)
        self._memory.behind[self] = None
        self._waiting_pieces += pieces
        self.size_bytes += size_bytes
        if not self._is_held:
            self._due_bytes = self.size_bytes

    def _take(self, size_bytes: int) -> bytes:
        self.size_bytes -= size_bytes
        self._due_bytes -= size_bytes
        parts = []
        while size_bytes:
            parts.append(
                self._waiting_pieces[0][self._written_bytes : self._written_bytes + size_bytes]
            )
            size_bytes -= len(parts[-1])
            self._written_bytes += len(parts[-1])
            if self._written_bytes == len(self._waiting_pieces[0]):
                self._memory.remove(self._waiting_pieces.popleft())
                self._written_bytes = 0
        if not self._waiting_pieces:
            del self._memory.behind[self]
        return b"".join(parts)

    def _enforce_bounds(self) -> None:
        if self.size_bytes > BYTES_MAX:
            self.close_on_overflow()
        while self._memory.size_bytes > ALL_BYTES_MAX:
            max(self._memory.behind, key=lambda mailbox: mailbox.size_bytes).close_on_overflow()

    def close_on_overflow(self) -> None:
        """Close the connection, so that its client knows that it has missed messages."""
        log.warning("disconnecting slow subscriber", extra={"waiting_bytes": self.size_bytes})
        self._memory.closed += 1
        self.close()
        self._outlet.abort()


def _encode_delivery(delivery: Delivery, protocol: int) -> Sequence[bytes]:
    name, is_pattern = delivery.topic
    channel = delivery.channel
    message = delivery.message
    head = b">" if protocol == 3 else b"*"
    if is_pattern:
        head += b"4\r\n$8\r\npmessage\r\n$%d\r\n%b\r\n" % (len(name), name)
    else:
        head += b"3\r\n$7\r\nmessage\r\n"
    head += b"$%d\r\n%b\r\n$%d\r\n" % (len(channel), channel, len(message))
    pieces = head, message, b"\r\n"
    return pieces if len(message) > _COPIED_BYTES_MAX else (b"".join(pieces),)

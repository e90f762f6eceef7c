"""Writes large data to a connection, for HTTP clients, Redis clients and peers alike.

A TLS transport encrypts everything that it is given into a buffer, which OpenSSL never shrinks. One
write of 50 MiB would therefore cost 50 MiB for as long as the connection lasts. `PacedWriter` keeps
references to the data instead, and passes it on in pieces while the transport has room. A plain
transport keeps no such buffer, so it gets all data at once.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

PIECE_BYTES: Final = 64 * 1024
"""The largest write to a TLS transport, and the amount that it buffers before it pauses."""

_PIECES_PER_TURN: Final = 64
"""After this many pieces, the event loop runs other work, and can notice a failed socket."""


class PacedWriter:
    """Writes to one transport, in order. Data sent after the transport has closed is dropped.

    The transport's protocol must call `pause`, `resume` and `discard` from its `pause_writing`,
    `resume_writing` and `connection_lost`. To save a call, it may write up to `PIECE_BYTES`
    directly to the transport while `is_blocked` is false.

    Attributes:
        is_blocked: the transport is full, or some data has not been passed to it yet.
        backlog_bytes: the size of the data that has not been passed to the transport yet.
    """

    __slots__ = (
        "_backlog",
        "_is_encrypted",
        "_is_paused",
        "_next_turn",
        "_on_unblocked",
        "_transport",
        "backlog_bytes",
        "is_blocked",
    )

    def __init__(self, transport: asyncio.Transport, on_unblocked: Callable[[], None]) -> None:
        """`on_unblocked` is called when `is_blocked` becomes false, unless the connection ends."""
        self.is_blocked = False
        self.backlog_bytes = 0
        self._transport = transport
        self._on_unblocked: Callable[[], None] | None = on_unblocked
        # Created on demand, because an empty deque takes 600 bytes and most connections need none.
        self._backlog: deque[memoryview] | None = None
        self._is_paused = False
        self._next_turn: asyncio.Handle | None = None
        self._is_encrypted = transport.get_extra_info("ssl_object") is not None
        if self._is_encrypted:
            transport.set_write_buffer_limits(high=PIECE_BYTES)

    @property
    def unsent_bytes(self) -> int:
        """The size of the data that has not reached the socket yet."""
        if self._transport.is_closing():
            return 0
        return self.backlog_bytes + self._transport.get_write_buffer_size()

    def send(self, parts: Iterable[bytes | bytearray]) -> None:
        """Send `parts` after all earlier data. They are not copied, so they must not change."""
        for part in parts:
            if self._transport.is_closing():  # writing the previous part may have failed
                return
            if self._is_encrypted and (self.is_blocked or len(part) > PIECE_BYTES):
                self._queue(part)
            else:
                self._transport.write(part)

    def pause(self) -> None:
        """Note that the transport's buffer is full."""
        self._is_paused = True
        self.is_blocked = True

    def resume(self) -> None:
        """Note that the transport's buffer has room again."""
        self._is_paused = False
        if self._next_turn is None:
            self._take_turn()

    def close(self) -> None:
        """Close the transport after all data has been sent."""
        # A large buffer does no lasting harm now, because it is freed with the transport.
        while self._backlog and not self._transport.is_closing():
            self._transport.write(self._backlog.popleft())
        self._backlog = None
        self.backlog_bytes = 0
        # Closed twice, a TLS transport of Python 3.11.2 cannot be aborted any more.
        if not self._transport.is_closing():
            self._transport.close()

    def discard(self) -> None:
        """Drop the backlog of a connection that has ended."""
        self._backlog = None
        self.backlog_bytes = 0
        self._is_paused = False
        self.is_blocked = False
        self._on_unblocked = None  # breaks a reference cycle

    def _queue(self, part: bytes | bytearray) -> None:
        if self._backlog is None:
            self._backlog = deque()
        self._backlog.append(memoryview(part))
        self.backlog_bytes += len(part)
        if not self.is_blocked:
            self._write_pieces()

    def _take_turn(self) -> None:
        self._next_turn = None
        self._write_pieces()
        if not self.is_blocked and self._on_unblocked is not None:
            self._on_unblocked()

    def _write_pieces(self) -> None:
        written_count = 0
        while self._backlog and not (self._is_paused or self._transport.is_closing()):
            if written_count == _PIECES_PER_TURN:
                self._next_turn = asyncio.get_running_loop().call_soon(self._take_turn)
                break
            piece = self._backlog.popleft()
            if len(piece) > PIECE_BYTES:
                self._backlog.appendleft(piece[PIECE_BYTES:])
                piece = piece[:PIECE_BYTES]
            self.backlog_bytes -= len(piece)
            self._transport.write(piece)
            written_count += 1
        self.is_blocked = self._is_paused or bool(self._backlog)

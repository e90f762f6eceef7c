"""The memory of all transfers that are under way in pieces, on either side, with one limit.

A transfer reserves its whole size when it begins, so it cannot run out of memory halfway.
"""

import asyncio
import math
from collections.abc import Callable, Hashable
from typing import Final

from dynamo.errors import BadRequest, NotReady, Overloaded

STAGED_BYTES_MAX = 256 * 2**20
"""The memory for all transfers. A single transfer may exceed it."""

SMALL_BYTES_MAX: Final = 2**20
"""Transfers up to this size may exceed the limit by an eighth, so large ones cannot block them."""

TRANSFERS_MAX: Final = 1024

TRANSFER_BYTES_MAX: Final = 2**30


class StagedTransfer:
    """The memory of one transfer.

    Attributes:
        size_bytes: the size of all its pieces together.
        data: the pieces that have arrived, or all that are to be fetched from this node.
        kept_s: how long it is kept after its latest piece; infinite if a task of this node owns it.
        began_s: when it was reserved.
        heard_s: when its latest piece was stored or read.
        key: the encoded key that it brings to this node, if that is recorded.
        on_dropped: called when its memory is freed.
    """

    def __init__(self, size_bytes: int, kept_s: float, now_s: float) -> None:
        self.size_bytes = size_bytes
        self.data = bytearray()
        self.kept_s = kept_s
        self.began_s = now_s
        self.heard_s = now_s
        self.key = b""
        self.on_dropped: Callable[[], None] | None = None

    def add_piece(self, offset: int, data: bytes, now_s: float) -> None:
        """Store a piece, which may repeat earlier ones.

        Raises:
            NotReady: the piece would leave a gap, or exceed the size of the transfer.
        """
        end = offset + len(data)
        if not 0 <= offset <= len(self.data) or end > self.size_bytes:
            raise NotReady("earlier pieces of the transfer are missing")
        self.data[offset:end] = data
        self.heard_s = now_s


class StagingArea:
    """Keeps transfers by name, and frees those that have been idle for too long.

    Attributes:
        reserved_bytes: the size of all transfers.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, *, stalled_after_s: float) -> None:
        """A transfer that is idle for `stalled_after_s` gives way to a new one."""
        self.reserved_bytes = 0
        self._loop = loop
        self._stalled_after_s = stalled_after_s
        self._transfers: dict[Hashable, StagedTransfer] = {}
        self._timers: dict[Hashable, asyncio.TimerHandle] = {}

    def get(self, name: Hashable) -> StagedTransfer | None:
        """The transfer with this name, unless it has been dropped."""
        return self._transfers.get(name)

    def is_stalled(self, transfer: StagedTransfer) -> bool:
        """Whether no piece of a transfer has been stored or read for some time."""
        return self._loop.time() - transfer.heard_s >= self._stalled_after_s

    def reserve(self, name: Hashable, size_bytes: int, kept_s: float = math.inf) -> StagedTransfer:
        """Begin a transfer, which replaces any other of the same name.

        Raises:
            BadRequest: the size is not valid.
            Overloaded: other transfers occupy the memory.
        """
        if not 0 < size_bytes <= TRANSFER_BYTES_MAX:
            raise BadRequest(
                f"transfer must be between 1 and {TRANSFER_BYTES_MAX} bytes long, got {size_bytes}"
            )
        self.drop(name)
        if not self._has_room(size_bytes):
            self._drop_stalled()
        if not self._has_room(size_bytes):
            raise Overloaded(
                f"cannot begin a transfer of {size_bytes} bytes: {len(self._transfers)} others"
                f" already use {self.reserved_bytes} of {STAGED_BYTES_MAX} bytes"
            )
        transfer = StagedTransfer(size_bytes, kept_s, self._loop.time())
        self._transfers[name] = transfer
        self.reserved_bytes += size_bytes
        if kept_s < math.inf:
            self._expire_later(name, transfer)
        return transfer

    def drop(self, name: Hashable) -> None:
        """Free a transfer's memory, if it still has any."""
        transfer = self._transfers.pop(name, None)
        if transfer is None:
            return
        self.reserved_bytes -= transfer.size_bytes
        if timer := self._timers.pop(name, None):
            timer.cancel()
        if transfer.on_dropped is not None:
            transfer.on_dropped()

    def _has_room(self, size_bytes: int) -> bool:
        bytes_max = STAGED_BYTES_MAX
        if size_bytes <= SMALL_BYTES_MAX:
            bytes_max += STAGED_BYTES_MAX // 8
        fits = not self._transfers or self.reserved_bytes + size_bytes <= bytes_max
        return fits and len(self._transfers) < TRANSFERS_MAX

    def _drop_stalled(self) -> None:
        for name in [name for name in self._timers if self.is_stalled(self._transfers[name])]:
            self.drop(name)

    def _expire_later(self, name: Hashable, transfer: StagedTransfer) -> None:
        heard_s = transfer.heard_s

        def expire() -> None:
            if transfer.heard_s == heard_s:
                self.drop(name)
            else:
                self._expire_later(name, transfer)

        self._timers[name] = self._loop.call_at(heard_s + transfer.kept_s, expire)

"""Chooses the stalled clients to disconnect when other requests are waiting for their memory.

The rules:

1. An upload is stalled once it has sent nothing for 3 s.
2. A reader is stalled once it has made no progress for 5 s, and for as long as the slowest
   supported client needs to read what was delivered. The delivered data may still be in a proxy,
   which takes more only after it has passed on a megabyte or more.
3. Stalled clients are disconnected only if the waiting requests would not fit even after all active
   requests have finished. An upload of unknown size needs only what it has asked for so far.
4. The largest go first, and no more than necessary.
5. If the waiting uploads block each other, no disconnect helps. That can happen only after one has
   borrowed memory (`buffers.py`), and the largest such upload is rejected instead.

This module is pure: `ClientBuffers` measures its inputs, and carries out its decisions.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from math import inf
from typing import Final, TypeVar

from msgspec import Struct

_Client = TypeVar("_Client")

TICK_S: Final = 0.1
STALLED_TICKS: Final = 30
STALLED_READER_TICKS: Final = 50

READ_BYTES_PER_S_MIN: Final = 50_000
"""A client that reads this fast is never disconnected."""

_PROGRESS_STEP_BYTES_MAX: Final = 3_000_000
"""How much a client may have to read before its progress becomes visible through a proxy."""


class Holder(Struct, frozen=True, kw_only=True):
    """A client that holds memory, and is not waiting for more.

    Attributes:
        stalled_ticks: for how long it has made no progress, although it was its turn to.
        unsent_bytes: the output that the other end of its connection has not accepted.
        delivered_bytes: the output that the other end has accepted since it connected.
        is_connected: it has a connection that can be closed.
    """

    input_bytes: int = 0
    output_bytes: int = 0
    stalled_ticks: int = 0
    unsent_bytes: int = 0
    delivered_bytes: int = 0
    is_connected: bool = True

    @property
    def is_stalled(self) -> bool:
        """Whether the client has stopped, by rules 1 and 2."""
        if not self.unsent_bytes:
            return self.stalled_ticks >= STALLED_TICKS
        unread_bytes_max = min(self.delivered_bytes, _PROGRESS_STEP_BYTES_MAX)
        reading_ticks = unread_bytes_max / READ_BYTES_PER_S_MIN / TICK_S
        return self.stalled_ticks >= max(STALLED_READER_TICKS, reading_ticks)


class BlockedUpload(Struct, frozen=True, kw_only=True):
    """An upload that is waiting because the node's input memory is full.

    Attributes:
        input_bytes: the input that it holds already.
        others_bytes_max: how much other input there may be when it advances.
        active_bytes_max: how much of that may belong to clients that are not stalled.
        has_borrowed: it has advanced although its largest possible size did not fit.
    """

    input_bytes: int = 0
    others_bytes_max: int
    active_bytes_max: int
    has_borrowed: bool = False


def choose_disconnects(
    holders: Mapping[_Client, Holder],
    uploads: Collection[BlockedUpload],
    other_output_bytes_max: float,
) -> list[_Client]:
    """The clients to disconnect.

    Args:
        holders: the clients that hold memory, and are not waiting.
        uploads: the uploads that are waiting for memory.
        other_output_bytes_max: the output beside which the largest waiting response fits.
    """
    stalled = {client: holder for client, holder in holders.items() if holder.is_stalled}
    connected = {client for client, holder in stalled.items() if holder.is_connected}
    inputs = {client: holder.input_bytes for client, holder in stalled.items()}
    chosen = _choose_largest(inputs, connected, _stalled_input_bytes_max(uploads))
    for client in chosen:
        del stalled[client]
    outputs = {client: holder.output_bytes for client, holder in stalled.items()}
    return chosen + _choose_largest(outputs, connected, other_output_bytes_max)


def choose_rejection(uploads: Mapping[_Client, BlockedUpload]) -> _Client | None:
    """The upload to reject so that the others can finish, if they are deadlocked (rule 5)."""
    borrowers = [client for client, upload in uploads.items() if upload.has_borrowed]
    if not borrowers or _spare_bytes(uploads.values()) >= 0:
        return None
    return max(borrowers, key=lambda client: uploads[client].input_bytes)


def _stalled_input_bytes_max(uploads: Collection[BlockedUpload]) -> float:
    """How much input stalled clients may keep without blocking the waiting uploads.

    Each of these uploads must fit eventually, and one must fit beside all the others.
    """
    spare_bytes = _spare_bytes(uploads)
    if spare_bytes < 0:  # there are no uploads, or disconnects would not help them
        return inf
    return min(spare_bytes, *(upload.others_bytes_max for upload in uploads))


def _spare_bytes(uploads: Collection[BlockedUpload]) -> int:
    """The most stalled input beside which one of the uploads can advance; negative if none can."""
    total_bytes = sum(upload.input_bytes for upload in uploads)
    spare_bytes = -1
    for upload in uploads:
        blocked_bytes = total_bytes - upload.input_bytes
        if blocked_bytes <= upload.active_bytes_max:
            spare_bytes = max(spare_bytes, upload.others_bytes_max - blocked_bytes)
    return spare_bytes


def _choose_largest(
    sizes: Mapping[_Client, int], connected: Collection[_Client], kept_bytes_max: float
) -> list[_Client]:
    chosen = []
    kept_bytes = sum(sizes.values())
    for client, size_bytes in Counter(sizes).most_common():
        if kept_bytes > kept_bytes_max and size_bytes and client in connected:
            kept_bytes -= size_bytes
            chosen.append(client)
    return chosen

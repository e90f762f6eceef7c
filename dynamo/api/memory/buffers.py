"""Limits the memory of request bodies (*input*) and of responses that are not sent yet (*output*).

Input is charged as it arrives, so a stalled upload holds only what it has sent. An upload advances
only while all the rest of it would fit. The upload that advanced last can therefore always finish,
and partial uploads cannot deadlock.

Reading bodies faster than they can be stored would only fill the memory. Once a group of requests,
usually a bucket, holds its *share*, its uploads are read one at a time, and not at all while enough
of them are queued for work. A slow client loses its turn, and continues outside the share.

An upload of unknown size must leave room for the largest size allowed. For that purpose it may
*borrow* the memory of stalled clients, so that they are disconnected only for bytes that really
arrive. If they resume while it is still growing, it may have to be rejected.

`disconnects.py` decides which stalled clients must give up their memory for waiting requests.
Time is counted in ticks while requests wait, so a pause of this node is not blamed on its clients.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Hashable
from functools import partial
from math import inf
from typing import Final, Protocol

from msgspec import Struct, field

from dynamo.api.memory.disconnects import (
    TICK_S,
    BlockedUpload,
    Holder,
    choose_disconnects,
    choose_rejection,
)
from dynamo.api.memory.work_queue import add_to_count
from dynamo.errors import Overloaded
from dynamo.system.sockets import count_unacknowledged_bytes

READ_PROGRESS_BYTES_MIN: Final = 2**20
"""Reading this much of a response renews the time that a client has for the rest."""

_SLOW_TICKS: Final = 3
_BUSY_LAG_S: Final = 0.01
_SHARES: Final = 6


class ClientLink(Protocol):
    """The connection on which a reservation's bytes travel."""

    @property
    def unsent_bytes(self) -> int:
        """The part of the current response that the client has not accepted yet."""

    @property
    def sent_bytes(self) -> int:
        """The size of all responses on this connection so far, including `unsent_bytes`."""

    @property
    def is_executing(self) -> bool:
        """Whether the node is busy with earlier input, so that the client is not the one to act."""

    def abort(self) -> None:
        """Close the connection, which then releases its reservation."""


class _Waiter(Struct, eq=False):
    reservation: "Reservation"
    group: Hashable
    is_output: bool
    others_bytes_max: int  # it fits once the other reservations hold no more than this
    active_bytes_max: int  # and those that are not stalled hold no more than this
    try_reserve: Callable[[], bool]
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    is_rejected: bool = False


class ClientBuffers:
    """The totals of all reservations, and the requests that are waiting to enlarge theirs.

    Attributes:
        bytes_max: the limit for the input, and separately for the output.
        stalled_input_bytes: the part of the input that stalled clients hold.
        holders: the reservations that are not empty.
        paced_uploads: by group, the uploads that are arriving and not slow, oldest first.
        paced_bytes: by group, the input that counts against its share.
        output_waiters: by group, the number of requests that are waiting for output memory.
    """

    def __init__(self, bytes_max: int, queued_upload_bytes: Counter[Hashable]) -> None:
        self.bytes_max = bytes_max
        self.input_bytes = 0
        self.stalled_input_bytes = 0
        self.output_bytes = 0
        self.disconnected_count = 0
        self.holders: dict[Reservation, None] = {}
        self.paced_uploads: dict[Hashable, dict[Reservation, None]] = {}
        self.paced_bytes = Counter[Hashable]()
        self.output_waiters = Counter[Hashable]()
        self._queued_upload_bytes = queued_upload_bytes
        self._waiters: dict[_Waiter, None] = {}
        self._is_wake_due = False
        self._timer: asyncio.TimerHandle | None = None

    @property
    def waiting_count(self) -> int:
        """The number of waiting requests."""
        return len(self._waiters)

    def overload_error(self, *, is_output: bool = True, definite: bool = True) -> Overloaded:
        """The error for a request that gets no memory. Pass `definite=False` after a write."""
        subject = "large responses" if is_output else "incoming request bodies"
        error = Overloaded(f"{subject} exceed the memory limit of {self.bytes_max} bytes")
        error.definite = definite
        return error

    def other_input_bytes_max(self, final_bytes: int) -> int:
        """How much other input there may be while an upload of this size advances."""
        # A page of a restore can exceed the whole limit, but must not need an idle node.
        return max(self.bytes_max - final_bytes, self.bytes_max // 4)

    def has_turn(self, upload: "Reservation") -> bool:
        """Whether the share of its group lets an upload advance."""
        share_bytes = self.bytes_max // _SHARES
        if self._queued_upload_bytes[upload.group] > share_bytes // 2:
            return False
        if upload.is_slow or self.paced_bytes[upload.group] < share_bytes:
            return True
        return next(iter(self.paced_uploads[upload.group])) is upload

    async def wait(self, waiter: _Waiter, timeout_s: float) -> None:
        """Wait until the waiter has its memory, or raise `Overloaded`."""
        self._waiters[waiter] = None
        if waiter.is_output:
            add_to_count(self.output_waiters, waiter.group, 1)
        if self._timer is None:
            self._schedule_tick()
        self.wake_waiters()
        try:
            async with asyncio.timeout(timeout_s):
                await waiter.ended.wait()
            if waiter.is_rejected:
                raise self.overload_error(is_output=waiter.is_output)
        except TimeoutError:
            raise self.overload_error(is_output=waiter.is_output) from None
        finally:
            self._waiters.pop(waiter, None)
            if waiter.is_output:
                add_to_count(self.output_waiters, waiter.group, -1)
            self.wake_waiters()

    def withdraw(self, reservation: "Reservation", *, is_output: bool) -> None:
        """Grant nothing more to a request that has ended, but whose task has yet to notice."""
        for waiter in list(self._waiters):
            if waiter.reservation is reservation and waiter.is_output == is_output:
                del self._waiters[waiter]

    def wake_waiters(self) -> None:
        """Let the waiting requests try again in the next event loop iteration."""
        if self._waiters and not self._is_wake_due:
            self._is_wake_due = True
            asyncio.get_running_loop().call_soon(self._grant)

    def _grant(self) -> None:
        """Serve the groups that hold the least memory first, and each group in order."""
        self._is_wake_due = False
        held_bytes = Counter[Hashable]()
        for holder in self.holders:
            held_bytes[holder.group] += holder.input_bytes + holder.output_bytes
        is_output_full = False
        for waiter in sorted(self._waiters, key=lambda waiter: held_bytes[waiter.group]):
            if waiter.is_output and is_output_full:
                continue
            if waiter.try_reserve():
                del self._waiters[waiter]
                waiter.ended.set()
            elif waiter.is_output:
                is_output_full = True

    def _schedule_tick(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(TICK_S, self._tick, loop.time() + TICK_S)

    def _tick(self, due_s: float) -> None:
        self._timer = None
        if not self._waiters:
            return
        self._schedule_tick()
        is_node_busy = asyncio.get_running_loop().time() - due_s > _BUSY_LAG_S
        waiting = {waiter.reservation for waiter in self._waiters}
        holders = {
            holder: holder.record_tick(is_node_busy=is_node_busy)
            for holder in self.holders
            if holder not in waiting
        }
        uploads = self._blocked_uploads()
        limits = [waiter.others_bytes_max for waiter in self._waiters if waiter.is_output]
        for holder in choose_disconnects(holders, uploads.values(), min(limits, default=inf)):
            self.disconnected_count += 1
            holder.disconnect()
        if (rejected := choose_rejection(uploads)) is not None:
            del self._waiters[rejected]
            rejected.is_rejected = True
            rejected.ended.set()
        self.wake_waiters()

    def _blocked_uploads(self) -> dict[_Waiter, BlockedUpload]:
        return {
            waiter: BlockedUpload(
                input_bytes=waiter.reservation.input_bytes,
                others_bytes_max=waiter.others_bytes_max,
                active_bytes_max=waiter.active_bytes_max,
                has_borrowed=waiter.reservation.has_borrowed,
            )
            for waiter in self._waiters
            if not waiter.is_output and waiter.reservation.lacks_input_memory
        }


class Reservation:
    """The input and output of one connection's current request, or batch of commands.

    Attributes:
        lacks_input_memory: its upload is paused by the node's limit, rather than by its share.
        has_borrowed: its upload has advanced only because other clients were stalled.
    """

    def __init__(
        self, buffers: ClientBuffers, link: ClientLink | None = None, descriptor: int = -1
    ) -> None:
        """`descriptor` is that of the link's socket, or negative if there is none."""
        self.link = link
        self.group: Hashable = None
        self.input_bytes = 0
        self.output_bytes = 0
        self.is_slow = False
        self.lacks_input_memory = False
        self.has_borrowed = False
        self.stalled_ticks = 0
        self._stalled_input_bytes = 0
        self._buffers = buffers
        self.descriptor = descriptor
        self._is_arriving = False
        self._arriving_ticks = 0.0
        self._unsent_bytes = 0

    def release(self) -> None:
        """Release everything. The reservation may be used again."""
        self.cancel_input_wait()
        self._buffers.withdraw(self, is_output=True)
        self.shrink_input(0)
        self.resize_output(0)

    def disconnect(self) -> None:
        """Close the connection of a stalled client, which then releases its memory."""
        self.stalled_ticks = 0
        if self.link is not None:
            self.link.abort()

    def record_tick(self, *, is_node_busy: bool) -> Holder:
        """Note whether the client is slow or has made no progress, and return its state."""
        unsent_bytes = 0 if self.link is None else self.link.unsent_bytes
        if unsent_bytes and self.descriptor >= 0:
            # The kernel takes more output only after a slow client has read a megabyte or more.
            unsent_bytes += count_unacknowledged_bytes(self.descriptor)
        is_executing = self.link is not None and self.link.is_executing
        awaits_input = self._is_arriving and not is_executing
        if (awaits_input or unsent_bytes) and unsent_bytes == self._unsent_bytes:
            self.stalled_ticks += 1
        else:
            self.stalled_ticks = 0
        self._unsent_bytes = unsent_bytes
        # A busy node reads slowly even from a fast client, so it allows more time.
        if self._is_arriving:
            self._arriving_ticks += 0.25 if is_node_busy else 1
            if self._arriving_ticks >= _SLOW_TICKS:
                self._leave_share()
        state = Holder(
            input_bytes=self.input_bytes,
            output_bytes=self.output_bytes,
            stalled_ticks=self.stalled_ticks,
            unsent_bytes=unsent_bytes,
            delivered_bytes=0 if self.link is None else self.link.sent_bytes - unsent_bytes,
            is_connected=self.link is not None,
        )
        self._set_stalled_input(self.input_bytes if state.is_stalled else 0)
        return state

    def _set_stalled_input(self, size_bytes: int) -> None:
        self._buffers.stalled_input_bytes += size_bytes - self._stalled_input_bytes
        self._stalled_input_bytes = size_bytes

    def _record_change(self) -> None:
        self.stalled_ticks = 0
        if self._stalled_input_bytes:
            self._set_stalled_input(0)
        if self.input_bytes or self.output_bytes:
            self._buffers.holders[self] = None
        else:
            self._buffers.holders.pop(self, None)

    # -- input -----------------------------------------------------------------------------------

    def try_input(
        self, group: Hashable, size_bytes: int, final_bytes: int, *, is_size_known: bool = True
    ) -> bool:
        """Grow the input to `size_bytes`, of at most `final_bytes`. False if it has to wait.

        `is_size_known` says whether the input is certain to reach `final_bytes`.
        """
        buffers = self._buffers
        self._set_stalled_input(0)
        if not self._is_arriving:
            self._is_arriving = True
            if not self.input_bytes:
                self.group = group
            if not self.is_slow:
                buffers.paced_uploads.setdefault(self.group, {})[self] = None
        others_bytes = buffers.input_bytes - self.input_bytes
        others_bytes_max, active_bytes_max = self._limits(size_bytes, final_bytes, is_size_known)
        self.lacks_input_memory = (
            others_bytes > others_bytes_max
            or others_bytes - buffers.stalled_input_bytes > active_bytes_max
        )
        if self.lacks_input_memory:
            self._leave_share()  # an upload that can finish must get the turn
            return False
        if not buffers.has_turn(self):
            return False
        if others_bytes > active_bytes_max:
            self.has_borrowed = True
        self._set_input(size_bytes)
        return True

    async def wait_for_input(
        self,
        group: Hashable,
        size_bytes: int,
        final_bytes: int,
        timeout_s: float,
        *,
        is_size_known: bool = True,
    ) -> None:
        """Wait until `try_input` succeeds, or raise `Overloaded`."""
        try_reserve = partial(
            self.try_input, group, size_bytes, final_bytes, is_size_known=is_size_known
        )
        limits = self._limits(size_bytes, final_bytes, is_size_known)
        await self._buffers.wait(_Waiter(self, group, False, *limits, try_reserve), timeout_s)

    def _limits(self, size_bytes: int, final_bytes: int, is_size_known: bool) -> tuple[int, int]:
        """How much input all others may hold when this one advances, and how much the active."""
        active_bytes_max = self._buffers.other_input_bytes_max(final_bytes)
        if is_size_known:
            return active_bytes_max, active_bytes_max
        return self._buffers.other_input_bytes_max(size_bytes), active_bytes_max

    def cancel_input_wait(self) -> None:
        """Make sure that a `wait_for_input` whose task is being cancelled reserves nothing."""
        self._buffers.withdraw(self, is_output=False)

    def end_input(self) -> None:
        """Note that no more input is expected. The bytes stay reserved."""
        self._is_arriving = False
        self.lacks_input_memory = False
        self.has_borrowed = False
        self._set_stalled_input(0)
        self._give_up_turn()

    def shrink_input(self, size_bytes: int) -> None:
        """Release the input above `size_bytes`."""
        self._set_input(min(size_bytes, self.input_bytes))
        self._buffers.wake_waiters()
        if not size_bytes:
            self.end_input()
            self.is_slow = False
            self._arriving_ticks = 0.0

    def _set_input(self, size_bytes: int) -> None:
        change_bytes = size_bytes - self.input_bytes
        self.input_bytes = size_bytes
        self._buffers.input_bytes += change_bytes
        if not self.is_slow:
            add_to_count(self._buffers.paced_bytes, self.group, change_bytes)
        self._record_change()

    def _leave_share(self) -> None:
        if not self.is_slow:
            self.is_slow = True
            add_to_count(self._buffers.paced_bytes, self.group, -self.input_bytes)
            self._give_up_turn()

    def _give_up_turn(self) -> None:
        uploads = self._buffers.paced_uploads
        if self in uploads.get(self.group, ()):
            del uploads[self.group][self]
            if not uploads[self.group]:
                del uploads[self.group]
            self._buffers.wake_waiters()

    # -- output ----------------------------------------------------------------------------------

    def try_output(self, size_bytes: int, *, may_exceed: bool = False) -> bool:
        """Grow the output to at least `size_bytes` if that fits, ahead of any waiting requests.

        With `may_exceed`, the limit is twice as high. Any size fits if no other output is held.
        """
        if size_bytes <= self.output_bytes:
            return True
        buffers = self._buffers
        bytes_max = 2 * buffers.bytes_max if may_exceed else buffers.bytes_max
        others_bytes = buffers.output_bytes - self.output_bytes
        if others_bytes and others_bytes + size_bytes > bytes_max:
            return False
        self.resize_output(size_bytes)
        return True

    def try_output_in_turn(self, group: Hashable, size_bytes: int) -> bool:
        """Like `try_output`, but a new response does not overtake those of its group."""
        if not (self.input_bytes or self._is_arriving):
            self.group = group
        is_next = self.output_bytes > 0 or group not in self._buffers.output_waiters
        return is_next and self.try_output(size_bytes)

    async def wait_for_output(self, group: Hashable, size_bytes: int, timeout_s: float) -> None:
        """Wait until the output has grown to at least `size_bytes`, or raise `Overloaded`."""
        if not self.try_output_in_turn(group, size_bytes):
            try_reserve = partial(self.try_output, size_bytes)
            others_bytes_max = self._buffers.bytes_max - size_bytes
            waiter = _Waiter(self, group, True, others_bytes_max, others_bytes_max, try_reserve)
            await self._buffers.wait(waiter, timeout_s)

    def resize_output(self, size_bytes: int) -> None:
        """Set the size of the output, regardless of the limit."""
        if size_bytes < self.output_bytes:
            self._buffers.wake_waiters()
        self._buffers.output_bytes += size_bytes - self.output_bytes
        self.output_bytes = size_bytes
        self._record_change()

"""Limits the total size of the large values that a node reads and writes at once.

A request holds a *lease* on a part of the *window*. If the window is full, it waits in the queue of
its group, which is usually its bucket, and the groups take turns. Moderately large values have a
small express window too, so that they need not wait for very large ones.

The window must not turn a fault into an outage. A request that takes unusually long, or
that only awaits a stalled replica, leaves the window. One that has run out of patience starts
without it. Both still count against the ceiling.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import Struct

from dynamo.errors import Overloaded

_LEASE_S_MIN: Final = 0.1
_LEASE_S_MAX: Final = 10.0
_LEASE_BYTES_PER_S: Final = 2 * 2**20
_CONGESTED_S: Final = 0.75
"""After a request has taken this long, the window is halved until one takes half as long.

Small requests wait behind the large values on the same links and disks, and would time out.
"""


class Lease(Struct, eq=False):
    """One request's claim on the work queue. It is in a window while `expiry` is set."""

    group: Hashable
    size_bytes: int
    owner: object = None  # identifies the request while it is queued
    began_s: float = 0.0
    is_held: bool = False
    is_express: bool = False
    expiry: asyncio.TimerHandle | None = None


class WorkQueue:
    """Grants leases. A value that exceeds the window or the ceiling runs alone.

    Attributes:
        reserved_bytes: the size of all leases that are held.
        queued_upload_bytes: by group, the size of the waiting values that are already in memory.
        on_dequeued: called when a request stops waiting.
    """

    def __init__(self, window_bytes: int, ceiling_bytes: int) -> None:
        self.reserved_bytes = 0
        self.queued_upload_bytes = Counter[Hashable]()
        self.on_dequeued: Callable[[], None] = lambda: None
        self._window_bytes = window_bytes
        self._ceiling_bytes = ceiling_bytes
        self._running_bytes = 0
        self._is_congested = True  # until a request has shown otherwise
        self._express_bytes = Counter[Hashable]()
        self._queues: dict[Hashable, dict[Lease, asyncio.Event]] = {}

    @property
    def waiting_count(self) -> int:
        """The number of queued requests."""
        return sum(map(len, self._queues.values()))

    def try_acquire(self, group: Hashable, size_bytes: int) -> Lease | None:
        """Return a lease if one is available without waiting."""
        lease = Lease(group, size_bytes)
        lease.is_express = (
            self._express_bytes[group] + size_bytes <= self._window_bytes // 8
            and self._express_bytes.total() + size_bytes <= self._window_bytes // 4
            and self.reserved_bytes <= self._ceiling_bytes
        )
        if not lease.is_express and (self._queues or not self._fits_window(lease)):
            return None
        self._start(lease)
        return lease

    def charge(self, group: Hashable, size_bytes: int) -> Lease:
        """Return a lease regardless of the limits, for a value that is in memory already."""
        lease = Lease(group, size_bytes)
        self._start(lease)
        return lease

    async def acquire(
        self,
        group: Hashable,
        size_bytes: int,
        patience_s: float,
        timeout_s: float,
        *,
        is_upload: bool = False,
        owner: object = None,
    ) -> Lease:
        """Wait for a lease. After `patience_s`, the request starts if the ceiling allows it.

        Raises:
            Overloaded: no lease was available within `timeout_s`.
        """
        if (lease := self.try_acquire(group, size_bytes)) is not None:
            return lease
        lease = Lease(group, size_bytes)
        if patience_s <= 0 and self._fits_ceiling(lease):
            self._start(lease)
            return lease
        lease.owner = owner
        granted = asyncio.Event()
        self._queues.setdefault(group, {})[lease] = granted
        patience = asyncio.get_running_loop().call_later(patience_s, self._skip_queue, lease)
        try:
            with self.count_queued_upload(group, size_bytes if is_upload else 0):
                async with asyncio.timeout(timeout_s):
                    await granted.wait()
        except BaseException as error:
            if not granted.is_set():
                self._dequeue(lease)
            self.release(lease)
            if isinstance(error, TimeoutError):
                raise Overloaded(
                    "timed out waiting for memory; send fewer large requests at a time"
                ) from None
            raise
        finally:
            patience.cancel()
            lease.owner = None
        return lease

    def end_patience(self, owner: object) -> None:
        """Start the queued request of this `owner` now, if the ceiling allows it."""
        for lease in [lease for queue in self._queues.values() for lease in queue]:
            if lease.owner is owner:
                self._skip_queue(lease)

    @contextmanager
    def count_queued_upload(self, group: Hashable, size_bytes: int) -> Iterator[None]:
        """Count a value in `queued_upload_bytes` while it waits, here or in admission control."""
        add_to_count(self.queued_upload_bytes, group, size_bytes)
        try:
            yield
        finally:
            add_to_count(self.queued_upload_bytes, group, -size_bytes)
            self.on_dequeued()

    def release(self, lease: Lease) -> None:
        """Give up a lease. Releasing it again has no effect."""
        if lease.is_held:
            lease.is_held = False
            self.reserved_bytes -= lease.size_bytes
            if not lease.is_express:
                took_s = asyncio.get_running_loop().time() - lease.began_s
                limit_s = _CONGESTED_S / 2 if self._is_congested else _CONGESTED_S
                self._is_congested = took_s > limit_s
        self.leave_window(lease)

    def _fits_window(self, lease: Lease) -> bool:
        window_bytes = self._window_bytes // 2 if self._is_congested else self._window_bytes
        has_room = self._running_bytes + lease.size_bytes <= window_bytes
        return (has_room or not self._running_bytes) and self._fits_ceiling(lease)

    def _fits_ceiling(self, lease: Lease) -> bool:
        others_bytes = self.reserved_bytes - self._express_bytes.total()
        return not others_bytes or others_bytes + lease.size_bytes <= self._ceiling_bytes

    def _start(self, lease: Lease) -> None:
        lease.is_held = True
        self.reserved_bytes += lease.size_bytes
        self._count_running(lease, lease.size_bytes)
        lease_s = min(_LEASE_S_MIN + lease.size_bytes / _LEASE_BYTES_PER_S, _LEASE_S_MAX)
        lease.began_s = asyncio.get_running_loop().time()
        lease.expiry = asyncio.get_running_loop().call_later(lease_s, self.leave_window, lease)

    def _count_running(self, lease: Lease, change_bytes: int) -> None:
        if lease.is_express:
            add_to_count(self._express_bytes, lease.group, change_bytes)
        else:
            self._running_bytes += change_bytes

    def leave_window(self, lease: Lease) -> None:
        """Let other requests use a lease's part of the window, although its memory is in use."""
        if lease.expiry is not None:
            lease.expiry.cancel()
            lease.expiry = None
            self._count_running(lease, -lease.size_bytes)
        while self._queues:
            group, queue = next(iter(self._queues.items()))
            first = next(iter(queue))
            if not self._fits_window(first):
                break
            self._queues[group] = self._queues.pop(group)  # its next turn is after the others
            self._grant(first)

    def _skip_queue(self, lease: Lease) -> None:
        if not lease.is_held and self._fits_ceiling(lease):
            self._grant(lease)

    def _grant(self, lease: Lease) -> None:
        self._start(lease)
        self._dequeue(lease).set()

    def _dequeue(self, lease: Lease) -> asyncio.Event:
        queue = self._queues[lease.group]
        granted = queue.pop(lease)
        if not queue:
            del self._queues[lease.group]
        return granted


def add_to_count(counts: Counter[Hashable], group: Hashable, change: int) -> None:
    """Change a group's count, and forget the group at zero so that the table stays bounded."""
    counts[group] += change
    if not counts[group]:
        del counts[group]

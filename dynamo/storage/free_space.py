"""Tracks the free disk space of a store, and delays writes while space is being freed.

    short    free space is below `target_free_bytes`: `node/space/reclaimer.py` runs
    low      it is below half the target: writes wait, so that they cannot outrun the reclaimer
    full     there is probably no space for another key

A large value needs adjacent pages. If a write fails although space is free, that space is taken to
be fragmented (*scattered*), and does not count as free for a while.

No write is refused here. A write waits for a bounded time, and not at all if nothing can be freed.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final, NamedTuple

from dynamo.storage.engine import Engine

_LOG_BYTES: Final = 2 * 2**30
"""Enough free space for the write-ahead log, which stays open while 1.4 GB are free."""

_SCATTERED_S: Final = 300.0
"""After this long without a failed write, the estimate of fragmented free space is halved."""

WAIT_S_MAX: Final = 1.0
WAITING_MAX: Final = 10_000

_QUEUED_S: Final = 0.001
"""How long a write that has waited for space may take to reach the engine's commit queue.

That is a few event loop iterations.
"""

_KEY_BYTES_MAX: Final = 2**16
"""The disk space that a new key may need besides its state: a page in each table, and copies."""

_RESERVE_ACCESS_S: Final = 2.0
"""How long the writes of a key may use the disk reserve after `allow_reserve`."""

_RESERVE_ACCESS_KEYS_MAX: Final = 1000
"""The most keys that may use the disk reserve at a time."""


def target_free_bytes(size_bytes: int) -> int:
    """How much of a store should be free: a quarter up to 2 GiB, and at least an eighth."""
    return max(min(size_bytes // 4, _LOG_BYTES), size_bytes // 8)


def is_nearly_full(free_bytes: int, wanted_bytes: int) -> bool:
    """Whether a store may run short of free space within seconds."""
    return free_bytes < wanted_bytes + 2 * _LOG_BYTES


class _WaitingWrite(NamedTuple):
    size_bytes: int
    then: Callable[[], None]
    timer: asyncio.TimerHandle


class FreeSpaceTracker:
    """The free space of one store.

    Attributes:
        is_near: free space may run short before the next `refresh`. While this is false, writes
            skip the checks of free space.
        demand: wakes the task that frees space. Set when a write waits, or finds space short.
    """

    def __init__(self, engine: Engine) -> None:
        self.is_near = False
        self.demand = asyncio.Event()
        self._engine = engine
        self._waiting: dict[object, _WaitingWrite] = {}
        self._waiting_bytes = self._admitted_bytes = 0
        self._waits_below_bytes = math.inf
        self._scattered_bytes = 0
        self._scattered_until_s = 0.0
        self._reserve_access_until_s: dict[bytes, float] = {}

    def _measured(self) -> tuple[int, int]:
        """The usable free bytes once the queued writes are stored, and how many should be free."""
        held_bytes, room_bytes, _ = self._engine.size
        taken_bytes = self._engine.queued_bytes + self._admitted_bytes + self._scattered_bytes
        return max(room_bytes - taken_bytes, 0), target_free_bytes(held_bytes + room_bytes)

    def refresh(self) -> None:
        """Measure the free space, and release the waiting writes that now fit."""
        if self._scattered_bytes and asyncio.get_running_loop().time() >= self._scattered_until_s:
            self._take_as_scattered(self._scattered_bytes // 2)
        free_bytes, wanted_bytes = self._measured()
        self.is_near = is_nearly_full(free_bytes, wanted_bytes)
        if free_bytes >= wanted_bytes:
            self._waits_below_bytes = math.inf
        for name, waiting in list(self._waiting.items()):
            if free_bytes - waiting.size_bytes >= wanted_bytes // 2:
                free_bytes -= waiting.size_bytes
                self._end_wait(name)

    def record_no_space(self) -> None:
        """Note that a write did not fit. If much space is free, count it as fragmented."""
        free_bytes, wanted_bytes = self._measured()
        self.is_near = is_nearly_full(free_bytes, wanted_bytes)
        # During a backup, evicting more keys would not make the write fit.
        if self.is_near and not self._engine.has_open_snapshot:
            more_bytes = max(free_bytes - wanted_bytes // 4, 0)
            self._take_as_scattered(min(self._scattered_bytes + more_bytes, 2 * wanted_bytes))

    def _take_as_scattered(self, size_bytes: int) -> None:
        self._scattered_bytes = size_bytes
        self._scattered_until_s = asyncio.get_running_loop().time() + _SCATTERED_S

    def bytes_to_free(self, margin: float = 0.0) -> int:
        """How many bytes must be freed to store the waiting writes and reach the free space target.

        `margin` raises the target (`target_free_bytes`) by that fraction.
        """
        if not self.is_near:
            return 0
        free_bytes, wanted_bytes = self._measured()
        # Capped, or one value that can never fit would cause the eviction of all cached keys.
        waiting_bytes = min(self._waiting_bytes, 2 * wanted_bytes)
        return max(int(wanted_bytes * (1 + margin)) + waiting_bytes - free_bytes, 0)

    @property
    def target_bytes(self) -> int:
        """How many bytes should be free."""
        return self._measured()[1]

    @property
    def is_below_target(self) -> bool:
        """Whether space should be freed."""
        return self.bytes_to_free() > 0

    @property
    def is_below_half_target(self) -> bool:
        """Whether less than half of the wanted space is free."""
        return self.bytes_to_free(-0.5) > 0

    def is_full(self, size_bytes: int) -> bool:
        """Whether a new key with a state of this size is unlikely to fit."""
        return self.is_near and self._free_bytes_for_state() < size_bytes

    def _free_bytes_for_state(self) -> int:
        held_bytes, room_bytes, _ = self._engine.size
        return room_bytes - min(_KEY_BYTES_MAX, held_bytes // 64)

    def room_for_write_and_removal(self) -> tuple[int, int]:
        """Two estimates of how many bytes of values still fit: for a write, and for a removal.

        A removal may also use a part of the disk reserve. Each estimate is half of the available
        space, since disk pages may be half empty.
        """
        free_bytes = max(self._free_bytes_for_state() - self._engine.queued_bytes, 0)
        return free_bytes // 2, self._engine.spare_bytes // 2

    def allow_reserve(self, storage_key: bytes) -> None:
        """For a short time, let all writes of a key use the disk reserve, as removals do."""
        keys = self._reserve_access_until_s
        keys.pop(storage_key, None)
        keys[storage_key] = asyncio.get_running_loop().time() + _RESERVE_ACCESS_S
        if len(keys) > _RESERVE_ACCESS_KEYS_MAX:
            del keys[next(iter(keys))]

    def is_reserve_allowed(self, storage_key: bytes) -> bool:
        """Whether writes of this key may use the disk reserve now (`allow_reserve`)."""
        until_s = self._reserve_access_until_s.get(storage_key)
        return until_s is not None and asyncio.get_running_loop().time() < until_s

    # -- writes that wait ------------------------------------------------------------------------

    def would_wait(self, size_bytes: int = 0) -> bool:
        """Whether a write of this size should wait until space was freed."""
        if not self.is_near or len(self._waiting) >= WAITING_MAX:
            return False
        free_bytes, wanted_bytes = self._measured()
        if free_bytes < wanted_bytes and self._waits_below_bytes == math.inf:
            self.demand.set()
        return free_bytes - size_bytes < min(wanted_bytes // 2, self._waits_below_bytes)

    def call_when_free(self, size_bytes: int, until_s: float, then: Callable[[], None]) -> None:
        """Call `then` once a write of this size fits, or once no more space can be freed.

        The wait ends after at most `WAIT_S_MAX`, or half of the time left until `until_s`.
        """
        loop = asyncio.get_running_loop()
        wait_s = min((until_s - loop.time()) / 2, WAIT_S_MAX)
        timer = loop.call_later(wait_s, self._end_wait, name := object())
        self._waiting[name] = _WaitingWrite(size_bytes, then, timer)
        self._waiting_bytes += size_bytes
        self.demand.set()

    async def wait_for_space(self, size_bytes: int, until_s: float) -> None:
        """Await free space for a write, as in `call_when_free`.

        Returns at once if `would_wait` is false for this size.
        """
        if self.would_wait(size_bytes):
            ended = asyncio.Event()
            self.call_when_free(size_bytes, until_s, ended.set)
            await ended.wait()

    @property
    def has_given_up_freeing(self) -> bool:
        """Whether `give_up_freeing_space` was called, and space has been short ever since."""
        return self._waits_below_bytes != math.inf

    def give_up_freeing_space(self) -> None:
        """Release all waiting writes, because nothing can be freed now.

        Writes wait again only once half of the remaining space is used.
        """
        free_bytes, wanted_bytes = self._measured()
        self._waits_below_bytes = -math.inf if 16 * free_bytes < wanted_bytes else free_bytes // 2
        for name in list(self._waiting):
            self._end_wait(name)

    def _end_wait(self, name: object) -> None:
        size_bytes, then, timer = self._waiting.pop(name)
        timer.cancel()
        self._waiting_bytes -= size_bytes
        self._admitted_bytes += size_bytes
        loop = asyncio.get_running_loop()
        loop.call_soon(then)
        loop.call_later(_QUEUED_S, self._on_write_queued, size_bytes)

    def _on_write_queued(self, size_bytes: int) -> None:
        self._admitted_bytes -= size_bytes

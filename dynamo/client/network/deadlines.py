"""Converts the time at which the client abandons a write to a deadline in cluster time.

A node reads its clock before the client receives the response, so the estimate is slightly behind
the cluster time. A deadline therefore passes no later than the client's timeout.

Before the first response, deadlines follow the wall clock. If that is wrong, a node may reject a
write after its upload, and the client sends it again. There may be no time for a second large
upload, so the client asks for the cluster time first.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from dynamo.core.support.deadline_headers import CLOCK_HEADER, TIME_DIGITS_MAX

QUERY_PAUSE_S: Final = 10.0
"""How long an endpoint is not asked for the cluster time after it has failed to report it."""

UNVERIFIED_BYTES_MAX: Final = 8 * 1024
"""How much data concurrent writes may upload without knowing the cluster time."""

_CLOCK_JUMP_MS_MIN: Final = 1000
_CLOCK: Final = CLOCK_HEADER.lower()
_TIME_MS_MAX: Final = 10**TIME_DIGITS_MAX - 1


class WriteDeadlines:
    """An estimate of the cluster time. Instants in seconds refer to the monotonic clock `now_s`."""

    def __init__(self, now_s: Callable[[], float], wall_s: Callable[[], float]) -> None:
        """`wall_s` is used until a node has reported the cluster time."""
        self._now_s = now_s
        self._wall_s = wall_s
        self._offset_ms: float | None = None
        self._verified_wall_offset_ms = math.inf
        self._unverified_bytes = 0
        self._query_locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._no_query_until_s: dict[str, float] = {}

    def admit_upload(self, url: str, size_bytes: int) -> bool:
        """Count a write that is about to be sent. Returns False if it needs `learn_time` first."""
        if not self._lacks_time(url):
            return True
        self._unverified_bytes += size_bytes
        return self._unverified_bytes <= UNVERIFIED_BYTES_MAX

    async def learn_time(
        self, url: str, query: Callable[[str], Awaitable[Mapping[str, str]]]
    ) -> None:
        """Get the cluster time from the headers that `query` returns, once for all callers."""
        async with self._query_locks[url]:
            if not self._lacks_time(url):
                return
            sent_s = self._now_s()
            self.record_response(await query(url), sent_s)
            if self._lacks_time(url):  # a proxy has responded
                self._no_query_until_s[url] = self._now_s() + QUERY_PAUSE_S

    def _lacks_time(self, url: str) -> bool:
        """Whether the estimate may be wrong, and `url` may be able to correct it."""
        # The monotonic clock stops while a machine is suspended, so the wall clock seems to jump.
        if abs(self._wall_offset_ms() - self._verified_wall_offset_ms) < _CLOCK_JUMP_MS_MIN:
            return False
        return self._now_s() >= self._no_query_until_s.get(url, -math.inf)

    def _wall_offset_ms(self) -> float:
        return 1000 * (self._wall_s() - self._now_s())

    def deadline_ms(self, ends_s: float) -> int:
        """The deadline of a write that times out at `ends_s`."""
        offset_ms = self._offset_ms
        if offset_ms is None:
            offset_ms = self._wall_offset_ms()
        return int(min(max(1000 * ends_s + offset_ms, 0), _TIME_MS_MAX))

    def record_response(self, headers: Mapping[str, str], sent_s: float) -> None:
        """Learn from the response to a request that was sent with a deadline at `sent_s`."""
        now_s = self._now_s()
        self._unverified_bytes = 0
        text = headers.get(_CLOCK, "")
        if text.isdecimal() and len(text) <= TIME_DIGITS_MAX:
            self._verified_wall_offset_ms = self._wall_offset_ms()
            low_ms = int(text) - 1000 * now_s
            high_ms = int(text) - 1000 * sent_s
            # A delayed response must not replace a better estimate that it agrees with.
            if self._offset_ms is None or not low_ms <= self._offset_ms <= high_ms:
                self._offset_ms = low_ms

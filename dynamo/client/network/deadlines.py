"""Converts the time at which the client abandons a write to a deadline in cluster time.

A node reads its clock before the client receives the response, so the estimate is slightly behind
the cluster time. A deadline therefore passes no later than the client's timeout.
"""

import math
from collections.abc import Callable, Mapping
from typing import Final

from dynamo.client.headers import WARNING
from dynamo.client.usage_warnings import IGNORED_DEADLINE
from dynamo.core.support.deadline_headers import CLOCK_HEADER, TIME_DIGITS_MAX

UNSUPPORTED_S: Final = 10.0
"""How long an endpoint gets no deadlines after ignoring one. They defeat its header cache."""

_CLOCK: Final = CLOCK_HEADER.lower()
_TIME_MS_MAX: Final = 10**TIME_DIGITS_MAX - 1


class WriteDeadlines:
    """An estimate of the cluster time. Instants in seconds refer to the monotonic clock `now_s`."""

    def __init__(self, now_s: Callable[[], float], wall_s: Callable[[], float]) -> None:
        """`wall_s` is used until a node has reported the cluster time."""
        self._now_s = now_s
        self._wall_s = wall_s
        self._offset_ms: float | None = None
        self._unsupported_until_s: dict[str, float] = {}

    def deadline_ms(self, url: str, ends_s: float) -> int | None:
        """The deadline of a write that times out at `ends_s`; None if `url` would ignore it."""
        if self._now_s() < self._unsupported_until_s.get(url, -math.inf):
            return None
        offset_ms = self._offset_ms
        if offset_ms is None:
            offset_ms = 1000 * (self._wall_s() - self._now_s())
        return int(min(max(1000 * ends_s + offset_ms, 0), _TIME_MS_MAX))

    def record_response(self, url: str, headers: Mapping[str, str], sent_s: float) -> None:
        """Learn from the response to a write that was sent with a deadline at `sent_s`."""
        now_s = self._now_s()
        text = headers.get(_CLOCK, "")
        if text.isdecimal() and len(text) <= TIME_DIGITS_MAX:
            low_ms = int(text) - 1000 * now_s
            high_ms = int(text) - 1000 * sent_s
            # A delayed response must not replace a better estimate that it agrees with.
            if self._offset_ms is None or not low_ms <= self._offset_ms <= high_ms:
                self._offset_ms = low_ms
        elif IGNORED_DEADLINE in headers.get(WARNING, ""):
            self._unsupported_until_s[url] = now_s + UNSUPPORTED_S

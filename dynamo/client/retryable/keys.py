"""Generates idempotency keys, which are version 7 UUIDs (RFC 9562) in cluster time.

The second half of a key is its lane. A consistent bucket remembers one write per lane, so reusing
idle lanes makes a ledger grow with the client's concurrency rather than with its write rate.
"""

from collections.abc import Callable
from dataclasses import dataclass

from dynamo.core.retries.limits import LANES_MAX

TIME_MS_MAX = 2**47
"""The latest plausible cluster time. A UUID has 48 bits for it."""

_COUNTER_BITS = 12


@dataclass(slots=True)
class RetryLane:
    """A lane's part of the UUID, and the time and counter of its latest write."""

    suffix: str
    sequence: int = 0

    @property
    def key(self) -> str:
        """The idempotency key of the latest write."""
        digits = f"{self.sequence:015x}"
        return f"{digits[:8]}-{digits[8:12]}-7{digits[12:]}-{self.suffix}"


class IdempotencyKeys:
    """The idle lanes of one event loop, and its estimate of the cluster time."""

    def __init__(self, now_s: Callable[[], float], random_bytes: Callable[[int], bytes]) -> None:
        """`now_s` is a monotonic clock, so the machine's date does not matter."""
        self._now_s = now_s
        self._random_bytes = random_bytes
        self._offset_ms = 0.0
        self._idle: list[RetryLane] = []

    def set_time(self, cluster_ms: int) -> None:
        """Record the cluster time that a node has just reported."""
        self._offset_ms = cluster_ms - self._now_s() * 1000

    def acquire(self, *, is_new: bool = False) -> RetryLane:
        """Reserve a lane, and advance it to its next key."""
        if self._idle and not is_new:
            lane = self._idle.pop()
        else:
            digits = f"{0b10 << 62 | int.from_bytes(self._random_bytes(8)) >> 2:x}"
            lane = RetryLane(f"{digits[:4]}-{digits[4:]}")
        now_ms = int(self._now_s() * 1000 + self._offset_ms)
        lane.sequence = max(lane.sequence + 1, now_ms << _COUNTER_BITS)
        return lane

    def release(self, lane: RetryLane) -> None:
        """Allow another write to use the lane."""
        if len(self._idle) < LANES_MAX:
            self._idle.append(lane)

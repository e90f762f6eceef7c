"""Measures this node's copy rate, to estimate the duration of a rebalance, rebuild or plan."""

import math
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from dynamo.errors import Corrupted, Overloaded
from dynamo.storage.engine import Engine, PutRow
from dynamo.storage.records import seal, unseal
from dynamo.storage.tables import Table

BYTES_MIN: Final = 16 * 2**20
"""Smaller moves are not measured, because votes and round trips dominate their duration."""

RATE_WINDOW_S: Final = 20
"""The rate of a rebuild is averaged over this many seconds."""

_META_KEY: Final = b"move_pace"


class RebalanceMeter:
    """Measures the speed of the current or last partition move, including its planned pauses.

    Attributes:
        bytes_per_s: how fast the store grew in the last rebalance that was large enough; 0 if there
            was none. It is kept across restarts.
    """

    def __init__(self, engine: Engine, clock_s: Callable[[], float]) -> None:
        self.bytes_per_s = 0
        self._engine = engine
        self._clock_s = clock_s
        self._copies = self._held_bytes = 0
        self._copying_s = self._timed_s = 0.0
        with suppress(Corrupted):
            _, stored = unseal(_META_KEY, 0, engine.get(Table.META, _META_KEY) or b"")
            self.bytes_per_s = int.from_bytes(stored)

    @property
    def copy_s(self) -> float:
        """The average time to copy one partition; 0.0 until the first is copied."""
        return self._copying_s / self._copies if self._copies else 0.0

    def begin(self) -> None:
        """Start measuring a new move."""
        self._copies = 0
        self._copying_s = 0.0
        self._timed_s = self._clock_s()
        self._held_bytes = self._engine.size.held_bytes

    def record_stall(self) -> None:
        """Leave the time since the last copied partition out of the rate, as copying was stuck."""
        self._timed_s = self._clock_s()

    def record_partition_copied(self) -> None:
        """Record that a partition was copied, and store the new rate on disk."""
        now_s = self._clock_s()
        self._copies += 1
        self._copying_s += now_s - self._timed_s
        self._timed_s = now_s
        grown_bytes = self._engine.size.held_bytes - self._held_bytes
        if grown_bytes >= BYTES_MIN and self._copying_s:
            self.bytes_per_s = int(grown_bytes / self._copying_s)
            record = seal(_META_KEY, _META_KEY, self.bytes_per_s.to_bytes(8))
            with suppress(Overloaded):  # the rate is stored again after the next partition
                self._engine.commit([PutRow(Table.META, _META_KEY, record)], lambda _error: None)


class RebuildMeter:
    """Measures the rate of a rebuild (rebuild), and estimates its remaining time."""

    def __init__(self, clock_s: Callable[[], float], pulled_bytes: Callable[[], int]) -> None:
        """`pulled_bytes` returns the total bytes fetched from peers since this node started."""
        self._clock_s = clock_s
        self._pulled_bytes = pulled_bytes
        self.reset()

    def reset(self) -> None:
        """Restart the measurement, at the start and at the end of a rebuild."""
        self._first_bytes = self._last_bytes = self._pulled_bytes()
        self._samples = deque([(self._clock_s(), self._first_bytes)], maxlen=RATE_WINDOW_S + 1)

    def record_page(self) -> None:
        """Update the rebuild rate after a page of keys or chunks has arrived."""
        now_s = self._clock_s()
        self._last_bytes = self._pulled_bytes()
        if now_s >= self._samples[-1][0] + 1:
            self._samples.append((now_s, self._last_bytes))

    def bytes_per_s(self) -> int:
        """The rate at which keys, states and chunks arrive; 0 if none has arrived lately."""
        now_s = self._clock_s()
        for at_s, size_bytes in self._samples:
            if 0 < now_s - at_s <= RATE_WINDOW_S:
                return int((self._last_bytes - size_bytes) / (now_s - at_s))
        return 0

    def remaining_s(self, keys_done: int, keys_left: int) -> int:
        """Estimate the seconds that the rebuild needs for `keys_left` more keys; 0 if unknown."""
        left_bytes = (self._last_bytes - self._first_bytes) / keys_done * max(keys_left, 0)
        return math.ceil(left_bytes / rate) if (rate := self.bytes_per_s()) else 0

"""The changes that one node has stored, and that a watching node has not confirmed yet."""

from itertools import islice
from typing import Final

from dynamo.core.encoding.codec import decode_clock

KEYS_MAX = 20_000
BYTES_MAX: Final = 4 * 2**20
"""Beyond these limits, the changes are dropped, and the watching node reads all its keys again."""

REPORT_KEYS_MAX: Final = 500
REPORT_BYTES_MAX: Final = 16 * 2**10
"""The size of one report, apart from its last key. It does not block even a slow link."""

CLOCKS_MAX: Final = 4
"""The most concurrent clocks per key. They come from hints for different nodes."""

ANY_CLOCK: Final = b""
"""Stands for clocks that were dropped, so the key must be read whatever was seen before."""

Change = tuple[bytes, bytes]
"""An encoded key and the encoded clock of a state that was stored."""


class PendingChanges:
    """The changed keys with their latest clocks. Each report is repeated until it is confirmed.

    Attributes:
        sequence: the number of the latest report.
    """

    def __init__(self) -> None:
        self.sequence = 0
        self._clocks: dict[bytes, list[bytes]] = {}
        self._size_bytes = 0
        self._has_overflowed = False
        self._has_gap = False
        self._unconfirmed: tuple[list[Change], bool] = [], False

    @property
    def is_empty(self) -> bool:
        """Whether the next report would say nothing."""
        return not (self._clocks or self._has_gap)

    def add(self, key: bytes, clock: bytes) -> None:
        """Record a change. It replaces the earlier changes of its key that it includes."""
        if self._has_overflowed:
            return
        clocks = [*(old for old in self._take(key) if not _includes(clock, old)), clock]
        if len(clocks) > CLOCKS_MAX:
            clocks = [ANY_CLOCK, clock]
        self._clocks[key] = clocks
        self._size_bytes += _size_bytes(key, clocks)
        if len(self._clocks) > KEYS_MAX or self._size_bytes > BYTES_MAX:
            self._overflow()

    def add_gap(self) -> None:
        """Record that there are further changes, whose keys are unknown."""
        self._has_gap = True

    def add_all(self, other: "PendingChanges") -> None:
        """Record everything that waits in another queue, which keeps it."""
        if other._has_gap:
            self.add_gap()
        for key, clocks in other._clocks.items():
            for clock in clocks:
                self.add(key, clock)

    def confirm(self, sequence: int) -> None:
        """Note the latest report that has arrived. If a later one was lost, it is queued again."""
        changes, has_gap = self._unconfirmed
        self._unconfirmed = [], False
        if sequence == self.sequence:
            return
        if has_gap:
            self.add_gap()
        for key, clock in changes:
            self.add(key, clock)

    def take_report(self) -> tuple[list[Change], bool]:
        """The oldest changes, and whether any were dropped. `confirm` must precede the next."""
        changes: list[Change] = []
        size_bytes = 0
        for key in list(islice(self._clocks, REPORT_KEYS_MAX)):
            clocks = self._take(key)
            changes += [(key, clock) for clock in clocks]
            size_bytes += _size_bytes(key, clocks)
            if size_bytes >= REPORT_BYTES_MAX:
                break
        self.sequence += 1
        self._unconfirmed = changes, self._has_gap
        self._has_gap = False
        self._has_overflowed = False
        return self._unconfirmed

    def _take(self, key: bytes) -> list[bytes]:
        clocks = self._clocks.pop(key, [])
        self._size_bytes -= _size_bytes(key, clocks)
        return clocks

    def _overflow(self) -> None:
        self.add_gap()
        self._has_overflowed = True
        self._clocks.clear()
        self._size_bytes = 0


def _includes(clock: bytes, other: bytes) -> bool:
    if clock == other or ANY_CLOCK in (clock, other):
        return clock == other
    return decode_clock(clock).covers(decode_clock(other))


def _size_bytes(key: bytes, clocks: list[bytes]) -> int:
    return sum(len(key) + len(clock) for clock in clocks)

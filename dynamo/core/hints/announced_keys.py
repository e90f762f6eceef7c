"""The replica's side: the keys for which one holder may still have hints."""

from collections.abc import Iterable, Sequence
from typing import Final

from dynamo.core.hints.key_filter import KeyFilter, position_and_fingerprint

LEASE_S: Final = 10.0
"""An announcement lapses unless it is renewed, since its holder may have lost or dropped hints."""


class AnnouncedKeys:
    """A holder's filter, except the keys for which it has since confirmed that no hint is left.

    A filter cannot remove keys. Without those confirmations, every read of a popular key would ask
    the holder again until its whole backlog had been delivered.

    Attributes:
        version: grows whenever the holder may have further hints for this replica.
        expires_s: when the announcement lapses.
    """

    def __init__(self, key_filter: KeyFilter, now_s: float) -> None:
        self.version = 0
        self.expires_s = now_s + LEASE_S
        self._filter = key_filter
        self._delivered: dict[int, int] = {}  # the fingerprint of one key for each position
        self._postponed: set[int] = set()  # the positions that leave `_delivered` on renewal

    def renew(self, positions: Sequence[int], now_s: float) -> None:
        """Extend the lease, and add the keys of hints that were stored since the last call.

        Raises:
            CodecError: a position is invalid. Nothing has changed.
        """
        self._filter.check_positions(positions)
        self.expires_s = now_s + LEASE_S
        if positions:
            self.version += 1
        for position in positions:
            self._filter.add(position)
        for position in (*positions, *self._postponed):
            self._delivered.pop(position, None)
        self._postponed.clear()

    def forget_deliveries(self) -> None:
        """Await every announced key again, and ignore the replies to earlier requests."""
        self.version += 1
        self._delivered.clear()
        self._postponed.clear()

    def select_awaited(self, keys: Iterable[bytes]) -> list[bytes]:
        """Those of `keys` for which the holder may have a hint."""
        awaited = []
        for key in keys:
            position, fingerprint = position_and_fingerprint(key)
            if position in self._filter and self._delivered.get(position) != fingerprint:
                awaited.append(key)
        return awaited

    def record_delivered(self, keys: Iterable[bytes], asked_version: int, count_max: int) -> None:
        """Remember up to `count_max` keys that had no hint left when the holder replied.

        If hints were announced since the request, they may be newer than the reply.
        """
        if asked_version != self.version:
            return
        for key in keys:
            if len(self._delivered) >= count_max:
                self._delivered.clear()
                self._postponed.clear()
            position, fingerprint = position_and_fingerprint(key)
            self._delivered[position] = fingerprint

    def postpone(self, keys: Sequence[bytes], asked_version: int, count_max: int) -> None:
        """Do not await these keys until the next renewal, since their hints cannot be delivered."""
        self.record_delivered(keys, asked_version, count_max)
        positions = {position_and_fingerprint(key)[0] for key in keys}
        self._postponed.update(filter(self._delivered.__contains__, positions))

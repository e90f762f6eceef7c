"""Remembers for some seconds which tombstones this node has collected.

The replicas of a key collect its tombstone one after the other. Meanwhile they differ, and read
repair or anti-entropy sends the tombstone back to replicas that have collected it. If they stored
it, all waits would start again, and a deleted key that is read all the time would never be
collected.

Safety does not depend on this: a tombstone is collected only after it has nothing left to
supersede. If one is stored again, because its entry here has expired, was evicted or was lost in a
restart, it is collected again.
"""

from collections import OrderedDict
from collections.abc import Iterable
from itertools import repeat
from typing import Final

from dynamo.storage.tree_index import state_digest

KEPT_S: Final = 10.0
"""How long a collected tombstone is remembered.

It is longer than a collection with all its retries takes at the default time limits. If a replica
has missed the collection, its tombstone can spread again after this time. The next collection needs
that, since all replicas must hold the tombstone."""

KEPT_MAX: Final = 2**14
"""The most collected tombstones to remember. They take 3 MB."""


class RecentlyCollectedTombstones:
    """The tombstones that were collected last. Keys and states are encoded."""

    def __init__(self) -> None:
        self.is_empty = True
        self._until_s: OrderedDict[int, float] = OrderedDict()

    def add(self, digests: Iterable[int], now_s: float) -> None:
        """Remember that the tombstones with these `state_digest`s were just collected."""
        until_s = self._until_s
        until_s.update(zip(digests, repeat(now_s + KEPT_S)))
        for _ in range(len(until_s) - KEPT_MAX):
            until_s.popitem(last=False)
        self.is_empty = not until_s

    def was_collected(self, key: bytes, tombstone: bytes, now_s: float) -> bool:
        """Whether exactly this tombstone was collected within `KEPT_S`."""
        return now_s < self._until_s.get(state_digest(key, tombstone), now_s)

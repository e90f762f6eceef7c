"""Predicts the size of a key's values, so that a request can reserve memory before it reads them.

A replica stores the sizes of its large objects. Other nodes remember the sizes that they have seen.
"""

from typing import Final

from dynamo.core.ids import Key
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.storage.large_objects import LargeObjectSummaries

KEYS_MAX: Final = 4096


class ValueSizes:
    """The probable sizes of large values.

    Attributes:
        stored: the sizes of this node's own copies.
        seen: the sizes of other values that were recently read or written through this node.
    """

    def __init__(self, stored: LargeObjectSummaries) -> None:
        self.stored = stored
        self.seen: dict[Key, int] = {}

    def expected_bytes(self, key: Key, encoded: bytes) -> int:
        """The size of a key's values; 0 unless they are known to be large."""
        return self.stored.size_bytes(encoded) or self.seen.get(key, 0)

    def record(self, key: Key, encoded: bytes, size_bytes: int) -> None:
        """Note a key's current size. Beyond `KEYS_MAX`, the oldest key is forgotten."""
        self.seen.pop(key, None)
        if size_bytes >= LARGE_STATE_BYTES_MIN and encoded not in self.stored:
            self.seen[key] = size_bytes
            if len(self.seen) > KEYS_MAX:
                del self.seen[next(iter(self.seen))]

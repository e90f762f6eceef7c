"""The page cache of a simulated store that is far larger than memory.

Each row has a page of its own, and a key without a row is looked for in the page of the row before
it. A page is evicted soon after its last use. So a read that finds its pages here would also find
them in a real store, whose pages hold several rows.
"""

import asyncio
import math
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from dynamo.storage.engine import Batch
from dynamo.storage.tables import Table

CACHED_S: Final = 0.25
"""How long a page stays after its last use."""


class SimulatedPageCache:
    """Tracks which pages of a `SimulatedDisk` are in memory."""

    def __init__(self, sorted_keys: Mapping[Table, Sequence[bytes]]) -> None:
        self._sorted_keys = sorted_keys
        self._used_at_s: dict[tuple[Table, bytes], float] = {}

    def uncached_keys(self, table: Table, keys: Iterable[bytes]) -> list[bytes]:
        """The keys whose pages are not in memory. The pages of the others count as used."""
        now_s = asyncio.get_running_loop().time()
        stored = self._sorted_keys[table]
        missing = []
        if stored:
            for key in keys:
                page = table, stored[max(bisect_right(stored, key) - 1, 0)]
                if now_s < self._used_at_s.get(page, -math.inf) + CACHED_S:
                    self._used_at_s[page] = now_s
                else:
                    missing.append(key)
        return missing

    def load(self, table: Table, keys: Iterable[bytes]) -> None:
        """Bring the pages of some keys into memory."""
        now_s = asyncio.get_running_loop().time()
        stored = self._sorted_keys[table]
        if stored:
            for key in keys:
                self._used_at_s[table, stored[max(bisect_right(stored, key) - 1, 0)]] = now_s

    def load_changed(self, batch: Batch) -> None:
        """Cache the rows that a batch has changed, as the real engine keeps them in a memtable."""
        for table in {operation.table for operation in batch}:
            self.load(table, [operation.key for operation in batch if operation.table is table])

    def evict_all(self) -> None:
        """Empty the cache."""
        self._used_at_s.clear()
